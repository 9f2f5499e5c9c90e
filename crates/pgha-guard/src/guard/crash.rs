//! Ends the epoch of a crashed primary without waiting for its processes to exit.
//!
//! The exit of a thousand backends takes seconds of CPU time. The next primary only needs them never
//! to run again (P5). So the guard stops them, reports that, and then kills a few at a time, which
//! leaves the sidecar enough CPU time for the election.

use std::collections::BTreeSet;
use std::num::NonZero;
use std::time::Duration;

use pgha_core::Mono;

use crate::stop::{self, Activity};
use crate::{LeaseBoard, clock, process};

/// A process that waits for its disk does not stop. If no further one stops for this long, all are
/// killed instead.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);
/// After this time the remaining processes are killed at once, as some exit may hang.
const PACING_TIMEOUT: Duration = Duration::from_secs(3);

/// The progress of stopping every descendant of the guard.
pub(super) struct Halting {
    /// A stopped parent reaps no child, so these process ids cannot pass to others.
    stopped: BTreeSet<u32>,
    pending: BTreeSet<u32>,
    until: Mono,
}

impl Halting {
    pub(super) fn new(now: Mono) -> Self {
        Self {
            stopped: BTreeSet::new(),
            pending: BTreeSet::new(),
            until: now + STOP_TIMEOUT,
        }
    }

    /// Stops further processes. Returns whether none can run any more, or `None` if that cannot be
    /// established.
    pub(super) fn poll(&mut self, spared: Option<u32>, board: &LeaseBoard) -> Option<bool> {
        let mut unseen = self.new_children(spared)?;
        unseen.retain(|pid| !self.pending.contains(pid));
        unseen.extend(std::mem::take(&mut self.pending));
        while let Some(pid) = unseen.pop() {
            // Check before listing children: only a stopped process cannot fork any more.
            if stop::activity_given(pid, process::stat(pid).as_ref()) == Activity::Stopped {
                self.until = clock::now() + STOP_TIMEOUT;
                self.stopped.insert(pid);
                unseen.extend(process::children(pid).ok()?);
            } else {
                stop::send_stop_to_threads(pid);
                self.pending.insert(pid);
            }
            board.set_guard_heartbeat(clock::now());
        }
        // The walk misses a process whose parent exits meanwhile, but that process then becomes a
        // child of the guard.
        let is_halted = self.pending.is_empty() && self.new_children(spared)?.is_empty();
        (is_halted || clock::now() < self.until).then_some(is_halted)
    }

    fn new_children(&self, spared: Option<u32>) -> Option<Vec<u32>> {
        // A search of `/proc` may miss the processes of other accounts.
        let children = process::children(std::process::id()).ok();
        let mut children = children.filter(|_| process::kernel_lists_children())?;
        children.retain(|pid| Some(*pid) != spared && !self.stopped.contains(pid));
        Some(children)
    }
}

/// The stopped processes that wait for their turn to be killed.
pub(super) struct Pacing {
    waiting: BTreeSet<u32>,
    /// How many may exit at a time.
    slots: usize,
    until: Mono,
}

impl Pacing {
    pub(super) fn new(waiting: BTreeSet<u32>) -> Self {
        Self {
            waiting,
            slots: std::thread::available_parallelism().map_or(1, NonZero::get) + 1,
            until: clock::now() + PACING_TIMEOUT,
        }
    }

    /// The processes to kill while `exiting` others have not exited yet, or `None` for all.
    pub(super) fn take_next(&mut self, exiting: usize) -> Option<Vec<u32>> {
        let is_over = self.waiting.is_empty() || clock::now() >= self.until;
        let next = std::iter::from_fn(|| self.waiting.pop_first());
        (!is_over).then(|| next.take(self.slots.saturating_sub(exiting)).collect())
    }

    /// The id of a reaped process may pass to another.
    pub(super) fn forget(&mut self, pid: u32) {
        self.waiting.remove(&pid);
    }
}
