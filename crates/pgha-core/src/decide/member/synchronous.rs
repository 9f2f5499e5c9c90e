//! Synchronous replication: configures which standbys PostgreSQL waits for, and decides when a
//! primary may open.

use std::collections::BTreeSet;
use std::time::Duration;

use super::commits;
use crate::decide::{Action, Decision, Input, Probe, Tree};
use crate::report::Standbys;
use crate::settings::SyncMode;
use crate::state::PrimaryRecord;
use crate::sync::may_open;
use crate::{MemberName, StartKind};

/// A walsender that may still use an older set this long after a change is restarted, because a
/// changed count is not visible in its status.
const WALSENDER_RELOAD_TIMEOUT: Duration = Duration::from_millis(300);
/// The longest that a new primary stays closed for a standby that is still catching up.
const OPENING_MAX: Duration = Duration::from_secs(60);

/// Configures which standbys PostgreSQL waits for. A standby only needs to know that there will be
/// some, so that its backends wait as soon as it is promoted.
pub(super) fn configure(input: &Input<'_>, decision: &mut Decision) {
    let local = &input.local.synchronous;
    let Some(probe) = &input.local.run.probe else {
        return;
    };
    let set = input.state.sync_set();
    let barrier = set.confirmations() > 0 && !local.waits;
    let is_configured = match probe.in_recovery {
        true => !barrier && !local.is_changing,
        false => local.waits_for(&set),
    };
    if !is_configured {
        return decision.act(Action::Synchronize { set, barrier });
    }
    if probe.in_recovery || local.applied || local.loaded.len() < 2 {
        return;
    }
    let overdue = local.loaded_at + WALSENDER_RELOAD_TIMEOUT;
    let unproven = local.unproven(probe);
    if !unproven.is_empty() && input.now < overdue {
        decision.wake(input.now, overdue);
    } else if !unproven.is_empty() {
        decision.act(Action::ReconnectStandbys(unproven));
    }
}

/// Whether a primary may open its gate. Its existing commits may not be on any standby yet, and
/// clients could read them.
pub(super) fn can_open_gate(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    let local = &input.local.synchronous;
    let set = input.state.sync_set();
    let is_configured = local.waits_for(&set);
    if record.kind == StartKind::Reinstatement && input.local.epochs.gate_open.is_some() {
        // It has served without a restart, so unconfirmed commits are still waiting and invisible
        // to clients.
        return is_configured;
    }
    let (Some(probe), Some(begun_at)) = (&input.local.run.probe, local.begun_at) else {
        return set.count() == 0 && is_configured;
    };
    is_configured && may_open(&set, &local.walsenders(probe), begun_at)
}

/// Whether PostgreSQL takes writes, and only standbys are missing.
pub(in crate::decide) fn is_waiting_for_standbys(
    input: &Input<'_>,
    record: &PrimaryRecord,
) -> bool {
    let local = input.local;
    let serves = matches!(local.tree, Tree::Primary { epoch, .. } if epoch == record.epoch);
    let promoted = local.run.promoted.as_ref();
    let promoted = promoted.is_some_and(|(opened, _)| opened.epoch == record.epoch);
    let answers = local
        .run
        .probe
        .as_ref()
        .is_some_and(|probe| !probe.in_recovery);
    serves
        && answers
        && (promoted || record.kind != StartKind::Promotion)
        && input.state.sync_set().count() > 0
}

/// What a primary reports of its standbys.
pub(in crate::decide) fn standbys_report(input: &Input<'_>) -> Option<Standbys> {
    let probe = input.local.run.probe.as_ref()?;
    let serves = matches!(input.local.tree, Tree::Primary { .. }) && !probe.in_recovery;
    if !serves {
        return None;
    }
    let local = &input.local.synchronous;
    let done = input.state.synchronous.as_ref().filter(|synchronous| {
        let in_force = &synchronous.in_force;
        let is_done =
            |written| in_force.is_done(&local.walsenders(probe), &local.checkpointer(), written);
        local.waits_for(in_force.newest()) && local.written.is_some_and(is_done)
    });
    // Until the gate opens, the number is still that of the epoch before, and would be journaled
    // for this one.
    let is_open = input.local.epochs.gate_open == Some(input.state.epoch);
    Some(Standbys {
        as_of: input.state.synchronous.as_ref().map(|it| it.index),
        done: done.map(|synchronous| synchronous.index),
        caught_up: standbys_to_wait_for(input, probe),
        connected: local.connected(probe),
        synchronous_commit: local.synchronous_commit.clone(),
        routed_ms: routed_ms(input).filter(|_| is_open),
        stall: commits::stall(input),
        opted_out: local.opted_out.clone(),
        is_overridden: local.is_overridden,
    })
}

/// The standbys that keep up. If load makes all synchronous standbys fall behind, commits still wait
/// for those that advance: without any, no automatic failover is possible.
fn standbys_to_wait_for(input: &Input<'_>, probe: &Probe) -> BTreeSet<MemberName> {
    let (local, set) = (&input.local.synchronous, input.state.sync_set());
    let mut standbys = local.caught_up.clone();
    if set.count() > 0 && !standbys.iter().any(|name| set.lists(name)) {
        let lease = input.state.settings.lease().lease();
        let latency = input.local.host.latency;
        let is_opening =
            input.local.epochs.gate_open.is_none() && input.now < input.since.opened + OPENING_MAX;
        let is_slow = |name: &&MemberName| {
            (local.is_advancing(name, probe, latency)
                || is_opening && local.is_attaching(name, probe, latency))
                && input
                    .peers
                    .get(*name)
                    .is_some_and(|it| it.has_answered(input.now, lease))
        };
        standbys.extend(set.names().iter().filter(is_slow).cloned());
        let (state, me) = (input.state, &input.me.name);
        let would_be_alone = state.settings.sync_mode == SyncMode::Sync
            && !state.has_standbys(me, |it| standbys.contains(it));
        if would_be_alone && !commits::may_commit_alone(input) {
            standbys.extend(set.names().iter().cloned());
        }
    }
    standbys
}

fn routed_ms(input: &Input<'_>) -> Option<u64> {
    let entry = input.state.journal.last().filter(|it| it.awaits_writes)?;
    let revoked = entry.steps.iter().find(|it| it.name == "revoked")?;
    let took = input.local.epochs.gate_opened_at?.since(input.since.epoch);
    Some(revoked.ms + u64::try_from(took.as_millis()).ok()?)
}
