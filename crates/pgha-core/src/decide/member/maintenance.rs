//! Maintenance that an operator requested for the local PostgreSQL: stop, restart or re-clone.

use super::control::stop;
use super::drain::{stop_when_drained, wait_for_other_shutdowns, wait_for_proxies};
use crate::decide::{Action, Data, Decision, Input, Job, JobKind, StopMode, Tree};
use crate::operation::Maintenance;
use crate::report::{MemberState, Role};
use crate::{Phase, Reason};

/// Accepts what an operation asks of this member, and gives up what none asks for any more.
pub(super) fn take_requests(input: &Input<'_>, decision: &mut Decision) {
    let requests = &input.local.requests;
    let wanted = input
        .state
        .operations
        .request_for(&input.me.name, input.me.nonce);
    if let Some(pending) = requests.pending()
        && pending.id.index > 0
        && wanted.as_ref().is_none_or(|(id, _)| *id != pending.id)
    {
        // A canceled clone leaves the old data untouched, or else begins again.
        let is_clone = |kind: &JobKind| matches!(kind, JobKind::Clone { .. });
        if pending.kind == Maintenance::Reinit {
            decision
                .actions
                .retain(|action| !matches!(action, Action::Begin(kind) if is_clone(kind)));
            if input
                .local
                .job
                .as_ref()
                .is_some_and(|job| is_clone(&job.kind))
            {
                decision.act(Action::CancelJob);
            }
        }
        decision.act(Action::Withdraw(pending.id.clone()));
    }
    if let Some((id, kind)) = wanted
        && requests.all().iter().all(|request| request.id != id)
    {
        decision.act(Action::Maintain(id, kind));
    }
}

/// Keeps PostgreSQL stopped, and returns true, if an operator stopped it or this member was
/// removed.
pub(super) fn keep_stopped(input: &Input<'_>, decision: &mut Decision) -> bool {
    let member = input.state.members.get(&input.me.name);
    let reason = match member {
        None if input.state.is_created() => Reason::Removed,
        Some(member) if member.tags.stopped => Reason::StoppedByOperator,
        Some(_) | None => return false,
    };
    match &input.local.tree {
        Tree::Standby { .. }
            if reason == Reason::StoppedByOperator && is_receiving_final_wal(input) =>
        {
            return false;
        }
        Tree::Standby { .. } => {
            stop_when_drained(input, decision);
            decision.set_state(Role::None, MemberState::Stopping, reason);
        }
        Tree::Primary { epoch, .. } => {
            let may_wait =
                reason == Reason::StoppedByOperator && input.local.epochs.gate_open.is_some();
            if may_wait && wait_for_proxies(input, decision) {
                decision.set_state(Role::Primary, MemberState::Running, reason);
                return true;
            }
            // Sessions receive the shutdown message before they are closed.
            decision.act(Action::DrainGate(*epoch));
            stop(input, StopMode::Fast, decision);
            decision.set_state(Role::Primary, MemberState::Stopping, reason);
        }
        Tree::Unknown | Tree::Empty => {
            decision.act(Action::DropLease);
            decision.set_state(Role::None, MemberState::Stopped, reason);
        }
    }
    true
}

/// Whether the primary is being stopped too and has not exited yet. A replica that stopped first
/// would miss the last WAL.
fn is_receiving_final_wal(input: &Input<'_>) -> bool {
    let Phase::Primary(record) = &input.state.phase else {
        return false;
    };
    let stops = input.state.members.get(&record.node);
    let primary = input.live_report(&record.node);
    let is_running = primary.is_some_and(|primary| primary.role == Role::Primary);
    stops.is_some_and(|member| member.tags.stopped) && is_running
}

/// Restarts a running standby if an operator requested it. Returns true while it stops.
pub(super) fn restart_if_requested(input: &Input<'_>, decision: &mut Decision) -> bool {
    let requested = input.local.requests.wants(Maintenance::Restart);
    if requested {
        stop_when_drained(input, decision);
        decision.set_state(Role::None, MemberState::Stopping, Reason::RestartOrdered);
    }
    requested
}

/// Returns true if a PostgreSQL that pgha did not stop must stay down. While the cluster is paused,
/// an operator may have stopped it manually for maintenance.
pub(super) fn leave_stopped_while_paused(input: &Input<'_>, decision: &mut Decision) -> bool {
    let is_left = input.state.paused
        && input.local.last_run.left_stopped
        && !input.state.operations.is_starting(&input.me.name);
    if is_left && matches!(input.local.data, Data::Cluster(_)) {
        decision.set_state(Role::None, MemberState::Stopped, Reason::Paused);
    }
    is_left
}

/// Stops a replica while its member shuts down. A primary hands over first.
pub(super) fn stop_for_shutdown(input: &Input<'_>, decision: &mut Decision) -> bool {
    match input.local.tree {
        Tree::Primary { .. } => return false,
        Tree::Standby { .. } => {
            if input.local.job.is_some() {
                decision.act(Action::CancelJob);
            }
            if !wait_for_other_shutdowns(input, decision) {
                stop_when_drained(input, decision);
            }
            decision.set_state(Role::None, MemberState::Stopping, Reason::ShuttingDown);
        }
        Tree::Unknown | Tree::Empty => {
            // A clone can be cancelled, because it is repeated or resumed. A cancelled rewind would
            // leave no data to start from.
            let cloning = |job: &&Job| matches!(job.kind, JobKind::Clone { .. }) && !job.cancelled;
            if input.local.data_replacement_job().filter(cloning).is_some() {
                decision.act(Action::CancelJob);
            }
            decision.set_state(Role::None, MemberState::Stopped, Reason::ShuttingDown);
        }
    }
    true
}
