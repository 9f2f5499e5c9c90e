//! Naming a primary, assigning its timeline, and promoting it.

use pgha_core::invariant::{self, StartView};
use pgha_core::lineage::{Fork, Lineage};
use pgha_core::{ClusterState, ForkId, Lsn, TimelineId};

use crate::rules::Rules;

use super::LeaseModel;
use super::properties::{Fact, NAMES};
use super::world::{Entry, Primary, PromotionViolation, State};

/// The timeline that `initdb` creates.
pub(super) const INITIAL_TIMELINE: TimelineId = TimelineId(1);

impl LeaseModel {
    /// Names this node's running process as the primary of the new epoch.
    pub(super) fn name_primary(&self, state: &mut State, node: usize) {
        let before = lineage(state.primaries());
        let timeline = match self.rules {
            // It was partitioned while others were primary, and knows only its own timeline.
            Rules::TimelineFound => {
                let mut own = state.primaries().filter(|primary| primary.node == node);
                own.next_back()
                    .map_or(INITIAL_TIMELINE, |own| own.timeline)
                    .next()
            }
            _ => before.lineage.next_timeline([]),
        };
        state.append(Entry::Primary(Primary {
            epoch: state.newest_epoch(),
            node,
            nonce: state.nodes[node].nonce,
            timeline,
        }));
        if invariant::check_monotonic(&before, &lineage(state.primaries())).is_err() {
            state.violation = Some(PromotionViolation::Timeline);
        }
        state.node(node).named = true;
        state.named_one |= node == 1;
    }

    /// Whether the sidecar may promote PostgreSQL now. It checks its lease immediately before.
    pub(super) fn may_promote(&self, state: &State, index: usize) -> bool {
        !state.nodes[index].promoted
            && (self.rules == Rules::PromotedUnheld || self.is_held(state, index))
    }

    fn is_held(&self, state: &State, index: usize) -> bool {
        let holder = state.nodes[index].holder.clone();
        holder.is_some_and(|mut holder| holder.is_held(self.now(state)))
    }

    pub(super) fn promote(&self, state: &mut State, index: usize) -> Option<()> {
        let start = StartView {
            member: &NAMES[index],
            epoch: state.nodes[index].holder.as_ref()?.epoch(),
            lease_held: self.is_held(state, index),
            adopted: state.nodes[index].adopted,
        };
        if invariant::check_start(&start).is_err() {
            state.violation = Some(PromotionViolation::Start);
        }
        state.node(index).promoted = true;
        self.coverage.note(Fact::Promoted);
        Some(())
    }
}

/// The replicated lineage after these primaries were named.
fn lineage<'a>(primaries: impl Iterator<Item = &'a Primary>) -> ClusterState {
    let mut state = ClusterState {
        lineage: Lineage::new(INITIAL_TIMELINE),
        ..ClusterState::default()
    };
    for primary in primaries {
        state.epoch = primary.epoch;
        if primary.timeline > INITIAL_TIMELINE {
            let fork = Fork {
                epoch: primary.epoch,
                node: None,
                parent: INITIAL_TIMELINE,
                fork_lsn: Lsn::ZERO,
                fork_id: ForkId(primary.epoch.to_string()),
                fork_row_lsn: None,
            };
            state.lineage.forks.insert(primary.timeline, fork);
            state.lineage.highest = state.lineage.highest.max(primary.timeline);
        }
    }
    state
}
