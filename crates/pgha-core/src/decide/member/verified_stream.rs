//! Proves a timeline whose fork id has not arrived yet (P7). The fork id follows the timeline
//! switch in the WAL, so a stream can end between them. A standby gets WAL only from its receiver,
//! so a switch that it streamed from a verified server is the cluster's. The proof ends when
//! PostgreSQL exits: a stopped standby can be promoted manually to the same timeline number.

use crate::TimelineId;
use crate::decide::{Action, Decision, Input};

/// Follows an [`Action::Follow`] whose upstream is verified to be on `timeline`.
pub(super) fn expect(input: &Input<'_>, timeline: TimelineId, decision: &mut Decision) {
    if let Some(fork) = input.state.lineage.forks.get(&timeline) {
        decision.act(Action::ExpectTimeline(timeline, fork.clone()));
    }
}
