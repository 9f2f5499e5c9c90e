//! Tracks the recovery progress of a PostgreSQL that does not accept sessions yet.

use std::path::Path;
use std::time::Duration;

use pgha_core::Mono;
use pgha_data::files::blocking_io;
use pgha_data::{recovery_activity, replayed_segment};
use pgha_guard::clock;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What was last seen of the recovery.
pub(super) struct Recovery {
    polled: Mono,
    segment: Option<u64>,
    activity: Option<u64>,
}

impl Recovery {
    pub(super) fn new() -> Self {
        Self {
            polled: clock::now(),
            segment: None,
            activity: None,
        }
    }

    /// Describes the current step if recovery has advanced since the last poll.
    pub(super) fn poll_progress(&mut self, data_dir: &Path) -> Option<String> {
        if clock::now() < self.polled + POLL_INTERVAL {
            return None;
        }
        self.polled = clock::now();
        let (segment, activity, is_standby) = blocking_io(|| {
            let is_standby = data_dir.join("standby.signal").exists();
            (
                replayed_segment(data_dir),
                recovery_activity(data_dir),
                is_standby,
            )
        });
        let is_active = std::mem::replace(&mut self.activity, activity) != activity;
        // A standby that lacks WAL is active too: it polls for the next segment.
        let may_poll = is_standby && self.segment.is_some();
        let has_advanced = segment > self.segment || is_active && !may_poll;
        self.segment = self.segment.max(segment);
        has_advanced.then(|| match self.segment {
            Some(segment) => format!("recovery is at WAL segment {segment:016X}"),
            None => "recovery is flushing the data directory".to_owned(),
        })
    }
}
