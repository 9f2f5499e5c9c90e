//! Attaches a running standby to its upstream, or stops it if its data cannot follow.

use std::time::Duration;

use super::facts::{
    awaits_dead_timeline, is_cut_off, is_turned_away, journaled, judge, may_rewind, named,
    never_gets_consistent, primary_report,
};
use super::replace::clone;
use super::upstream::upstream;
use crate::Reason;
use crate::decide::local::{JobKind, StopMode};
use crate::decide::maintenance::{restart_replaced, restarts};
use crate::decide::revoked::{
    leave_unfollowed, lets_go_by_a_start, settle, starts_with_higher_settings,
};
use crate::decide::{
    Action, Decision, Input, begin, declared_slots, health, repair, slot_copies, slots, stop,
    synchronous,
};
use crate::lineage::Verdict;
use crate::report::{MemberState, Role};
use crate::state::PrimaryRecord;

/// If the receiver has not streamed for this long, the data is read again to find out why.
const DETACHED_MAX: Duration = Duration::from_secs(15);

pub(super) fn running(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    if restarts(input, decision) || health::restarts_replica(input, record, decision) {
        return;
    }
    if input
        .local
        .rewound
        .is_some_and(|epoch| epoch != record.epoch)
        && record.opened
    {
        stop(input, StopMode::Immediate, decision);
        return decision.is(Role::None, MemberState::Stopping, Reason::Diverged);
    }
    let upstream = upstream(input, record);
    if input.local.upstream.is_some() && input.local.upstream == upstream {
        return attached(input, record, decision);
    }
    let Some(position) = input.settled().filter(|_| input.local.upstream.is_none()) else {
        return settle(input, decision);
    };
    leave_unfollowed(input, decision);
    let verdict = judge(input, record, position);
    if !input.raft.quorum {
        // A replica that is fenced for lack of a quorum still serves reads. A diverged one does
        // not.
        let reason = match verdict {
            Verdict::OnLine => Reason::NoQuorum,
            Verdict::Diverged { .. } | Verdict::Impostor { .. } => Reason::Diverged,
        };
        return decision.is(Role::Replica, MemberState::Fenced, reason);
    }
    match verdict {
        Verdict::OnLine if is_cut_off(input, record) => {
            clone(input, record, Reason::NotStreaming, decision);
        }
        Verdict::OnLine if record.opened => {
            decision.is(Role::Replica, MemberState::Starting, None);
            if let Some(upstream) = upstream {
                return decision.act(Action::Follow(upstream));
            }
            decision.is(Role::Replica, MemberState::Fenced, Reason::NotStreaming);
            let text = |name| format!("{name} cannot be streamed from now, and no_fallback is set");
            decision.why.detail = named(input, record).map(text);
        }
        Verdict::OnLine => {
            decision.is(
                Role::Replica,
                MemberState::Fenced,
                Reason::WaitingForPrimary,
            );
        }
        Verdict::Diverged { .. } if !may_rewind(input, record) => {
            decision.is(
                Role::Replica,
                MemberState::Fenced,
                Reason::WaitingForCheckpoint,
            );
        }
        Verdict::Diverged { .. } | Verdict::Impostor { .. } if !journaled(input) => {
            decision.is(Role::Replica, MemberState::Fenced, Reason::Diverged);
        }
        Verdict::Diverged { .. } | Verdict::Impostor { .. } if record.opened => {
            stop(input, StopMode::Fast, decision);
            decision.is(Role::None, MemberState::Stopping, Reason::Diverged);
        }
        Verdict::Diverged { .. } | Verdict::Impostor { .. } => {
            decision.is(Role::Replica, MemberState::Fenced, Reason::Diverged);
        }
    }
}

fn attached(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    if starts_with_higher_settings(input, decision) {
        return;
    }
    let probed = input.local.probe.as_ref().map(|probe| probe.timeline);
    if probed.is_some_and(|timeline| timeline > record.timeline) {
        // The upstream replica was promoted manually.
        return settle(input, decision);
    }
    if awaits_dead_timeline(input, record) {
        stop(input, StopMode::Fast, decision);
        decision.why.detail = Some("it restarts to leave a timeline that was abandoned".to_owned());
        return decision.is(Role::None, MemberState::Stopping, Reason::NotStreaming);
    }
    let Some(since) = input.local.detached_since else {
        slots::on_replica(input, record, decision);
        synchronous::tell(input, decision);
        let primary = primary_report(input, record);
        if let Some((primary, probe)) = primary.zip(input.local.probe.as_ref()) {
            declared_slots::on_replica(input, primary, probe, decision);
            repair::copy_anew(input, primary, decision);
            if slot_copies::restarts(input, primary, decision) {
                return;
            }
        }
        let flaw = input.local.flaws.reason();
        return decision.is(Role::Replica, MemberState::Streaming, flaw);
    };
    decision.is(Role::Replica, MemberState::Starting, Reason::NotStreaming);
    if !input.raft.quorum && input.local.probe.is_some() {
        // Without a quorum no member can become primary, and this replica goes on serving reads.
        decision.is(Role::Replica, MemberState::Fenced, Reason::NoQuorum);
    }
    // If the primary is gone, a restart would only delay the election.
    if primary_report(input, record).is_some() && restart_replaced(input, since, decision) {
        return;
    }
    // If the primary no longer has the WAL that is needed, there is nothing to wait for.
    let patience = if is_turned_away(input, record) {
        Duration::ZERO
    } else {
        DETACHED_MAX
    };
    let overdue = since + patience;
    if input.now < overdue || !input.raft.quorum {
        return decision.wake(input.now, overdue);
    }
    if never_gets_consistent(input) {
        stop(input, StopMode::Immediate, decision);
        return decision.is(Role::None, MemberState::Stopping, Reason::NotStreaming);
    }
    if lets_go_by_a_start(input, decision) {
        return;
    }
    // Read the data once more. What it holds decides the next step: follow, rewind or clone.
    begin(input, JobKind::DetachAndReadEnd, decision);
}
