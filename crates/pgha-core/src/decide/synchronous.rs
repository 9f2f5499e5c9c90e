//! Synchronous replication: tells PostgreSQL which standbys to wait for, and says when a primary may open.

use std::time::Duration;

use super::{Action, Decision, Input, Tree};
use crate::StartKind;
use crate::report::Standbys;
use crate::state::PrimaryRecord;
use crate::sync::may_open;

/// A walsender that may act on an older set this long after the newest was given has to begin anew: a changed count does
/// not show in it.
const UNPROVEN_MAX: Duration = Duration::from_millis(300);

/// Tells PostgreSQL which standbys to wait for. A standby only has to know that there will be some: its backends must
/// wait from the moment in which it is promoted.
pub(super) fn tell(input: &Input<'_>, decision: &mut Decision) {
    let local = &input.local.synchronous;
    let Some(probe) = &input.local.probe else {
        return;
    };
    let set = input.state.sync_set();
    let barrier = set.confirmations() > 0 && !local.waits;
    let is_told = match probe.in_recovery {
        true => !barrier && !local.is_changing,
        false => local.waits_for(&set),
    };
    if !is_told {
        return decision.act(Action::Synchronize { set, barrier });
    }
    if probe.in_recovery || local.acted || local.given.len() < 2 {
        return;
    }
    let overdue = local.given_at + UNPROVEN_MAX;
    let unproven = local.unproven(probe);
    if !unproven.is_empty() && input.now < overdue {
        decision.wake(input.now, overdue);
    } else if !unproven.is_empty() {
        decision.act(Action::ReconnectStandbys(unproven));
    }
}

/// Whether a primary may open. What it has from before may not be on any standby, and clients could read it.
pub(super) fn opens(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    let local = &input.local.synchronous;
    let set = input.state.sync_set();
    let is_told = local.waits_for(&set);
    if record.kind == StartKind::Reinstatement && input.local.gate_open.is_some() {
        // It has served and did not stop: what waited for a standby waits on, and shows to no client.
        return is_told;
    }
    let (Some(probe), Some(begun_at)) = (&input.local.probe, local.begun_at) else {
        return set.count() == 0 && is_told;
    };
    is_told && may_open(&set, &local.walsenders(probe), begun_at)
}

/// Whether PostgreSQL takes writes, and only standbys are missing.
pub(super) fn awaits(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    let local = input.local;
    let serves = matches!(local.tree, Tree::Primary { epoch, .. } if epoch == record.epoch);
    let promoted = local.promoted.as_ref();
    let promoted = promoted.is_some_and(|(opened, _)| opened.epoch == record.epoch);
    let answers = local.probe.as_ref().is_some_and(|probe| !probe.in_recovery);
    serves
        && answers
        && (promoted || record.kind != StartKind::Promotion)
        && input.state.sync_set().count() > 0
}

/// What a primary reports of its standbys.
pub(super) fn standbys(input: &Input<'_>) -> Option<Standbys> {
    let probe = input.local.probe.as_ref()?;
    let serves = matches!(input.local.tree, Tree::Primary { .. }) && !probe.in_recovery;
    if !serves || !input.state.knows_synchronous() {
        return None;
    }
    let local = &input.local.synchronous;
    let done = input.state.synchronous.as_ref().filter(|synchronous| {
        let in_force = &synchronous.in_force;
        let is_done =
            |written| in_force.is_done(&local.walsenders(probe), &local.checkpointer(), written);
        local.waits_for(in_force.newest()) && local.written.is_some_and(is_done)
    });
    // Until the gate opens, the number is still that of the epoch before, and would be journaled for this one.
    let is_open = input.local.gate_open == Some(input.state.epoch);
    Some(Standbys {
        done: done.map(|synchronous| synchronous.index),
        caught_up: local.caught_up.clone(),
        unconfirmed: if is_open { local.unconfirmed } else { 0 },
    })
}
