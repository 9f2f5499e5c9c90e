//! The rules that are checked, and naive ones that have to fail.

use std::sync::Arc;

use pgha_core::Lsn;
use pgha_core::sync::{InForce, SyncReport, may_open, may_promote};

use super::SyncModel;
use super::properties::Set;
use super::state::{Change, Serving, State};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rules {
    /// The rules of `pgha-core`.
    Ours,
    /// Enough reports of each of the two sets.
    EnoughOfBothSets,
    /// Enough reports of the new set.
    NewSetOnly,
    /// A change is done as soon as it is sent to PostgreSQL.
    DoneAtReload,
    /// A change is done when every walsender acts on it, whatever the standbys have.
    DoneWithoutFlush,
    /// Leaving `async` is done when every walsender acts on it, whether backends wait or not.
    NoBarrier,
    /// From its promotion on a new primary's own set is the only one.
    NewPrimaryAlone,
    /// At a change of primary only the newest of the sets before is kept.
    UnfinishedStepForgotten,
    /// A new primary opens before any standby has its promotion point.
    OpensAtOnce,
    /// Once the fenced primary has reported, any member that has reported may be promoted.
    FencedPrimaryIsEnough,
    /// Any former primary counts as the fenced one.
    EveryFormerPrimary,
    /// The sets of earlier primaries count even for a member that has the promotion point.
    PromotionPointIgnored,
    /// Every member counts as having the promotion point.
    PromotionPointAssumed,
    /// A member whose WAL receiver does not stop reports without waiting for its kill.
    StuckReceiverIgnored,
}

impl SyncModel {
    /// The members that the current reports make eligible for promotion.
    pub(super) fn electable(&self, state: &State) -> Vec<usize> {
        if !state.members.iter().any(|member| member.reported) {
            return Vec::new();
        }
        let members = || state.members[..self.members].iter().enumerate();
        let reported = || members().filter(|(_, one)| one.reported);
        let history = &state.members[state.primary].wal;
        let reports: Vec<_> = reported()
            .map(|(index, one)| SyncReport {
                member: index as u8,
                end: Lsn(one.wal.common_length(history) as u64),
                has_promotion_point: match self.rules {
                    Rules::PromotionPointIgnored => false,
                    Rules::PromotionPointAssumed => true,
                    _ => state.has_promotion_point(index),
                },
                former_primary: index == state.primary || one.was_primary,
            })
            .collect();
        let fenced = reports.iter().any(|report| report.former_primary);
        let by = |in_force: &InForce<u8>, candidate: usize| {
            may_promote(in_force, &reports, &(candidate as u8)).is_ok()
        };
        let settled = |set: Set| InForce::settled((*set).clone());
        let may = |candidate: &usize| match self.rules {
            Rules::EnoughOfBothSets => {
                by(&settled(state.from), *candidate) && by(&settled(state.newest), *candidate)
            }
            Rules::NewSetOnly => by(&settled(state.newest), *candidate),
            Rules::FencedPrimaryIsEnough if fenced => true,
            _ => by(&state.in_force, *candidate),
        };
        let on_history = reported().filter(|(_, one)| one.wal.is_prefix_of(history));
        on_history.map(|(index, _)| index).filter(may).collect()
    }

    pub(super) fn at_change_of_primary(&self, state: &mut State, to: Set) {
        let settled = |set: Set| InForce::settled((*set).clone());
        let in_force = match self.rules {
            Rules::NewPrimaryAlone => settled(to),
            Rules::UnfinishedStepForgotten => {
                settled(state.newest).at_change_of_primary((*to).clone())
            }
            _ => state.in_force.at_lossless_promotion((*to).clone()),
        };
        state.in_force = Arc::new(in_force);
        (state.from, state.newest) = (state.newest, to);
        state.change = Change::InProgress;
    }

    pub(super) fn may_open(&self, primary: &Serving) -> bool {
        let begun_at = Lsn(primary.begun_at as u64);
        self.rules == Rules::OpensAtOnce
            || may_open(&primary.configured, &primary.senders(), begun_at)
    }

    /// The set that the checkpointer is taken to have read.
    fn checkpointer(&self, state: &State, primary: &Serving) -> Set {
        match self.rules {
            Rules::NoBarrier => state.newest,
            _ => primary.backends,
        }
    }

    pub(super) fn is_acted_on(&self, state: &State, primary: &Serving) -> bool {
        let checkpointer = self.checkpointer(state, primary);
        let in_force = &state.in_force;
        self.rules == Rules::DoneAtReload || in_force.is_applied(&primary.senders(), &checkpointer)
    }

    pub(super) fn is_done(&self, state: &State, primary: &Serving) -> bool {
        let Change::Acted(at) = state.change else {
            return false;
        };
        let (checkpointer, written) = (self.checkpointer(state, primary), Lsn(at as u64));
        match self.rules {
            Rules::DoneAtReload | Rules::DoneWithoutFlush => true,
            _ => (state.in_force).is_done(&primary.senders(), &checkpointer, written),
        }
    }
}
