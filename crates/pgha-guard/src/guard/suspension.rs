//! Suspends the tree of a primary whose lease has lapsed, checks that it stays suspended, and
//! resumes it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use pgha_core::Mono;
use pgha_core::lease::Suspension;

use super::Guard;
use super::children::Releasing;
use crate::message::Event;
use crate::stop::{self, Activity};
use crate::{LeaseBoard, clock, process};

/// The kernel reports neither a continued grandchild nor a renewed lease, so the guard polls for
/// both.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The processes that one poll inspects. Between polls, the guard sees a renewed lease.
const INSPECTIONS_MAX: usize = 200;

/// A tree whose processes were sent SIGSTOP.
pub(super) struct SuspendedTree {
    state: Suspension,
    /// Every process that was signalled and, once it is inspected, whether the guard stopped it. A
    /// stopped parent reaps no child, so the process ids cannot pass to others.
    processes: BTreeMap<u32, Option<bool>>,
    /// The same processes, in the order of their next inspection.
    queue: VecDeque<u32>,
    poll_at: Mono,
}

impl SuspendedTree {
    pub(super) const fn state(&self) -> Suspension {
        self.state
    }

    pub(super) const fn next_poll(&self) -> Mono {
        self.poll_at
    }

    /// Signals all backends first, because inspecting a process takes many times longer. A fork that
    /// was under way may still complete, and the next poll finds that child.
    fn poll(&mut self, spared: Option<u32>, board: &LeaseBoard) {
        let began = clock::now();
        self.state.escaped = false;
        let mut roots = self.children(std::process::id());
        roots.retain(|pid| Some(*pid) != spared);
        self.stop_new(&roots, board);
        for pid in roots {
            self.stop_children(pid, board);
        }
        for _ in 0..self.queue.len().min(INSPECTIONS_MAX) {
            if let Some(pid) = self.queue.pop_front() {
                self.inspect(pid);
                self.stop_children(pid, board);
            }
        }
        // Thousands of processes must not keep a core busy.
        let now = clock::now();
        self.poll_at = now + POLL_INTERVAL.max(now.since(began));
    }

    fn stop_children(&mut self, pid: u32, board: &LeaseBoard) {
        let children = self.children(pid);
        self.stop_new(&children, board);
    }

    fn stop_new(&mut self, pids: &[u32], board: &LeaseBoard) {
        for pid in pids {
            if let Entry::Vacant(entry) = self.processes.entry(*pid) {
                stop::send_stop(*pid);
                entry.insert(None);
                self.queue.push_back(*pid);
                board.set_guard_heartbeat(clock::now());
            }
        }
    }

    /// Checks that `pid` cannot run, and queues its next inspection unless it is gone.
    fn inspect(&mut self, pid: u32) {
        let before = self.processes.remove(&pid).flatten();
        let stat = process::stat(pid);
        let activity = stop::activity_given(pid, stat.as_ref());
        if activity != Activity::Stopped {
            stop::send_stop_to_threads(pid);
            let was_continued = activity == Activity::Running && before.is_some();
            self.state.escaped |= was_continued || stop::activity(pid) == Activity::Running;
        } else if stat.is_none() {
            return;
        }
        let was_ours =
            before.unwrap_or_else(|| !stat.as_ref().is_some_and(stop::was_stopped_before));
        self.processes
            .insert(pid, Some(was_ours || activity != Activity::Stopped));
        self.queue.push_back(pid);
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
            queue: VecDeque::new(),
            poll_at: since,
        });
        tree.poll(spared, &self.board);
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
        for (pid, _) in tree
            .processes
            .iter()
            .filter(|(_, is_ours)| **is_ours != Some(false))
        {
            let _ = kill(process::raw(*pid), Signal::SIGCONT);
            self.heartbeat();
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
