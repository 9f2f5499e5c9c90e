//! Attaches a running standby to its upstream, or stops it if its data cannot follow.

use std::time::Duration;

use super::facts::{is_loss_journaled, never_gets_consistent};
use super::origin::{Origin, wait};
use super::primary::configured_upstream;
use super::replace::clone;
use crate::Reason;
use crate::decide::member::control::{begin_job, stop_for};
use crate::decide::member::declared_slots::drop_standby_cluster_slots;
use crate::decide::member::maintenance::restart_if_requested;
use crate::decide::member::restart::Restart;
use crate::decide::member::revoked::{detach_and_read_end, drop_slots_if_diverged};
use crate::decide::member::{declared_slots, repair, slots, synchronous, verified_stream};
use crate::decide::{Action, Decision, Input, JobKind, StopMode, Upstream};
use crate::lineage::Verdict;
use crate::report::{MemberState, Role};

/// If the receiver has not streamed for this long, the data is read again to find out why.
const DETACHED_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) fn reconcile(input: &Input<'_>, origin: Origin<'_>, decision: &mut Decision) {
    let (local, present) = (input.local, &input.local.run.upstream);
    if restart_if_requested(input, decision) || Restart::FailingLogins.run(input, decision) {
        return;
    }
    if let Some(epoch) = local.wal.rewound {
        if origin.has_replaced(epoch) && origin.is_open() {
            return stop_for(input, StopMode::Immediate, Reason::Diverged, decision);
        }
        if matches!(origin, Origin::Source(_)) && present.is_none() && origin.is_available(input) {
            // It was started for an election, and needs the source's WAL to become consistent.
            return stop_for(input, StopMode::Fast, Reason::NotStreaming, decision);
        }
    }
    let upstream = origin.upstream(input);
    if present.is_some() && *present == upstream {
        return reconcile_attached(input, origin, decision);
    }
    let Some(verdict) = origin.verdict(input).filter(|_| present.is_none()) else {
        return detach_and_read_end(input, decision);
    };
    if let Origin::Primary(_) = origin {
        drop_slots_if_diverged(input, decision);
    }
    match verdict {
        Verdict::OnHistory if !origin.is_certain(input) || !origin.is_open() => {
            origin.wait(input, decision);
        }
        Verdict::OnHistory if origin.lacks_required_wal(input) => {
            clone(input, origin, Reason::NotStreaming, decision);
        }
        Verdict::OnHistory => attach(input, origin, upstream, decision),
        _ if !origin.is_certain(input) => wait(input, Reason::Diverged, decision),
        Verdict::Diverged { .. } if origin.rewind_source(input).is_none() => {
            origin.wait_to_rewind(input, decision);
        }
        _ if !origin.is_open() || !is_loss_journaled(input) => {
            wait(input, Reason::Diverged, decision);
        }
        Verdict::Diverged { .. } => stop_for(input, StopMode::Fast, Reason::Diverged, decision),
        Verdict::Impostor { .. } => clone(input, origin, Reason::Diverged, decision),
    }
}

fn attach(
    input: &Input<'_>,
    origin: Origin<'_>,
    upstream: Option<Upstream>,
    decision: &mut Decision,
) {
    match (upstream, origin) {
        (Some(upstream), _) => {
            decision.set_state(Role::Replica, MemberState::Starting, None);
            let verified = input
                .state
                .primary()
                .filter(|record| record.node == upstream.node);
            decision.act(Action::Follow(upstream));
            if let Some(record) = verified {
                verified_stream::expect(input, record.timeline, decision);
            }
        }
        (None, Origin::Primary(record)) => {
            wait(input, Reason::NotStreaming, decision);
            let text = |name| format!("cannot stream from {name}, and no_fallback is set");
            decision.why.detail = configured_upstream(input, record).map(text);
        }
        (None, Origin::Source(_)) => origin.wait(input, decision),
    }
}

fn reconcile_attached(input: &Input<'_>, origin: Origin<'_>, decision: &mut Decision) {
    let run = &input.local.run;
    if let (Origin::Primary(record), Some(probe)) = (origin, &run.probe)
        && probe.timeline > record.timeline
    {
        // The upstream replica was promoted manually.
        return detach_and_read_end(input, decision);
    }
    if Restart::WHILE_ATTACHED
        .into_iter()
        .any(|cause| cause.run(input, decision))
    {
        return;
    }
    let Some(since) = run.detached_since else {
        return reconcile_streaming(input, origin, decision);
    };
    let is_certain = origin.is_certain(input);
    decision.set_state(Role::Replica, MemberState::Starting, Reason::NotStreaming);
    if !is_certain && run.probe.is_some() {
        // Without a quorum no member can become primary, and this replica goes on serving reads.
        origin.wait(input, decision);
    }
    // If the upstream no longer has the WAL that is needed, there is nothing to wait for.
    let overdue = match origin.rejects_receiver(input) {
        true => since,
        false => since + DETACHED_TIMEOUT,
    };
    if input.now < overdue || !is_certain {
        decision.wake(input.now, overdue);
    } else if never_gets_consistent(input) {
        stop_for(input, StopMode::Immediate, Reason::NotStreaming, decision);
    } else if !Restart::StuckReceiver.run(input, decision) {
        // Read the data once more. What it holds decides the next step: follow, rewind or clone.
        begin_job(input, JobKind::DetachAndReadEnd, decision);
    }
}

fn reconcile_streaming(input: &Input<'_>, origin: Origin<'_>, decision: &mut Decision) {
    let Origin::Primary(record) = origin else {
        decision.set_state(Role::Replica, MemberState::Streaming, None);
        return drop_standby_cluster_slots(input, decision);
    };
    let problem = input.local.host.integrity.reason();
    decision.set_state(Role::Replica, MemberState::Streaming, problem);
    slots::reconcile_replica(input, record, decision);
    synchronous::configure(input, decision);
    if let Some((primary, probe)) = input.primary_report().zip(input.local.run.probe.as_ref()) {
        declared_slots::reconcile_replica(input, primary, probe, decision);
        repair::reclone(input, primary, decision);
        Restart::SlotCopies.run(input, decision);
    }
}
