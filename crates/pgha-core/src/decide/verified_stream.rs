//! Proves a timeline whose fork id has not arrived yet (P7). The fork id follows the timeline
//! switch in the WAL, so a stream can end between them. A standby gets WAL only from its receiver,
//! so a switch that it streamed from a verified server is the cluster's. The proof ends when
//! PostgreSQL exits: a stopped standby can be promoted manually to the same timeline number.

use super::{Action, Decision, Input, Local};
use crate::TimelineId;
use crate::lineage::{Fork, Position};

/// Follows an [`Action::Follow`] whose upstream is verified to be on `timeline`.
pub(super) fn expect(input: &Input<'_>, timeline: TimelineId, decision: &mut Decision) {
    if let Some(fork) = input.state.lineage.forks.get(&timeline) {
        decision.act(Action::ExpectTimeline(timeline, fork.clone()));
    }
}

impl Local {
    /// See [`Action::ExpectTimeline`].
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
