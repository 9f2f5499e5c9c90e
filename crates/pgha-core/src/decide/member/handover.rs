//! The primary's side of a switchover or other planned handover. Poolers hold their clients
//! meanwhile, so that no statement fails: a pooler might send one just as the primary closes an
//! idle session.

use std::time::Duration;

use super::control::stop;
use super::drain::{DRAIN_TIMEOUT, wait_for_proxies};
use super::{preparation, shadows, synchronous};
use crate::decide::{Action, Decision, Input, StopMode};
use crate::major_upgrade::ShadowState;
use crate::report::{MemberReport, MemberState, PoolReport, Role};
use crate::state::{Handover, PrimaryRecord};
use crate::{MemberName, Mono, Reason};

/// Carries out a planned change of primary. Returns false if it is too late to begin.
pub(super) fn hand_over(
    input: &Input<'_>,
    record: &PrimaryRecord,
    handover: &Handover,
    decision: &mut Decision,
) -> bool {
    let local = input.local;
    if local.run.stopping.is_none() {
        let deadline = deadline(input, handover);
        decision.wake(input.now, deadline);
        if input.now >= deadline {
            // Later progress must not revive a handover that the Raft leader is aborting.
            if local.awaits_shutdown_progress() {
                decision.act(Action::CancelJob);
            }
            return false;
        }
        if prepare(input, record, handover, decision) {
            decision.set_state(Role::Primary, MemberState::Running, Reason::Handover);
            let serves = local.epochs.gate_open == Some(handover.epoch);
            if serves {
                synchronous::configure(input, decision);
            }
            return serves;
        }
    }
    decision.act(Action::DrainGate(handover.epoch));
    stop(input, StopMode::Fast, decision);
    decision.set_state(Role::Primary, MemberState::Stopping, Reason::Handover);
    true
}

/// When the primary gives up a handover for which it has not begun to stop.
fn deadline(input: &Input<'_>, handover: &Handover) -> Mono {
    let since = input
        .since
        .handover
        .max(input.local.planned.shutdown_progress_at);
    since + Duration::from_millis(handover.deadline_ms)
}

/// Whether this member is the primary, and has not given up the current handover.
pub(super) fn is_advancing(input: &Input<'_>) -> bool {
    let handover = input.state.handover.as_ref();
    input
        .state
        .primary()
        .is_some_and(|record| record.opened && input.is_mine(record))
        && handover.is_some_and(|it| input.now < deadline(input, it))
}

/// Returns true until the primary is ready to stop.
fn prepare(
    input: &Input<'_>,
    record: &PrimaryRecord,
    handover: &Handover,
    decision: &mut Decision,
) -> bool {
    let local = input.local;
    if local.planned.prepared != Some(handover.index) {
        preparation::checkpoint(input, handover, decision);
        return true;
    }
    // Idle sessions that have left stay away.
    decision.drains_idle = local.planned.preparation.fewest_processes.is_some()
        && local.planned.draining_since.is_none();
    let successors = successors(input, record, handover);
    // Without a successor, the primary would stop only to be re-elected after an outage.
    let can_hand_over = match input.state.cutover_in_progress() {
        Some(upgrade) => shadows::all_in_state(input, upgrade, ShadowState::Ready(handover.index)),
        // An operator may have requested a restart in place, or a cluster without a primary.
        None => {
            !successors.is_empty()
                || handover.target.as_ref() == Some(&input.me.name)
                || input.state.source.is_some()
        }
    };
    let pending = if !can_hand_over && !local.planned.shutting_down {
        Some("no reachable replica can be promoted right now".to_owned())
    } else if local.planned.draining_since.is_none() {
        preparation::advance(input, handover, &successors, decision)
    } else {
        None
    };
    if pending.is_some() {
        decision.why.detail = pending;
        return true;
    }
    // Both start to drain at once.
    wait_for_poolers(input, handover, decision) | wait_for_proxies(input, decision)
}

/// The reachable replicas that could take over.
fn successors<'a>(
    input: &Input<'a>,
    record: &'a PrimaryRecord,
    handover: &Handover,
) -> Vec<&'a MemberReport> {
    let may = |name: &MemberName| handover.target.as_ref().is_none_or(|target| target == name);
    let slots = input.state.operations.required_slots(record.epoch);
    let replicas = input.replicas(record);
    let able = replicas.streaming().filter(|report| {
        may(&report.name) && slots.is_none_or(|slots| report.missing_slot(slots).is_none())
    });
    able.collect()
}

/// Asks the poolers to pause for this handover. Returns true while the primary still waits for one.
fn wait_for_poolers(input: &Input<'_>, handover: &Handover, decision: &mut Decision) -> bool {
    // A dead member has no clients to hold.
    let mut pools = input
        .live_reports()
        .flat_map(|report| &report.pools)
        .chain(&input.local.planned.pools);
    let is_busy = |pool: &PoolReport| !pool.read_only && pool.paused != Some(handover.index);
    if !pools.any(is_busy) {
        return false;
    }
    let pausing = input.local.planned.pausing.as_ref();
    let Some((_, since)) = pausing.filter(|(index, _)| *index == handover.index) else {
        decision.act(Action::PausePools(handover.index));
        return true;
    };
    let until = *since + DRAIN_TIMEOUT;
    decision.wake(input.now, until);
    input.now < until
}

/// The handover for which the poolers are to hold their clients, as the primary reports it. A
/// member that is cut off from the Raft leader never applies the end of the handover, and has to
/// take that from the reports too.
pub fn pools_paused_for<'a>(
    state: &crate::ClusterState,
    mut reports: impl Iterator<Item = &'a MemberReport> + Clone,
) -> Option<u64> {
    let &Handover { index, epoch, .. } = state.handover.as_ref()?;
    let is_over = reports.clone().any(|report| report.gate_open > Some(epoch));
    let requests_pause = |report: &MemberReport| report.pauses_pools == Some(index);
    (!is_over && reports.any(requests_pause)).then_some(index)
}
