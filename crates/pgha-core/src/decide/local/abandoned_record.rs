//! A standby that waits for the rest of a WAL record which its former primary never completed.

use std::time::Duration;

use super::Probe;
use crate::{Lsn, Mono};

/// Replay also continues once the new primary has written beyond the record. Under load that is
/// sooner than a restart.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// What probes have shown of [`Probe::is_at_abandoned_record`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AbandonedRecord {
    /// Where the running standby waits, and since when.
    waiting: Option<(Lsn, Mono)>,
    /// Where it waited when it last exited. If it still does, the cause is another one.
    restarted_at: Option<Lsn>,
}

impl AbandonedRecord {
    /// When the standby has to be restarted, which skips the record.
    pub fn restart_due(&self) -> Option<Mono> {
        let (at, since) = self.waiting?;
        (self.restarted_at != Some(at)).then_some(since + RESTART_DELAY)
    }

    pub(super) fn record_probe(&mut self, probe: &Probe) {
        let before = self.waiting.filter(|(at, _)| *at == probe.replayed);
        let waiting = before.unwrap_or((probe.replayed, probe.at));
        self.waiting = probe.is_at_abandoned_record.then_some(waiting);
    }

    pub(super) fn record_exit(&mut self) {
        self.restarted_at = self.waiting.take().map(|(at, _)| at).or(self.restarted_at);
    }
}
