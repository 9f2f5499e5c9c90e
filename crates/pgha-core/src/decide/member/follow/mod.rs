//! A replica of the primary, or of a standby cluster's source: follow if possible, else
//! `pg_rewind`, else re-clone.

mod facts;
pub(super) mod origin;
mod primary;
mod replace;
mod running;
pub(in crate::decide) mod source;
mod stopped;
mod upstream;

use super::data::refuse_data;
use super::divergence::wait_for_operator;
use crate::decide::{Action, Data, Decision, Input, JobKind, Tree};
use crate::operation::Maintenance;
use crate::report::{MemberState, Role};
use crate::{Epoch, Reason};
use facts::{is_end_inspected, is_loss_journaled};
use origin::Origin;
use replace::clone;

pub(super) fn follow(input: &Input<'_>, origin: Origin<'_>, decision: &mut Decision) {
    let local = input.local;
    let idle = match origin {
        Origin::Primary(_) => Reason::WaitingForPrimary,
        Origin::Source(_) => Reason::StandbyCluster,
    };
    decision.set_state(Role::None, MemberState::Stopped, idle);
    // These are left over from an epoch that has ended.
    if local.lease.epoch != Epoch::NONE && local.lease.epoch < input.state.epoch {
        decision.act(Action::DropLease);
    }
    if local
        .job
        .as_ref()
        .is_some_and(|job| matches!(job.kind, JobKind::Promote { .. }))
    {
        decision.act(Action::CancelJob);
    }
    if refuse_data(input, decision) || (origin.is_open() && wait_for_operator(input, decision)) {
        return;
    }
    let wanted = input.state.system_identifier;
    let wants_reinit = local.requests.wants(Maintenance::Reinit);
    match (&local.data, &local.tree) {
        (Data::Unknown | Data::Unusable(_), _) => {}
        (Data::Missing, _) => clone(input, origin, Reason::DataMissing, decision),
        (Data::Unfinished, _) => clone(input, origin, Reason::Cloning, decision),
        // The cluster began with another member's data, or has given this data up for its source's.
        (Data::Cluster(data), _) if wanted.is_some_and(|id| id != data.system_identifier) => {
            clone(input, origin, Reason::Diverged, decision);
        }
        _ if wants_reinit && is_end_inspected(input) && is_loss_journaled(input) => {
            clone(input, origin, Reason::Cloning, decision);
        }
        (_, Tree::Unknown) => {}
        (_, Tree::Primary { .. }) => {
            decision.set_state(Role::None, MemberState::Fenced, Reason::Superseded);
        }
        (_, Tree::Empty) => stopped::reconcile(input, origin, decision),
        (_, Tree::Standby { .. }) => running::reconcile(input, origin, decision),
    }
}
