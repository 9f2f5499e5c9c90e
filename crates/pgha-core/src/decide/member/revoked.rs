//! A member's part in a failover: stop the WAL receiver, then report the end of WAL.

use std::time::Duration;

use super::control::{begin_job, start_standby, stop};
use super::data::refuse_data;
use super::maintenance::leave_stopped_while_paused;
use super::wal_position::served_record;
use super::{delay, fetch};
use crate::Reason;
use crate::decide::timers::{ELECTION_TIMEOUT, POLL_INTERVAL};
use crate::decide::{Action, Data, Decision, Input, JobKind, StopMode, Tree};
use crate::report::{MemberState, Role};
use crate::state::{Fitness, Revoked};

/// How long a WAL receiver may take to exit. Killing it costs a crash recovery.
const RECEIVER_EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const REPLAY_HELD: &str = "waiting to replay received WAL, which may contain a newer timeline: \
    replay is blocked by a read-only session or by recovery_min_apply_delay";

pub(super) fn reconcile(input: &Input<'_>, revoked: &Revoked, decision: &mut Decision) {
    decision.set_state(Role::None, MemberState::Stopped, Reason::Revoking);
    if refuse_data(input, decision) {
        return;
    }
    match &input.local.data {
        Data::Cluster(_) => {}
        Data::Missing => {
            return decision.set_state(Role::None, MemberState::Stopped, Reason::DataMissing);
        }
        // There is no position to report. If the data can be repaired, it takes the next primary to
        // do it.
        Data::Unknown | Data::Unfinished | Data::Unusable(_) => return,
    }
    match &input.local.tree {
        Tree::Unknown => {}
        Tree::Primary { .. } => {
            decision.set_state(Role::None, MemberState::Fenced, Reason::Superseded);
        }
        Tree::Empty if wait_for_restart(input, revoked, decision) => {}
        Tree::Empty if leave_stopped_while_paused(input, decision) => {}
        Tree::Empty => start_standby(input, None, decision),
        Tree::Standby { .. } if fetch::fetch_if_requested(input, revoked, decision) => {}
        Tree::Standby { .. } => detach_and_read_end(input, decision),
    }
}

/// Handles an entry that names an earlier process of this member. There is no primary then, and the
/// member must not follow itself. The Raft leader is about to revoke the epoch, so the member
/// prepares its report.
pub(super) fn prepare_for_revoke(input: &Input<'_>, decision: &mut Decision) {
    decision.set_state(Role::None, MemberState::Stopped, Reason::NoPrimary);
    if refuse_data(input, decision) {
        return;
    }
    match (&input.local.data, &input.local.tree) {
        (Data::Cluster(_), Tree::Empty) if leave_stopped_while_paused(input, decision) => {}
        (Data::Cluster(_), Tree::Empty) => start_standby(input, None, decision),
        (Data::Cluster(_), Tree::Standby { .. }) => detach_and_read_end(input, decision),
        (
            Data::Unknown | Data::Missing | Data::Unfinished | Data::Unusable(_) | Data::Cluster(_),
            _,
        ) => {}
    }
}

/// Makes sure that no WAL is received any more, and that the end of WAL is known.
pub(super) fn detach_and_read_end(input: &Input<'_>, decision: &mut Decision) {
    let reason = if input.raft.quorum {
        Reason::Revoking
    } else {
        Reason::NoQuorum
    };
    decision.set_state(Role::Replica, MemberState::Fenced, reason);
    if input.settled_position().is_none() || input.local.run.upstream.is_some() {
        if input.local.run.probe.is_none() {
            return decision.set_state(Role::None, MemberState::Starting, Reason::Starting);
        }
        // After a start, only replay finds the end of the WAL.
        if !input.local.last_run.lineage_checked && delay::is_waiting(input) {
            return;
        }
        if restart_with_higher_settings(input, decision)
            || restart_to_detach(input, decision)
            || wait_for_replay(input, decision)
        {
            return;
        }
        return begin_job(input, JobKind::DetachAndReadEnd, decision);
    }
    drop_slots_if_diverged(input, decision);
}

/// Stops a standby whose settings are too low, so that it restarts with higher ones. Otherwise
/// replay never finishes, and it could neither follow nor be promoted. Without a quorum it needs
/// neither, and keeps serving reads.
pub(super) fn restart_with_higher_settings(input: &Input<'_>, decision: &mut Decision) -> bool {
    let probe = input.local.run.probe.as_ref();
    // A paused cluster must not restart PostgreSQL automatically.
    let may = input.raft.quorum && !input.state.paused;
    let starts = may && probe.is_some_and(|probe| probe.settings_too_low);
    if starts {
        stop(input, StopMode::Fast, decision);
        decision.set_state(Role::None, MemberState::Stopping, Reason::SettingsTooLow);
    }
    starts
}

/// Stops a standby that has repeatedly failed to detach from its primary. PostgreSQL starts without
/// a WAL receiver, whatever kept the old one running, so one restart is enough. The member reports
/// no position until the guard has confirmed the exit and the data was read again (P4).
pub(super) fn restart_to_detach(input: &Input<'_>, decision: &mut Decision) -> bool {
    const TRIES_MIN: u32 = 2;
    let Tree::Standby { since, .. } = input.local.tree else {
        return false;
    };
    // A standby that is not consistent yet would have to repeat its replay.
    let follows = input.local.run.upstream.is_some() && input.local.run.probe.is_some();
    let may = input.raft.quorum && !input.state.paused;
    let failed = input.local.faults.job.as_ref().filter(|failure| {
        failure.kind == JobKind::DetachAndReadEnd
            && failure.count >= TRIES_MIN
            && failure.at > since
    });
    let Some(failure) = failed.filter(|_| may && input.local.job.is_none()) else {
        return false;
    };
    let health = &input.local.health;
    let kill_at = |since| health.wait_start(since) + health.with_flushes(RECEIVER_EXIT_TIMEOUT);
    let mode = match input.local.run.receiver_stuck_since {
        // A shutdown would wait for the receiver, and PostgreSQL does not survive its kill.
        Some(since) if failure.at >= kill_at(since) => StopMode::Kill,
        None if follows => StopMode::Fast,
        Some(_) | None => return false,
    };
    stop(input, mode, decision);
    decision.set_state(Role::None, MemberState::Stopping, Reason::JobFailed);
    decision.why.detail = Some(failure.detail.clone());
    true
}

/// Returns true, and schedules the next check, if a recent inspection found unreplayed WAL.
fn wait_for_replay(input: &Input<'_>, decision: &mut Decision) -> bool {
    let local = input.local;
    let read = local.wal.settled.as_ref().and(local.wal.unreplayed);
    let Some(read) = read.filter(|_| local.run.upstream.is_none()) else {
        return false;
    };
    decision.why.detail = Some(REPLAY_HELD.to_owned());
    let until = read.at + POLL_INTERVAL;
    decision.wake(input.now, until);
    input.now < until
}

/// Drops the slots of a member whose data has diverged or was promoted manually. A replica that
/// still takes it for the primary would diverge too, and after a manual promotion no member might
/// be left that can prove its data. Without a slot the replica cannot attach, though it still can
/// until this member detects the divergence.
pub(super) fn drop_slots_if_diverged(input: &Input<'_>, decision: &mut Decision) {
    let settled = input.settled_position();
    let fitness = settled.map(|position| input.state.fitness(&input.me.name, position));
    if fitness.is_some_and(|fitness| fitness != Fitness::OnHistory) {
        drop_slots(input, decision);
    }
}

/// Drops the slots of an earlier primary: no replica may read them again, and they keep WAL for as
/// long as they exist.
pub(super) fn drop_slots(input: &Input<'_>, decision: &mut Decision) {
    let probe = input.local.run.probe.as_ref();
    if probe.is_some_and(|probe| !probe.slots.is_empty()) {
        decision.act(Action::KeepSlots(Vec::new()));
    }
}

/// Returns true while a fenced primary waits for the election. A restart in place would have to stop
/// a standby again.
fn wait_for_restart(input: &Input<'_>, revoked: &Revoked, decision: &mut Decision) -> bool {
    let until = input.since.phase + ELECTION_TIMEOUT + input.local.host.latency * 2;
    // A member that cannot report as the fenced primary must report as a standby, and the election
    // waits for it. The subscriber needs its own standby for the cutover proof.
    let is_subscriber = input
        .state
        .cutover_in_progress()
        .is_some_and(|upgrade| upgrade.subscriber == input.me.name);
    if served_record(input, revoked).is_none() || is_subscriber || input.now >= until {
        return false;
    }
    decision.wake(input.now, until);
    true
}
