//! The progress of a planned stop, and of the work that precedes it.

use super::{JobKind, Local, StopMode};
use crate::free_space::FreeSpace;
use crate::{Lsn, Mono};

/// How far the preparation of a handover is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Preparation {
    /// The number of completed checkpoints.
    pub(in crate::decide) checkpoints: u32,
    /// The end of WAL when the last checkpoint began.
    pub(in crate::decide) redo: Lsn,
    /// When the first checkpoint ended, and the end of WAL then.
    pub(in crate::decide) checkpointed: (Mono, Lsn),
    /// Once idle sessions are leaving: the lowest number of processes, and when it was reached.
    pub(in crate::decide) fewest_processes: Option<(u32, Mono)>,
}

impl Local {
    pub(super) fn record_handover_checkpoint(&mut self, handover: u64) {
        if self.planned.prepared.replace(handover) != Some(handover) {
            let probed = self.run.probe.as_ref().map(|it| (it.at, it.received));
            self.planned.preparation = Preparation {
                redo: self.planned.preparation.redo,
                checkpointed: probed.unwrap_or_default(),
                ..Preparation::default()
            };
        }
        self.planned.preparation.checkpoints += 1;
    }

    pub(in crate::decide) fn record_idle_drain(&mut self, now: Mono) {
        let fewest = &mut self.planned.preparation.fewest_processes;
        if let Some(probe) = &self.run.probe
            && fewest.is_none_or(|(count, _)| probe.processes < count)
        {
            *fewest = Some((probe.processes, now));
            self.planned.shutdown_progress_at = now;
        }
    }

    /// Whether a deadline depends on [`Self::record_shutdown_progress`].
    pub fn awaits_shutdown_progress(&self) -> bool {
        let job = self.job.as_ref().map(|job| &job.kind);
        matches!(job, Some(JobKind::Checkpoint { handover: Some(_) }))
            || matches!(self.run.stopping, Some((StopMode::Fast, _)))
    }

    /// Records that a process has exited, or that a checkpoint has advanced.
    pub fn record_shutdown_progress(&mut self, now: Mono) {
        // On a full disk, a checkpoint polls for space.
        if self.awaits_shutdown_progress() && self.host.free_space != FreeSpace::Exhausted {
            self.planned.shutdown_progress_at = now;
        }
    }

    /// Since when a PostgreSQL that has not answered since `asked` has shown no sign of life. A
    /// postmaster that reaps thousands of backends answers no login.
    pub fn silent_since(&self, asked: Mono) -> Mono {
        match self.run.stopping {
            Some(_) => asked.max(self.planned.shutdown_progress_at),
            None => asked,
        }
    }
}
