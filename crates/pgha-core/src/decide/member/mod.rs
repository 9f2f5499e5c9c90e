//! What each member decides about its own PostgreSQL.
//!
//! Fencing comes first and from local facts alone, so it works without a quorum. Then the member
//! reconciles its PostgreSQL with the replicated state.

mod clean_stop;
pub(super) mod clones;
pub(super) mod commits;
mod control;
mod data;
pub(super) mod declared_slots;
mod delay;
pub(super) mod divergence;
pub(super) mod drain;
pub(super) mod fencing;
pub(super) mod fetch;
pub(super) mod follow;
pub(super) mod handover;
pub(super) mod health;
pub(super) mod links;
mod maintenance;
pub(super) mod port;
mod preparation;
mod primary;
mod repair;
mod replay_conflict;
mod restart;
mod restore;
mod revoked;
pub(super) mod serving;
pub(super) mod shadows;
pub(super) mod slot_copies;
mod slots;
mod step_down;
pub(super) mod synchronous;
mod verified_stream;
pub(super) mod wal_position;

use super::{Action, Decision, Input, Tree};
use crate::report::{MemberState, Role};
use crate::{MemberKind, Phase, Reason};
use follow::origin::Origin;

pub(super) fn decide(input: &Input<'_>, decision: &mut Decision) {
    if input.state.epoch > input.local.epochs.adopted {
        decision.act(Action::Adopt(input.state.epoch));
    }
    if input.me.kind == MemberKind::Witness {
        decision.set_state(Role::Witness, MemberState::Running, None);
    } else if !fencing::fence(input, decision) {
        reconcile(input, decision);
        if input.local.last_run.exiting_since.is_some() {
            decision.actions.retain(|action| !action.uses_data());
        }
        replay_conflict::resolve(input, decision);
        delay::describe(input, decision);
        let is_standby = matches!(input.local.tree, Tree::Standby { .. });
        if input.local.run.hung && is_standby && decision.why.role == Role::Replica {
            // The last probe result is stale.
            decision.set_state(Role::None, MemberState::Failed, Reason::Hung);
        }
    }
    maintenance::take_requests(input, decision);
    health::describe(input, decision);
    if let Some(at) = input.reports_silence_at() {
        decision.wake(input.now, at);
    }
    links::watch(input, decision);
    port::watch(input, decision);
    serving::watch(input, decision);
}

fn reconcile(input: &Input<'_>, decision: &mut Decision) {
    if input.local.planned.shutting_down && maintenance::stop_for_shutdown(input, decision) {
        return;
    }
    if data::wait_for_data_replacement(input, decision)
        || health::wait_for_disk(input, decision)
        || shadows::swap_data_directories(input, decision)
        || maintenance::keep_stopped(input, decision)
        || restore::reconcile(input, decision)
        || clean_stop::wait_for_election(input, decision)
    {
        return;
    }
    match &input.state.phase {
        Phase::Empty => decision.set_state(Role::None, MemberState::Starting, Reason::Forming),
        Phase::Bootstrap { node, adopted } => {
            primary::bootstrap(input, node, adopted.as_ref(), decision);
        }
        Phase::Revoked(revoked) => match &input.state.source {
            Some(source) => follow::follow(input, Origin::Source(source), decision),
            None => revoked::reconcile(input, revoked, decision),
        },
        Phase::Primary(record) if input.is_mine(record) => {
            primary::reconcile(input, record, decision);
        }
        Phase::Primary(record) if record.node == input.me.name => {
            revoked::prepare_for_revoke(input, decision);
        }
        Phase::Primary(record) => follow::follow(input, Origin::Primary(record), decision),
    }
}
