//! A member's part in a failover: stop the WAL receiver, then report the end of WAL.

use super::control::{begin_job, start_standby};
use super::data::refuse_data;
use super::maintenance::leave_stopped_while_paused;
use super::restart::Restart;
use super::wal_position::served_record;
use super::{delay, fetch};
use crate::Reason;
use crate::decide::timers::{ELECTION_TIMEOUT, POLL_INTERVAL};
use crate::decide::{Action, Data, Decision, Input, JobKind, Tree};
use crate::report::{MemberState, Role};
use crate::state::{Fitness, Revoked};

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
        if Restart::SettingsTooLow.run(input, decision)
            || Restart::StuckReceiver.run(input, decision)
            || wait_for_replay(input, decision)
        {
            return;
        }
        return begin_job(input, JobKind::DetachAndReadEnd, decision);
    }
    drop_slots_if_diverged(input, decision);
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
