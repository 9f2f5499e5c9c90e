//! Attaches a running standby to its upstream, or stops it if its data cannot follow.

use std::time::Duration;

use super::facts::{
    check_lineage, configured_upstream, is_loss_journaled, is_receiver_rejected,
    is_stuck_on_dead_timeline, lacks_required_wal, never_gets_consistent, primary_report,
};
use super::replace::{await_rewind, clone, may_rewind};
use super::upstream::upstream;
use crate::Reason;
use crate::decide::member::control::{begin_job, stop};
use crate::decide::member::maintenance::{restart_if_requested, restart_replaced};
use crate::decide::member::revoked::{
    detach_and_read_end, drop_slots_if_diverged, restart_to_detach, restart_with_higher_settings,
};
use crate::decide::member::{
    declared_slots, health, repair, slot_copies, slots, synchronous, verified_stream,
};
use crate::decide::{Action, Decision, Input, JobKind, StopMode};
use crate::lineage::Verdict;
use crate::report::{MemberState, Role};
use crate::state::PrimaryRecord;

/// If the receiver has not streamed for this long, the data is read again to find out why.
const DETACHED_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) fn reconcile(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    if restart_if_requested(input, decision) || health::restart_replica(input, record, decision) {
        return;
    }
    if input
        .local
        .wal
        .rewound
        .is_some_and(|epoch| epoch != record.epoch)
        && record.opened
    {
        stop(input, StopMode::Immediate, decision);
        return decision.set_state(Role::None, MemberState::Stopping, Reason::Diverged);
    }
    let upstream = upstream(input, record);
    if input.local.run.upstream.is_some() && input.local.run.upstream == upstream {
        return reconcile_attached(input, record, decision);
    }
    let Some(position) = input
        .settled_position()
        .filter(|_| input.local.run.upstream.is_none())
    else {
        return detach_and_read_end(input, decision);
    };
    drop_slots_if_diverged(input, decision);
    let verdict = check_lineage(input, record, position);
    if !input.raft.quorum {
        // A replica that is fenced for lack of a quorum still serves reads. A diverged one does
        // not.
        let reason = match verdict {
            Verdict::OnHistory => Reason::NoQuorum,
            Verdict::Diverged { .. } | Verdict::Impostor { .. } => Reason::Diverged,
        };
        return decision.set_state(Role::Replica, MemberState::Fenced, reason);
    }
    match verdict {
        Verdict::OnHistory if lacks_required_wal(input, record) => {
            clone(input, record, Reason::NotStreaming, decision);
        }
        Verdict::OnHistory if record.opened => {
            decision.set_state(Role::Replica, MemberState::Starting, None);
            if let Some(upstream) = upstream {
                let is_primary = upstream.node == record.node;
                decision.act(Action::Follow(upstream));
                if is_primary {
                    verified_stream::expect(input, record.timeline, decision);
                }
                return;
            }
            decision.set_state(Role::Replica, MemberState::Fenced, Reason::NotStreaming);
            let text = |name| format!("cannot stream from {name}, and no_fallback is set");
            decision.why.detail = configured_upstream(input, record).map(text);
        }
        Verdict::OnHistory => {
            decision.set_state(
                Role::Replica,
                MemberState::Fenced,
                Reason::WaitingForPrimary,
            );
        }
        Verdict::Diverged { .. } if !may_rewind(input, record) => {
            await_rewind(
                input,
                record,
                (Role::Replica, MemberState::Fenced),
                decision,
            );
        }
        Verdict::Diverged { .. } | Verdict::Impostor { .. } if !is_loss_journaled(input) => {
            decision.set_state(Role::Replica, MemberState::Fenced, Reason::Diverged);
        }
        Verdict::Diverged { .. } | Verdict::Impostor { .. } if record.opened => {
            stop(input, StopMode::Fast, decision);
            decision.set_state(Role::None, MemberState::Stopping, Reason::Diverged);
        }
        Verdict::Diverged { .. } | Verdict::Impostor { .. } => {
            decision.set_state(Role::Replica, MemberState::Fenced, Reason::Diverged);
        }
    }
}

fn reconcile_attached(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    if restart_with_higher_settings(input, decision) {
        return;
    }
    let probed = input.local.run.probe.as_ref().map(|probe| probe.timeline);
    if probed.is_some_and(|timeline| timeline > record.timeline) {
        // The upstream replica was promoted manually.
        return detach_and_read_end(input, decision);
    }
    if is_stuck_on_dead_timeline(input, record) {
        stop(input, StopMode::Fast, decision);
        decision.why.detail = Some("restarting to leave an abandoned timeline".to_owned());
        return decision.set_state(Role::None, MemberState::Stopping, Reason::NotStreaming);
    }
    if restart_to_skip_record(input, record, decision) {
        return;
    }
    let Some(since) = input.local.run.detached_since else {
        slots::reconcile_replica(input, record, decision);
        synchronous::configure(input, decision);
        let primary = primary_report(input, record);
        if let Some((primary, probe)) = primary.zip(input.local.run.probe.as_ref()) {
            declared_slots::reconcile_replica(input, primary, probe, decision);
            repair::reclone(input, primary, decision);
            if slot_copies::restart_to_install(input, primary, decision) {
                return;
            }
        }
        let problem = input.local.host.integrity.reason();
        return decision.set_state(Role::Replica, MemberState::Streaming, problem);
    };
    decision.set_state(Role::Replica, MemberState::Starting, Reason::NotStreaming);
    if !input.raft.quorum && input.local.run.probe.is_some() {
        // Without a quorum no member can become primary, and this replica goes on serving reads.
        decision.set_state(Role::Replica, MemberState::Fenced, Reason::NoQuorum);
    }
    // If the primary is gone, a restart would only delay the election.
    if primary_report(input, record).is_some() && restart_replaced(input, since, decision) {
        return;
    }
    // If the primary no longer has the WAL that is needed, there is nothing to wait for.
    let timeout = if is_receiver_rejected(input, record) {
        Duration::ZERO
    } else {
        DETACHED_TIMEOUT
    };
    let overdue = since + timeout;
    if input.now < overdue || !input.raft.quorum {
        return decision.wake(input.now, overdue);
    }
    if never_gets_consistent(input) {
        stop(input, StopMode::Immediate, decision);
        return decision.set_state(Role::None, MemberState::Stopping, Reason::NotStreaming);
    }
    if restart_to_detach(input, decision) {
        return;
    }
    // Read the data once more. What it holds decides the next step: follow, rewind or clone.
    begin_job(input, JobKind::DetachAndReadEnd, decision);
}

/// Restarts a standby whose replay waits at an abandoned record (P22). Returns whether it does.
fn restart_to_skip_record(
    input: &Input<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> bool {
    let Some(due) = input.local.faults.abandoned_record.restart_due() else {
        return false;
    };
    decision.wake(input.now, due);
    // If the primary is gone, a restart would only delay the election.
    if input.now < due || input.state.paused || primary_report(input, record).is_none() {
        return false;
    }
    stop(input, StopMode::Fast, decision);
    decision.why.detail = Some("restarting to skip an incomplete WAL record".to_owned());
    decision.set_state(Role::None, MemberState::Stopping, Reason::NotStreaming);
    true
}
