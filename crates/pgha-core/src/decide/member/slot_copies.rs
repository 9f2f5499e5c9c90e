//! Logical slot failover: replicas keep copies of the primary's logical slots, so that consumers
//! can continue after a failover. PostgreSQL 17 and later do this themselves.
//!
//! PostgreSQL reads slots only at startup, so a new copy requires one restart of the replica. Until
//! then, a physical slot of the same name retains the WAL that the copy needs.

use std::time::Duration;

use crate::MemberName;
use crate::decide::timers::STARTUP_TIMEOUT;
use crate::decide::{Action, Decision, Input, Probe, Tree, UserSlot};
use crate::report::{MemberReport, MemberState, SlotReport};
use crate::settings::{DeclaredSlot, parse_pg_bool};

/// The delay before retrying a copy that a restart failed to install. Each attempt disconnects
/// readers.
const COPY_RETRY_DELAY: Duration = Duration::from_secs(600);
/// An active consumer's slot advances within this time: PostgreSQL logs a point from which decoding
/// can restart every 15 seconds.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(35);

/// Whether this replica should keep slot copies: it streams from the primary, and may be promoted.
/// Without `hot_standby_feedback`, the primary would remove rows that the copies need.
pub(super) fn should_keep(input: &Input<'_>, primary: &MemberName, probe: &Probe) -> bool {
    let upstream = input.local.run.upstream.as_ref();
    let own = input.state.members.get(&input.me.name);
    let may_lead = own.is_some_and(|own| own.priority > 0 && own.tags.apply_delay_ms == 0);
    let given = &input.state.settings.postgres_parameters;
    let feedback = given.get("hot_standby_feedback");
    let feeds_back = feedback.is_none_or(|value| parse_pg_bool(value) != Some(false));
    !probe.syncs_slots
        && may_lead
        && feeds_back
        && upstream.is_some_and(|upstream| upstream.node == *primary)
}

/// Advances the copies to the positions of the primary's slots, and fetches new ones.
pub(super) fn sync(
    input: &Input<'_>,
    primary: &MemberReport,
    probe: &Probe,
    decision: &mut Decision,
) {
    let declared = input.state.settings.declared_slots();
    let logical = declared.filter(|(_, slot)| matches!(slot, DeclaredSlot::Logical { .. }));
    let there = logical.filter_map(|(name, _)| {
        let needed = primary.declared.iter().find(|slot| slot.name == *name)?;
        let own = probe.user_slots.iter().find(|slot| slot.name == *name)?;
        Some((own, needed.restart_lsn?))
    });
    let (copies, placeholders): (Vec<_>, Vec<_>) = there.partition(|(own, _)| own.logical);
    let keeps_enough = |own: &UserSlot, needed| own.restart_lsn.is_some_and(|lsn| lsn <= needed);
    let load = placeholders
        .into_iter()
        .filter(|(own, needed)| keeps_enough(own, *needed));
    let load: Vec<_> = load.map(|(own, _)| own.name.clone()).collect();
    let copies: Vec<_> = copies
        .into_iter()
        .map(|(own, _)| own.name.clone())
        .collect();
    if let Some(upstream) = &input.local.run.upstream
        && !(load.is_empty() && copies.is_empty())
    {
        decision.act(Action::CompareCopies {
            upstream: upstream.clone(),
            copies,
            load,
        });
    }
}

/// Whether PostgreSQL is restarting for a new copy, and does not stream again yet.
fn is_restarting(input: &Input<'_>) -> bool {
    let (local, copies) = (input.local, &input.local.slots.copies);
    let is_down = local.tree == Tree::Empty || local.run.stopping.is_some();
    let is_detached = local.run.upstream.is_none() || local.run.detached_since.is_some();
    let has_started = copies
        .restarted
        .as_ref()
        .is_some_and(|(at, _)| input.now < *at + STARTUP_TIMEOUT);
    (is_down && !copies.ready.is_empty()) || (has_started && is_detached)
}

/// Whether this replica has yet to complete a restart for a new copy. A consumer that does not read
/// holds the copy back indefinitely, so that wait counts only just after a start.
pub(in crate::decide) fn expects_restart(input: &Input<'_>) -> bool {
    if is_restarting(input) {
        return true;
    }
    let (local, state) = (input.local, input.state);
    let primary = state
        .primary()
        .and_then(|record| input.live_report(&record.node));
    let (Some(primary), Some(probe), Tree::Standby { since, .. }) =
        (primary, &local.run.probe, &local.tree)
    else {
        return false;
    };
    let is_coming = |slot: &SlotReport| {
        let own = probe.user_slots.iter().find(|own| own.name == slot.name);
        let tried = local.slots.copies.restarted.as_ref();
        let has_wal = own
            .and_then(|own| own.restart_lsn)
            .is_some_and(|lsn| Some(lsn) <= slot.restart_lsn);
        matches!(
            state.settings.slots.get(&slot.name),
            Some(Some(DeclaredSlot::Logical { .. }))
        ) && !slot.lost
            && own.is_none_or(|own| !own.logical)
            && tried.is_none_or(|(_, names)| !names.contains(&slot.name))
            && (has_wal || input.now < *since + CONSUMER_TIMEOUT)
    };
    !state.paused
        && should_keep(input, &primary.name, probe)
        && primary.declared.iter().any(is_coming)
}

/// Asks for a turn if a restart installs new slot copies, and returns true once it has one. The
/// primary allows one replica at a time. No turn is taken while a handover is planned or another
/// replica is not streaming, because this one may be needed.
pub(super) fn request_restart(
    input: &Input<'_>,
    primary: &MemberReport,
    decision: &mut Decision,
) -> bool {
    let copies = &input.local.slots.copies;
    let tried = copies.restarted.as_ref();
    let failed_recently = tried.is_some_and(|(at, names)| {
        input.now < *at + COPY_RETRY_DELAY && copies.ready.is_subset(names)
    });
    if copies.ready.is_empty() || failed_recently {
        return false;
    }
    let is_busy = |name: &MemberName| {
        let report = input.live_report(name);
        report.is_some_and(|report| report.state != MemberState::Streaming)
    };
    let mut others = input.state.data_members().map(|(name, _)| name);
    let is_needed = others.any(|name| *name != primary.name && is_busy(name));
    if input.state.handover.is_some() || is_needed {
        return false;
    }
    decision.why.wants_restart = true;
    primary.clone_turn.as_ref() == Some(&input.me.name)
}
