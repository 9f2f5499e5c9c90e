//! The timelines that a standby has streamed from a verified server (P7).

use super::Local;
use crate::TimelineId;
use crate::lineage::{Fork, Position};

impl Local {
    /// See [`crate::decide::Action::ExpectTimeline`].
    pub fn expect_timeline(&mut self, timeline: TimelineId, fork: &Fork) {
        self.last_run
            .verified_timelines
            .insert(timeline, fork.clone());
    }

    /// Forgets the timelines that the data has not reached, as the next upstream may not be
    /// verified.
    pub(super) fn forget_unreached_timelines(&mut self) {
        let reached = self.wal.settled.as_ref().map(|position| position.timeline);
        self.last_run
            .verified_timelines
            .retain(|timeline, _| Some(*timeline) == reached);
    }

    /// Adds the fork id that the stream ended before, to the position of a running standby.
    pub(super) fn add_streamed_fork_id(&self, position: &mut Position) {
        let fork = self.last_run.verified_timelines.get(&position.timeline);
        if let Some(fork) = fork.filter(|fork| fork.ends_before_row(position)) {
            let id = position.fork_ids.entry(position.timeline);
            id.or_insert_with(|| fork.fork_id.clone());
        }
    }
}
