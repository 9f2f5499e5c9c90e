//! Between two primaries: end the WAL receiver, then report the end of WAL.

use std::time::Duration;

use super::elect::{self, TARGET_MAX};
use super::local::{JobKind, StopMode};
use super::standing::former;
use super::{Action, Data, Decision, Input, Tree, begin, refuse_data, start_standby, stop};
use crate::Reason;
use crate::report::{MemberState, Role};
use crate::state::{Fitness, Revoked};

/// A fenced primary waits this long for the election before it starts as a standby, as a restart in place would have to
/// stop that standby first. The Raft leader's wait begins with the same Revoke. This one has to be longer than the Raft
/// leader's longest, by the time that its decision takes to be committed and applied here. Otherwise the standby would
/// start in the very moment in which the restart is decided.
const FORMER_PRIMARY_PATIENCE: Duration = TARGET_MAX.saturating_add(Duration::from_secs(2));

/// Between two looks at data whose replay is held up.
const REPLAY_PAUSE: Duration = Duration::from_secs(1);
const REPLAY_HELD: &str = "what it received is not replayed yet, and may hold a newer timeline: \
    a session that reads, or recovery_min_apply_delay, holds replay up";

pub(super) fn revoked(input: &Input<'_>, revoked: &Revoked, decision: &mut Decision) {
    decision.is(Role::None, MemberState::Stopped, Reason::Revoking);
    if refuse_data(input, decision) {
        return;
    }
    match &input.local.data {
        Data::Cluster(_) => {}
        Data::Missing => return decision.is(Role::None, MemberState::Stopped, Reason::DataMissing),
        // There is no position to report. If the data can be repaired, it takes the next primary to do it.
        Data::Unknown | Data::Unfinished | Data::Unusable(_) => return,
    }
    match &input.local.tree {
        Tree::Unknown => {}
        Tree::Primary { .. } => decision.is(Role::None, MemberState::Fenced, Reason::Superseded),
        Tree::Empty if awaits_restart(input, revoked, decision) => {}
        Tree::Empty => start_standby(input, None, decision),
        Tree::Standby { .. } if elect::fetches(input, revoked, decision) => {}
        Tree::Standby { .. } => settle(input, decision),
    }
}

/// The entry names an earlier process of this member. So there is no primary, and this member must not follow itself.
/// The Raft leader is about to end that epoch. This member prepares the report that it has to give then.
pub(super) fn former_life(input: &Input<'_>, decision: &mut Decision) {
    decision.is(Role::None, MemberState::Stopped, Reason::NoPrimary);
    if refuse_data(input, decision) {
        return;
    }
    match (&input.local.data, &input.local.tree) {
        (Data::Cluster(_), Tree::Empty) => start_standby(input, None, decision),
        (Data::Cluster(_), Tree::Standby { .. }) => settle(input, decision),
        (
            Data::Unknown | Data::Missing | Data::Unfinished | Data::Unusable(_) | Data::Cluster(_),
            _,
        ) => {}
    }
}

/// Makes sure that no WAL is received any more, and that the end of WAL is known.
pub(super) fn settle(input: &Input<'_>, decision: &mut Decision) {
    let reason = if input.raft.quorum {
        Reason::Revoking
    } else {
        Reason::NoQuorum
    };
    decision.is(Role::Replica, MemberState::Fenced, reason);
    if input.settled().is_none() || input.local.upstream.is_some() {
        if input.local.probe.is_none() {
            return decision.is(Role::None, MemberState::Starting, Reason::Starting);
        }
        if starts_with_higher_settings(input, decision)
            || lets_go_by_a_start(input, decision)
            || awaits_replay(input, decision)
        {
            return;
        }
        return begin(input, JobKind::DetachAndReadEnd, decision);
    }
    leave_unfollowed(input, decision);
}

/// Stops a standby whose settings are too low, so that it starts with higher ones. Otherwise its replay never comes to
/// its end, and it could neither follow nor be promoted. Without a quorum it has to do neither, and goes on serving
/// reads.
pub(super) fn starts_with_higher_settings(input: &Input<'_>, decision: &mut Decision) -> bool {
    let probe = input.local.probe.as_ref();
    // A restart by itself is what a pause is to prevent.
    let may = input.raft.quorum && !input.state.paused;
    let starts = may && probe.is_some_and(|probe| probe.settings_too_low);
    if starts {
        stop(input, StopMode::Fast, decision);
        decision.is(Role::None, MemberState::Stopping, Reason::SettingsTooLow);
    }
    starts
}

/// Stops a standby that has not left its primary after more than one order to do so. PostgreSQL starts without a receiver, whatever
/// kept it from taking other settings. After that there is nothing left to leave, so this costs one restart.
pub(super) fn lets_go_by_a_start(input: &Input<'_>, decision: &mut Decision) -> bool {
    const TRIES_MIN: u32 = 2;
    let Tree::Standby { since, .. } = input.local.tree else {
        return false;
    };
    // One that is not consistent yet would begin its replay anew.
    let follows = input.local.upstream.is_some() && input.local.probe.is_some();
    let may = input.raft.quorum && !input.state.paused && follows;
    let in_vain = input.local.failed.as_ref().filter(|failure| {
        failure.kind == JobKind::DetachAndReadEnd
            && failure.count >= TRIES_MIN
            && failure.at > since
    });
    let Some(failure) = in_vain.filter(|_| may && input.local.job.is_none()) else {
        return false;
    };
    stop(input, StopMode::Fast, decision);
    decision.is(Role::None, MemberState::Stopping, Reason::JobFailed);
    decision.why.detail = Some(failure.detail.clone());
    true
}

/// Whether the data was read a moment ago, and had WAL that was not replayed yet.
fn awaits_replay(input: &Input<'_>, decision: &mut Decision) -> bool {
    let local = input.local;
    let read = local.settled.as_ref().and(local.unreplayed);
    let Some(read) = read.filter(|_| local.upstream.is_none()) else {
        return false;
    };
    decision.why.detail = Some(REPLAY_HELD.to_owned());
    let until = read.at + REPLAY_PAUSE;
    decision.wake(input.now, until);
    input.now < until
}

/// Drops the slots of a member that cannot become primary, as its data left the line or was promoted by hand. A replica
/// that still takes this member for the primary would leave the line as well, and after a promotion by hand there might
/// be no member left that can prove its data. Without a slot here the replica cannot attach. Until this member knows
/// that its data left the line, the replica still can.
pub(super) fn leave_unfollowed(input: &Input<'_>, decision: &mut Decision) {
    let settled = input.settled();
    let fitness = settled.map(|position| input.state.fitness(&input.me.name, position));
    if fitness.is_some_and(|fitness| fitness != Fitness::OnLine) {
        drop_slots(input, decision);
    }
}

/// Drops the slots of an earlier primary: no replica may read them again, and they keep WAL for as long as they exist.
pub(super) fn drop_slots(input: &Input<'_>, decision: &mut Decision) {
    let probe = input.local.probe.as_ref();
    if probe.is_some_and(|probe| !probe.slots.is_empty()) {
        decision.act(Action::KeepSlots(Vec::new()));
    }
}

fn awaits_restart(input: &Input<'_>, revoked: &Revoked, decision: &mut Decision) -> bool {
    let until = input.since.phase + FORMER_PRIMARY_PATIENCE + input.local.latency * 2;
    // A member that cannot report as the fenced primary has to report as a standby, and the election waits for it
    // meanwhile.
    // The lead seals its twin by what its own standby shows.
    let seals = input
        .state
        .switching()
        .is_some_and(|upgrade| upgrade.lead == input.me.name);
    if former(input, revoked).is_none() || seals || input.now >= until {
        return false;
    }
    decision.wake(input.now, until);
    true
}
