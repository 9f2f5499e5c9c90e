//! Suspends the tree of a primary whose lease has lapsed, checks that it stays suspended, and
//! resumes it.

use std::collections::BTreeMap;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use pgha_core::Mono;
use pgha_core::lease::Suspension;

use super::Guard;
use super::children::Releasing;
use crate::message::Event;
use crate::stop::{self, Activity};
use crate::{clock, process};

/// The kernel reports neither a continued grandchild nor a renewed lease, so the guard polls for
/// both.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A tree whose processes were sent SIGSTOP.
pub(super) struct SuspendedTree {
    state: Suspension,
    /// Every process that was seen, and whether the guard stopped it. A stopped parent reaps no
    /// child, so the process ids cannot pass to others.
    processes: BTreeMap<u32, bool>,
    poll_at: Mono,
}

impl SuspendedTree {
    pub(super) const fn state(&self) -> Suspension {
        self.state
    }

    pub(super) const fn next_poll(&self) -> Mono {
        self.poll_at
    }

    /// Stops each process before it lists its children. A fork that was under way may still
    /// complete, and the next poll finds that child.
    fn poll(&mut self, spared: Option<u32>) {
        let began = clock::now();
        self.state.escaped = false;
        let mut unvisited = self.children(std::process::id());
        unvisited.retain(|pid| Some(*pid) != spared);
        let before = std::mem::take(&mut self.processes);
        while let Some(pid) = unvisited.pop() {
            let activity = stop::activity(pid);
            if activity != Activity::Stopped {
                stop::send_stop(pid);
                let was_continued = activity == Activity::Running && before.contains_key(&pid);
                self.state.escaped |= was_continued || stop::activity(pid) == Activity::Running;
            }
            let is_ours = activity != Activity::Stopped || before.get(&pid) == Some(&true);
            self.processes.insert(pid, is_ours);
            unvisited.extend(self.children(pid));
        }
        // Thousands of processes must not keep a core busy.
        let now = clock::now();
        self.poll_at = now + POLL_INTERVAL.max(now.since(began));
    }

    /// Lists the children of `pid`. If that fails they cannot be stopped, so the tree counts as
    /// escaped.
    fn children(&mut self, pid: u32) -> Vec<u32> {
        let children = process::children(pid);
        self.state.escaped |= children.is_err();
        children.unwrap_or_default()
    }
}

impl Guard {
    /// Stops every running process of the tree.
    pub(super) fn suspend(&mut self) {
        let spared = self.releasing.as_ref().map(Releasing::pid);
        let is_new = self.suspended.is_none();
        let since = clock::now();
        let tree = self.suspended.get_or_insert_with(|| SuspendedTree {
            state: Suspension {
                since,
                escaped: false,
            },
            processes: BTreeMap::new(),
            poll_at: since,
        });
        tree.poll(spared);
        if is_new {
            let epoch = self.role.epoch();
            self.send_event(&Event::Suspended { epoch });
        }
    }

    /// Continues the processes that the guard has stopped.
    pub(super) fn resume(&mut self) {
        let Some(tree) = self.suspended.take() else {
            return;
        };
        for (pid, _) in tree.processes.iter().filter(|(_, is_ours)| **is_ours) {
            let _ = kill(process::raw(*pid), Signal::SIGCONT);
        }
        let epoch = self.role.epoch();
        let suspended_ms = clock::now().since(tree.state.since).as_millis();
        let suspended_ms = u64::try_from(suspended_ms).unwrap_or(u64::MAX);
        self.send_event(&Event::Resumed {
            epoch,
            suspended_ms,
        });
    }
}
