//! Fencing, which prevents split brain. It uses local facts only.

use std::time::Duration;

use super::control::stop;
use super::synchronous;
use crate::decide::{Action, Data, Decision, Input, StopMode, Tree};
use crate::journal::Cause;
use crate::lease::Hold;
use crate::report::{MemberState, Role};
use crate::state::{PrimaryRecord, Revoked};
use crate::{Epoch, Phase, Reason, StartKind};

/// The files of a stopped PostgreSQL have to be read within this time. Otherwise the release is
/// sent without the end of WAL, as there is no primary meanwhile.
const SHUTDOWN_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Stops a PostgreSQL that must not serve. Returns true if nothing else is to be decided.
pub(super) fn fence(input: &Input<'_>, decision: &mut Decision) -> bool {
    release_lease(input, decision);
    match &input.local.tree {
        Tree::Unknown | Tree::Empty => {
            close_gate(input, decision);
            false
        }
        Tree::Standby { .. } | Tree::Primary { .. } if input.local.last_run.data_removed => {
            fence_without_data(input, decision)
        }
        Tree::Standby { .. } => fence_manual_promotion(input, decision),
        Tree::Primary { epoch, .. } => fence_without_lease(input, *epoch, decision),
    }
}

/// Stops a PostgreSQL whose data directory was removed. It would keep acknowledging writes to files
/// that no restart will find.
fn fence_without_data(input: &Input<'_>, decision: &mut Decision) -> bool {
    close_gate(input, decision);
    stop(input, StopMode::Immediate, decision);
    decision.set_state(Role::None, MemberState::Stopping, Reason::DataMissing);
    true
}

/// If no process of an epoch's PostgreSQL will run again, releases that epoch and never renews it.
fn release_lease(input: &Input<'_>, decision: &mut Decision) {
    let Some(releasable) = &input.local.epochs.releasable else {
        return;
    };
    if !matches!(input.local.tree, Tree::Empty) {
        return;
    }
    close_gate(input, decision);
    // The release of a planned stop carries the end of the WAL, which is being read.
    let planned = input
        .state
        .handover
        .as_ref()
        .is_some_and(|h| h.epoch == releasable.epoch)
        || input
            .local
            .epochs
            .stepped_down
            .is_some_and(|step| step.epoch == releasable.epoch && step.mode == StopMode::Fast);
    let overdue = releasable.at + SHUTDOWN_READ_TIMEOUT;
    if planned && matches!(input.local.data, Data::Unknown) && input.now < overdue {
        return decision.wake(input.now, overdue);
    }
    if input.local.lease.epoch == releasable.epoch {
        decision.act(Action::DropLease);
    }
    let why = if input.local.last_run.data_removed {
        "its data directory was removed".to_owned()
    } else {
        releasable.cause.clone()
    };
    decision.act(Action::Release {
        epoch: releasable.epoch,
        why,
    });
}

/// Stops a standby that has left recovery, which means that it was promoted manually. Before pgha
/// itself promotes a standby, the guard takes over its tree as a primary's.
fn fence_manual_promotion(input: &Input<'_>, decision: &mut Decision) -> bool {
    close_gate(input, decision);
    if input
        .local
        .run
        .probe
        .as_ref()
        .is_none_or(|probe| probe.in_recovery)
    {
        return false;
    }
    stop(input, StopMode::Immediate, decision);
    decision.set_state(Role::None, MemberState::Fenced, Reason::ManualPromotion);
    true
}

/// Fences the primary of `epoch` unless it holds its lease. The gate and the guard suspend it by
/// their own clocks. This only decides whether it stays suspended or is stopped.
fn fence_without_lease(input: &Input<'_>, epoch: Epoch, decision: &mut Decision) -> bool {
    let lease = &input.local.lease;
    let deadlines = lease.deadlines.filter(|_| lease.epoch == epoch);
    if let Some(deadlines) = deadlines {
        decision.wake(input.now, deadlines.close);
    }
    if lease.holds(epoch) {
        return false;
    }
    if may_resume(input, epoch) {
        decision.set_state(Role::None, MemberState::Fenced, Reason::Suspended);
        // A primary that is reinstated has to collect the lease of its new epoch.
        let named = input.state.primary();
        return named.is_none_or(|record| record.epoch == epoch);
    }
    close_gate(input, decision);
    if lease.epoch == epoch && lease.hold != Hold::Over {
        decision.act(Action::DropLease);
    }
    // A PostgreSQL that hangs or is suspended handles no signal.
    let runs = !input.local.run.hung && deadlines.is_some_and(|at| input.now < at.close);
    let mode = if runs {
        StopMode::Immediate
    } else {
        StopMode::Kill
    };
    stop(input, mode, decision);
    let reason = if input.local.run.hung {
        Reason::Hung
    } else if input.local.epochs.adopted > epoch {
        Reason::Superseded
    } else {
        Reason::LeaseLost
    };
    decision.set_state(Role::None, MemberState::Fenced, reason);
    true
}

/// Whether the primary of `epoch` may serve again with its sessions: because a quorum renews its
/// lease, or because the next epoch reinstates it.
pub(super) fn may_resume(input: &Input<'_>, epoch: Epoch) -> bool {
    let local = input.local;
    let is_stopping = local.run.hung || local.planned.shutting_down || local.run.stopping.is_some();
    let member = input.state.members.get(&input.me.name);
    let is_wanted = member.is_some_and(|member| !member.tags.stopped);
    if is_stopping || !is_wanted || input.state.source.is_some() {
        return false;
    }
    let pursues = |epoch| local.lease.epoch == epoch && local.lease.hold != Hold::Over;
    match &input.state.phase {
        Phase::Primary(record) if !input.is_mine(record) => false,
        Phase::Primary(record) if record.epoch == epoch => pursues(epoch),
        Phase::Primary(record) => {
            record.kind == StartKind::Reinstatement
                && (pursues(record.epoch) || local.epochs.resigned < record.epoch)
        }
        Phase::Revoked(revoked) => revoked.previous.as_ref().is_some_and(|previous| {
            let has_served = previous.opened || has_opened_late(input, revoked);
            previous.epoch == epoch && input.is_mine(previous) && has_served && pursues(epoch)
        }),
        Phase::Empty | Phase::Bootstrap { .. } => false,
    }
}

/// Whether this member began to serve the revoked epoch while the Revoke was being committed. Its
/// reinstatement then records the opening (P11).
pub(in crate::decide) fn has_opened_late(input: &Input<'_>, revoked: &Revoked) -> bool {
    let serves = |previous: &PrimaryRecord| {
        input.local.epochs.gate_open == Some(previous.epoch)
            || synchronous::is_waiting_for_standbys(input, previous)
    };
    matches!(revoked.cause, Cause::Expired { .. }) && revoked.previous.as_ref().is_some_and(serves)
}

fn close_gate(input: &Input<'_>, decision: &mut Decision) {
    if input.local.epochs.gate_open.is_some() {
        decision.act(Action::CloseGate);
    }
}
