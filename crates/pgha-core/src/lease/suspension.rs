//! The guard's rule: whether the process tree of a primary runs, is suspended, or is killed.

use super::Deadlines;
use super::timing::STOP_MARGIN;
use crate::Mono;

/// The deadlines of a lease that apply to PostgreSQL's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TreeDeadlines {
    /// From here on no process may run.
    pub suspend: Mono,
    /// The tree is killed if a process is seen running from here on.
    pub kill: Mono,
    /// The tree is killed in any case.
    pub expire: Mono,
}

impl From<Deadlines> for TreeDeadlines {
    fn from(deadlines: Deadlines) -> Self {
        Self {
            suspend: deadlines.close,
            kill: deadlines.kill,
            expire: deadlines.expire,
        }
    }
}

/// What the guard knows about a tree that it has suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Suspension {
    /// When it began to stop the processes.
    pub since: Mono,
    /// The last poll found a process that does not stop, or that was continued from outside.
    pub escaped: bool,
}

/// What the guard has to do with the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeVerdict {
    /// Let it run, or resume it.
    Run,
    /// Stop all its processes, and check that they stay stopped.
    Suspend,
    /// Kill it: the lease was not renewed in time.
    Expired,
    /// Kill it: it cannot be kept suspended.
    Escaped,
}

impl TreeDeadlines {
    /// Deadlines that kill the tree at `kill` without suspending it first.
    pub const fn kill_at(kill: Mono) -> Self {
        Self {
            suspend: kill,
            kill,
            expire: kill,
        }
    }

    /// What to do at `now`.
    pub fn verdict(&self, now: Mono, suspension: Option<Suspension>) -> TreeVerdict {
        // A guard that was paused together with its tree begins late, while the tree may still be
        // waking up.
        let is_overdue =
            |it: Suspension| it.escaped && now >= self.kill.max(it.since + STOP_MARGIN);
        if now < self.suspend {
            TreeVerdict::Run
        } else if now >= self.expire {
            TreeVerdict::Expired
        } else if suspension.is_some_and(is_overdue) {
            TreeVerdict::Escaped
        } else {
            TreeVerdict::Suspend
        }
    }
}

#[cfg(test)]
mod tests {
    use super::TreeVerdict::{Escaped, Expired, Run, Suspend};
    use super::*;
    use crate::lease::LeaseTiming;

    fn verdict(now: u64, suspension: Option<(u64, bool)>) -> TreeVerdict {
        let timing = LeaseTiming::from_millis(1500).expect("valid");
        let suspension = suspension.map(|(since, escaped)| Suspension {
            since: Mono::from_millis(since),
            escaped,
        });
        TreeDeadlines::from(timing.deadlines(Mono::ZERO))
            .verdict(Mono::from_millis(now), suspension)
    }

    #[test]
    fn a_tree_is_suspended_at_the_lapse_and_killed_30_seconds_later() {
        assert_eq!(verdict(999, None), Run);
        assert_eq!(verdict(1000, None), Suspend);
        assert_eq!(verdict(30_999, Some((1000, false))), Suspend);
        assert_eq!(verdict(31_000, Some((1000, false))), Expired);
    }

    #[test]
    fn a_process_that_runs_after_the_deadline_kills_the_tree() {
        assert_eq!(verdict(1199, Some((1000, true))), Suspend);
        assert_eq!(verdict(1200, Some((1000, true))), Escaped);
        assert_eq!(verdict(9000, Some((1000, true))), Escaped);
    }

    #[test]
    fn a_guard_that_was_paused_suspends_instead_of_killing() {
        assert_eq!(verdict(20_000, None), Suspend);
        assert_eq!(verdict(20_099, Some((20_000, true))), Suspend);
        assert_eq!(verdict(20_100, Some((20_000, true))), Escaped);
    }

    #[test]
    fn a_plain_deadline_suspends_nothing() {
        let deadlines = TreeDeadlines::kill_at(Mono::from_millis(5));
        assert_eq!(deadlines.verdict(Mono::from_millis(4), None), Run);
        assert_eq!(deadlines.verdict(Mono::from_millis(5), None), Expired);
    }
}
