//! The primary's side of a switchover or other planned handover. Poolers hold their clients
//! meanwhile, so that no statement fails: a pooler might send one just as the primary closes an
//! idle session.

use std::time::Duration;

use super::drain::{DRAIN_TIMEOUT, wait_for_proxies};
use super::local::{JobKind, StopMode};
use super::{Action, Decision, Input, Local, begin_job, shadows, stop};
use crate::major_upgrade::ShadowState;
use crate::report::{MemberReport, MemberState, PoolReport, Role};
use crate::state::{Handover, PrimaryRecord};
use crate::{MemberName, Reason};

/// How long a handover that cannot be refused waits for copies of the declared slots.
const SLOT_COPY_TIMEOUT: Duration = Duration::from_secs(10);

/// On the Raft leader, returns true while such a handover should still wait.
pub(super) fn wait_for_slot_copies(
    input: &Input<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> bool {
    decision.blocked.push(record.index);
    input.local.blocked.total(record.index) < SLOT_COPY_TIMEOUT
}

/// Carries out a planned change of primary. Returns false if it is too late to begin.
pub(super) fn hand_over(
    input: &Input<'_>,
    record: &PrimaryRecord,
    handover: &Handover,
    decision: &mut Decision,
) -> bool {
    let local = input.local;
    let deadline = input.since.handover + Duration::from_millis(handover.deadline_ms);
    decision.wake(input.now, deadline);
    if local.prepared != Some(handover.index) {
        if input.now >= deadline {
            return false;
        }
        let kind = JobKind::Checkpoint {
            handover: Some(handover.index),
        };
        let other = local.job.as_ref().is_some_and(|job| job.kind != kind);
        if other {
            decision.act(Action::CancelJob);
        }
        begin_job(input, kind, decision);
        decision.set_state(Role::Primary, MemberState::Running, Reason::Handover);
        return local.gate_open == Some(handover.epoch);
    }
    if local.stopping.is_none() {
        if input.now >= deadline {
            return false;
        }
        if !local.shutting_down && !has_successor(input, record, handover) {
            decision.set_state(Role::Primary, MemberState::Running, Reason::Handover);
            decision.why.detail = Some("no reachable replica can be promoted right now".to_owned());
            return local.gate_open == Some(handover.epoch);
        }
        // Both start to drain at once.
        if wait_for_poolers(input, handover, decision) | wait_for_proxies(input, decision) {
            decision.set_state(Role::Primary, MemberState::Running, Reason::Handover);
            return local.gate_open == Some(handover.epoch);
        }
    }
    decision.act(Action::DrainGate(handover.epoch));
    stop(input, StopMode::Fast, decision);
    decision.set_state(Role::Primary, MemberState::Stopping, Reason::Handover);
    true
}

/// Whether a reachable replica could take over. Without this check, the primary could stop although
/// no replica answers the election in time, and be re-elected after an outage.
fn has_successor(input: &Input<'_>, record: &PrimaryRecord, handover: &Handover) -> bool {
    if let Some(upgrade) = input.state.cutover_in_progress() {
        return shadows::all_in_state(input, upgrade, ShadowState::Ready(handover.index));
    }
    if handover.target.as_ref() == Some(&input.me.name) || input.state.source.is_some() {
        // An operator requested a restart in place, or the cluster is to have no primary.
        return true;
    }
    let may = |name: &MemberName| handover.target.as_ref().is_none_or(|target| target == name);
    let slots = input.state.operations.required_slots(record.epoch);
    let mut others = input.peers.keys().filter_map(|name| input.fresh(name));
    others.any(|report| {
        let follows =
            report.state == MemberState::Streaming && report.timeline == Some(record.timeline);
        let has_slots = slots.is_none_or(|slots| report.missing_slot(slots).is_none());
        follows && has_slots && report.promotion_blocker().is_none() && may(&report.name)
    })
}

impl Local {
    /// Records the state of one port's running pooler.
    pub fn set_pool_report(&mut self, report: PoolReport) {
        self.remove_pool_report(report.read_only);
        self.pools.push(report);
    }

    /// Records that one port's pooler is not running.
    pub fn remove_pool_report(&mut self, read_only: bool) {
        self.pools.retain(|pool| pool.read_only != read_only);
    }
}

/// Asks the poolers to pause for this handover. Returns true while the primary still waits for one.
fn wait_for_poolers(input: &Input<'_>, handover: &Handover, decision: &mut Decision) -> bool {
    // A dead member has no clients to hold.
    let living = input
        .peers
        .keys()
        .filter_map(|name| input.live_report(name));
    let mut pools = living
        .flat_map(|report| &report.pools)
        .chain(&input.local.pools);
    let is_busy = |pool: &PoolReport| !pool.read_only && pool.paused != Some(handover.index);
    if !pools.any(is_busy) {
        return false;
    }
    let pausing = input.local.pausing.as_ref();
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
