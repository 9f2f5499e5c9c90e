//! Allows one base backup at a time; the primary assigns the turns. Members that return together
//! would otherwise load the disks and network that applications need, and each would take longer.
//! Replicas that restart to install slot copies take the same turns, so that no two are down at
//! once.

use std::time::Duration;

use super::synchronous::is_waiting_for_standbys;
use crate::decide::{Decision, Input, JobKind};
use crate::report::{MemberReport, MemberState, Role};
use crate::state::PrimaryRecord;
use crate::{Lsn, MemberName, Reason, StartKind};

/// How long a member keeps a new turn while it stops PostgreSQL, and then re-inspects its data or
/// starts again.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(5);

/// A member that does not begin within this time yields to others. If it cannot reach the Raft
/// leader, it may want a clone for an obsolete reason and would keep the turn forever.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A cluster counts as nearly empty below this LSN. `initdb` finishes at about 0/1500000.
const NEW_CLUSTER_LSN_MAX: Lsn = Lsn(64 << 20);

/// Whose turn it is, as the primary sees it.
pub(in crate::decide) fn current_turn(input: &Input<'_>) -> Option<MemberName> {
    let record = input.state.primary()?;
    let serves = input.local.epochs.gate_open == Some(record.epoch)
        || is_waiting_for_standbys(input, record);
    let serves = serves && record.node == input.me.name;
    let end = input.local.run.probe.as_ref().map(|probe| probe.received);
    if !serves {
        return None;
    }
    let clones_in_parallel = is_new_cluster(record, end);
    if let Some((name, since)) = &input.local.epochs.clone_turn
        && let Some(report) = input.live_report(name)
    {
        let is_between = matches!(
            report.state,
            MemberState::Stopping | MemberState::Stopped | MemberState::Starting
        );
        let prepares = is_between && input.now < *since + PREPARE_TIMEOUT;
        let begins = report.clones_from.is_some()
            || (is_between && report.state != MemberState::Stopped)
            || input.now < *since + BEGIN_TIMEOUT;
        let wants = report.wants_restart || (!clones_in_parallel && report.wants_clone);
        if prepares || (begins && wants) {
            return Some(name.clone());
        }
    }
    let last = input.local.epochs.clone_turn.as_ref().map(|(name, _)| name);
    let find = |may: fn(&MemberReport) -> bool| {
        let members = || input.state.members.keys();
        let later = members().filter(|name| Some(*name) > last);
        let mut members = later.chain(members());
        members
            .find(|name| input.live_report(name).is_some_and(may))
            .cloned()
    };
    if clones_in_parallel {
        return find(|report| report.wants_restart);
    }
    // A clone may be running that an earlier primary allowed, or that began before turns were in
    // use.
    find(|report| report.clones_from.is_some())
        .or_else(|| find(|report| report.wants_clone || report.wants_restart))
}

/// Whether the cluster is new and nearly empty, so that its members may clone in parallel.
fn is_new_cluster(record: &PrimaryRecord, end: Option<Lsn>) -> bool {
    record.kind == StartKind::Initial && end.is_some_and(|end| end < NEW_CLUSTER_LSN_MAX)
}

/// Requests this member's turn to clone. Returns true once the report `primary` grants it.
pub(super) fn request_turn(
    input: &Input<'_>,
    primary: &MemberReport,
    decision: &mut Decision,
) -> bool {
    decision.why.wants_clone = true;
    let has = primary.clone_turn.as_ref() == Some(&input.me.name);
    let is_new = |record| is_new_cluster(record, primary.received);
    if has || input.state.primary().is_some_and(is_new) {
        return true;
    }
    let now = primary.clone_turn.as_ref();
    decision.why.detail = now.map(|name| format!("waiting for {name} to finish cloning"));
    false
}

/// This many clones in a row may fail to stream before the next one waits.
const UNPROVEN_MAX: u32 = 3;
const UNPROVEN_DELAY: Duration = Duration::from_secs(60);

/// Returns true, and says why, while another clone would most likely end like the last ones. The
/// delay grows fourfold each time.
pub(super) fn wait_after_unproven_clones(input: &Input<'_>, decision: &mut Decision) -> bool {
    let local = input.local;
    let unproven = local
        .faults
        .unproven_clones
        .filter(|(count, _)| *count >= UNPROVEN_MAX);
    let Some((count, began)) = unproven.filter(|_| !local.requests.has_manual_reinit()) else {
        return false;
    };
    let until = began + UNPROVEN_DELAY * 4_u32.saturating_pow(count - UNPROVEN_MAX);
    if input.now >= until {
        return false;
    }
    decision.wake(input.now, until);
    decision.set_state(Role::None, MemberState::Failed, Reason::JobFailed);
    decision.why.detail = Some(format!(
        "{count} clones in a row have not streamed, so the next one waits: check PostgreSQL's log, \
         then run `pgha-ctl reinit`"
    ));
    true
}

/// A clone needs the WAL since its source's replay position, which the upstream may not have kept.
const REPLAY_LAG_MAX: u64 = 64 << 20;

/// Whether to clone this replica instead of its upstream, whose WAL ends at `end`. After a clone
/// that failed or never streamed, no replica is tried again.
pub(super) fn is_clone_source(input: &Input<'_>, report: &MemberReport, end: Option<Lsn>) -> bool {
    let failure = input.local.faults.job.as_ref();
    let has_failed = input.local.faults.unproven_clones.is_some()
        || failure.is_some_and(|it| matches!(it.kind, JobKind::Clone { .. }));
    let member = input.state.members.get(&report.name);
    let lag = report
        .replayed
        .unwrap_or_default()
        .bytes_behind(end.unwrap_or_default());
    !has_failed
        && report.state == MemberState::Streaming
        && member.is_some_and(|it| it.tags.apply_delay_ms == 0)
        && lag <= REPLAY_LAG_MAX
}
