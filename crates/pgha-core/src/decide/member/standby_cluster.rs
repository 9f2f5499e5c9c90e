//! A standby cluster, for disaster recovery: one data member replicates from the source, and the
//! others from that member. Data that diverged from the source's history is rewound or re-cloned.

use std::time::Duration;

use super::clones::{is_clone_source, wait_after_unproven_clones};
use super::control::{begin_job, start_standby, stop, wait_for_job_backoff};
use super::data::refuse_data;
use super::declared_slots::drop_standby_cluster_slots;
use super::divergence::wait_for_operator;
use super::follow::facts::{is_end_inspected, never_gets_consistent};
use super::follow::upstream::{is_cycle, may_return_to};
use super::maintenance::{leave_stopped_while_paused, restart_if_requested, restart_replaced};
use super::revoked::{detach_and_read_end, restart_with_higher_settings};
use crate::decide::timers::ABSENCE_TIMEOUT;
use crate::decide::{
    Action, Data, DataCluster, Decision, Input, JobKind, ObservedSource, StopMode, Tree, Upstream,
};
use crate::lineage::Verdict;
use crate::operation::Maintenance;
use crate::report::{MemberReport, MemberState, Role};
use crate::{Level, MemberName, Reason, Source, SourceStatus};

/// If the receiver has not streamed for this long, the data is read again to find out why.
const DETACHED_TIMEOUT: Duration = Duration::from_secs(15);
/// Consecutive failed rewinds, or failed starts, before the data is re-cloned.
const FAILURES_MAX: u32 = 3;

/// How much WAL a relay is assumed to retain. It keeps no slots for the other members.
const RELAY_LAG_MAX: u64 = 64 << 20;

pub(super) fn follow(input: &Input<'_>, source: &Source, decision: &mut Decision) {
    decision.set_state(Role::None, MemberState::Stopped, Reason::StandbyCluster);
    if refuse_data(input, decision) || wait_for_operator(input, decision) {
        return;
    }
    match &input.local.data {
        Data::Unknown | Data::Unusable(_) => {}
        Data::Missing => clone_data(input, source, Reason::DataMissing, decision),
        Data::Unfinished => clone_data(input, source, Reason::Cloning, decision),
        Data::Cluster(data) if is_retired(input, data) => {
            clone_data(input, source, Reason::Diverged, decision);
        }
        Data::Cluster(_)
            if input.local.requests.wants(Maintenance::Reinit) && is_end_inspected(input) =>
        {
            clone_data(input, source, Reason::Cloning, decision);
        }
        Data::Cluster(_) if never_gets_consistent(input) => {
            clone_data(input, source, Reason::NotStreaming, decision);
        }
        Data::Cluster(_) => match &input.local.tree {
            Tree::Unknown => {}
            Tree::Primary { .. } => {
                decision.set_state(Role::None, MemberState::Fenced, Reason::Superseded);
            }
            Tree::Empty if leave_stopped_while_paused(input, decision) => {}
            Tree::Empty => reconcile_stopped(input, source, decision),
            Tree::Standby { .. } => reconcile_running(input, source, decision),
        },
    }
}

fn is_retired(input: &Input<'_>, data: &DataCluster) -> bool {
    let ours = input.state.system_identifier;
    ours.is_some_and(|ours| ours != data.system_identifier)
}

/// The source's last answer, if it is recent.
pub(in crate::decide) fn recent_source<'a>(input: &'a Input<'_>) -> Option<&'a ObservedSource> {
    let observed = input.local.stream.source.as_ref()?;
    (input.now < observed.at + ABSENCE_TIMEOUT).then_some(observed)
}

/// The source's status for this member's report. Reports are frequent, so they repeat its history
/// only until the cluster has adopted it.
pub(in crate::decide) fn source_report(input: &Input<'_>) -> Option<SourceStatus> {
    let SourceStatus { history, end } = &recent_source(input)?.status;
    let history = match input.state.level >= Level::V0_7 && input.state.has_history_of(history) {
        true => history.abridged(),
        false => history.clone(),
    };
    Some(SourceStatus { history, end: *end })
}

/// The source's recent answer, if the cluster has adopted its timeline history.
fn usable_source<'a>(input: &'a Input<'_>, source: &Source) -> Option<&'a ObservedSource> {
    let observed = recent_source(input)?;
    let is_named = source.addresses.contains(&observed.address);
    (is_named && input.state.has_history_of(&observed.status.history)).then_some(observed)
}

fn verdict(input: &Input<'_>) -> Option<Verdict> {
    let lineage = &input.state.lineage;
    Some(lineage.check(input.settled_position()?, lineage.head))
}

/// Whether the upstream keeps disconnecting the receiver, and there is no other one to try. A bad
/// link does that too, so the source's own files have the last word.
fn lacks_required_wal(input: &Input<'_>) -> bool {
    let local = input.local;
    let has_left_member = (local.stream.left_upstream.as_ref())
        .is_some_and(|(node, _)| input.state.members.contains_key(node));
    let oldest = recent_source(input).and_then(|it| it.oldest_wal);
    let is_on_source = oldest
        .zip(local.wal.settled.as_ref())
        .is_some_and(|(oldest, own)| oldest <= own.end);
    local.stream.receivers.are_rejected()
        && !has_left_relay(input)
        && (has_left_member || !is_on_source)
}

fn reconcile_stopped(input: &Input<'_>, source: &Source, decision: &mut Decision) {
    decision.set_state(Role::None, MemberState::Starting, Reason::Starting);
    let failures = &input.local.faults.start;
    if failures.count >= FAILURES_MAX && !failures.unrelated_to_data {
        return clone_data(input, source, Reason::StartFailed, decision);
    }
    if input.local.wal.rewound.is_some() {
        // Rewound data is consistent once it has the source's WAL up to the end of the rewind.
        match source_upstream(input, source) {
            Some(upstream) => decision.act(Action::StartAttached(upstream)),
            None => wait_for_source(input, source, decision),
        }
        return;
    }
    match verdict(input) {
        Some(Verdict::Diverged { .. }) => rewind(input, source, decision),
        Some(Verdict::Impostor { .. }) => clone_data(input, source, Reason::Diverged, decision),
        Some(Verdict::OnHistory)
            if lacks_required_wal(input) && usable_source(input, source).is_some() =>
        {
            clone_data(input, source, Reason::NotStreaming, decision);
        }
        Some(Verdict::OnHistory) | None => start_standby(input, None, decision),
    }
}

fn reconcile_running(input: &Input<'_>, source: &Source, decision: &mut Decision) {
    if restart_if_requested(input, decision) {
        return;
    }
    let upstream = upstream(input, source);
    let present = input.local.run.upstream.as_ref();
    if input.local.wal.rewound.is_some()
        && present.is_none()
        && source_upstream(input, source).is_some()
    {
        // It was started for an election, and needs the source's WAL to become consistent.
        stop(input, StopMode::Fast, decision);
        return decision.set_state(Role::None, MemberState::Stopping, Reason::NotStreaming);
    }
    // Rewound data cannot change its upstream before it is consistent.
    let must_stay = upstream.is_none() || input.local.wal.rewound.is_some();
    if present.is_some() && (must_stay || present == upstream.as_ref()) {
        return reconcile_attached(input, decision);
    }
    let Some(verdict) = verdict(input).filter(|_| present.is_none()) else {
        return detach_and_read_end(input, decision);
    };
    match verdict {
        Verdict::OnHistory if lacks_required_wal(input) => {
            clone_data(input, source, Reason::NotStreaming, decision);
        }
        Verdict::OnHistory => match upstream {
            Some(upstream) => {
                decision.set_state(Role::Replica, MemberState::Starting, None);
                decision.act(Action::Follow(upstream));
            }
            None => wait_for_source(input, source, decision),
        },
        Verdict::Diverged { .. } | Verdict::Impostor { .. } if upstream.is_some() => {
            stop(input, StopMode::Fast, decision);
            decision.set_state(Role::None, MemberState::Stopping, Reason::Diverged);
        }
        Verdict::Diverged { .. } | Verdict::Impostor { .. } => {
            wait_for_source(input, source, decision);
        }
    }
}

/// Serves reads until the source answers.
fn wait_for_source(input: &Input<'_>, source: &Source, decision: &mut Decision) {
    let role = match input.local.tree {
        Tree::Standby { .. } => Role::Replica,
        Tree::Unknown | Tree::Empty | Tree::Primary { .. } => Role::None,
    };
    // A failover there, or a planned switch of sites, is over within seconds.
    let since = input
        .local
        .stream
        .source
        .as_ref()
        .map_or(input.since.phase, |it| it.at);
    let is_overdue =
        input.now >= since + ABSENCE_TIMEOUT && input.local.stream.source_error.is_some();
    let reason = if is_overdue {
        Reason::SourceUnavailable
    } else {
        Reason::StandbyCluster
    };
    decision.set_state(role, MemberState::Fenced, reason);
    let why = input.local.stream.source_error.as_deref();
    let why = why.unwrap_or("no response yet");
    decision.why.detail = Some(format!("waiting for {}: {why}", source.name()));
}

fn reconcile_attached(input: &Input<'_>, decision: &mut Decision) {
    if restart_with_higher_settings(input, decision) {
        return;
    }
    let Some(since) = input.local.run.detached_since else {
        drop_standby_cluster_slots(input, decision);
        return decision.set_state(Role::Replica, MemberState::Streaming, None);
    };
    decision.set_state(Role::Replica, MemberState::Starting, Reason::NotStreaming);
    if restart_replaced(input, since, decision) {
        return;
    }
    let timeout = match input.local.stream.receivers.are_rejected() {
        true => Duration::ZERO,
        false => DETACHED_TIMEOUT,
    };
    let overdue = since + timeout;
    if input.now < overdue {
        return decision.wake(input.now, overdue);
    }
    begin_job(input, JobKind::DetachAndReadEnd, decision);
}

/// The member that an operator named while it streams, or else the relay, or else the source.
fn upstream(input: &Input<'_>, source: &Source) -> Option<Upstream> {
    let own = input.state.members.get(&input.me.name)?;
    let named = own.tags.replicate_from.as_ref();
    let through = named.filter(|name| {
        streaming_report(input, name).is_some() && !is_cycle(input.state, &input.me.name, name)
    });
    if let Some(name) = through.or_else(|| relay(input).filter(|_| named.is_none())) {
        return Some(Upstream {
            node: name.clone(),
            epoch: input.state.epoch,
            slot: String::new(),
            address: input.state.members.get(name)?.addresses.postgres.clone(),
        });
    }
    source_upstream(input, source).filter(|_| named.is_none() || !own.tags.no_fallback)
}

/// The first member by name that streams from the source. The others stream from it, so WAL crosses
/// between sites only once.
fn relay<'a>(input: &Input<'a>) -> Option<&'a MemberName> {
    let (state, local) = (input.state, input.local);
    let earlier = state
        .data_members()
        .filter(|(name, member)| **name < input.me.name && member.tags.replicate_from.is_none());
    earlier.map(|(name, _)| name).find(|name| {
        let Some(report) = streaming_report(input, name) else {
            return false;
        };
        let is_first = (report.upstream.as_ref()).is_some_and(|it| !state.members.contains_key(it));
        let is_present = local
            .run
            .upstream
            .as_ref()
            .is_some_and(|it| it.node == **name);
        let ends = local.run.probe.as_ref().zip(report.received);
        let is_close =
            ends.is_some_and(|(own, end)| own.received.0.abs_diff(end.0) <= RELAY_LAG_MAX);
        is_first && (is_present || is_close && may_return_to(input, name))
    })
}

/// Whether the last upstream was a member that no operator has named. The source may still have the
/// WAL that it lacked.
fn has_left_relay(input: &Input<'_>) -> bool {
    let (members, left) = (
        &input.state.members,
        input.local.stream.left_upstream.as_ref(),
    );
    let named = members
        .get(&input.me.name)
        .and_then(|own| own.tags.replicate_from.as_ref());
    named.is_none() && left.is_some_and(|(node, _)| members.contains_key(node))
}

fn source_upstream(input: &Input<'_>, source: &Source) -> Option<Upstream> {
    let observed = usable_source(input, source)?;
    Some(Upstream {
        node: source_name(observed),
        epoch: input.state.epoch,
        slot: observed.slot.clone().unwrap_or_default(),
        address: observed.address.clone(),
    })
}

/// Names the source by its address. This cannot collide, because no member name has a port.
fn source_name(observed: &ObservedSource) -> MemberName {
    MemberName(observed.address.clone())
}

/// The report of a member that is streaming the cluster's data.
fn streaming_report<'a>(input: &'a Input<'_>, name: &MemberName) -> Option<&'a MemberReport> {
    input.live_report(name).filter(|report| {
        report.state == MemberState::Streaming
            && report.system_identifier == input.state.system_identifier
    })
}

fn rewind(input: &Input<'_>, source: &Source, decision: &mut Decision) {
    let failed = input.local.faults.job.as_ref();
    let fails = failed.is_some_and(|failure| {
        matches!(failure.kind, JobKind::Rewind { .. }) && failure.count >= FAILURES_MAX
    });
    if fails {
        return clone_data(input, source, Reason::Diverged, decision);
    }
    let Some(observed) = usable_source(input, source) else {
        return wait_for_source(input, source, decision);
    };
    if observed.checkpointed != observed.status.history.timeline {
        // `pg_rewind` would take it to be on its earlier timeline still, and find nothing to do.
        return decision.set_state(
            Role::None,
            MemberState::Stopped,
            Reason::WaitingForCheckpoint,
        );
    }
    decision.set_state(Role::None, MemberState::Rewinding, Reason::Rewinding);
    let kind = JobKind::Rewind {
        from: source_name(observed),
        epoch: input.state.epoch,
    };
    begin_job(input, kind, decision);
}

/// Clones the data, one member at a time by name. The first clones from the source and the others
/// from a streaming member, so the data crosses between sites only once.
fn clone_data(input: &Input<'_>, source: &Source, why: Reason, decision: &mut Decision) {
    let observed = usable_source(input, source);
    let wants = |name: &MemberName| {
        input
            .live_report(name)
            .is_some_and(|report| report.wants_clone)
    };
    let waits = input
        .peers
        .keys()
        .any(|name| *name < input.me.name && wants(name));
    if waits || observed.is_none() {
        wait_for_source(input, source, decision);
        if waits {
            decision.why.reason = Some(Reason::WaitingToClone);
            decision.why.detail = None;
        }
        decision.why.wants_clone = true;
        return;
    }
    decision.why.wants_clone = true;
    if !matches!(input.local.tree, Tree::Empty) {
        stop(input, StopMode::Fast, decision);
        return decision.set_state(Role::None, MemberState::Stopping, why);
    }
    let end = observed.map(|it| it.status.end);
    let is_source = |name: &&MemberName| {
        streaming_report(input, name).is_some_and(|it| is_clone_source(input, it, end))
    };
    let from = input
        .peers
        .keys()
        .find(is_source)
        .cloned()
        .or_else(|| observed.map(source_name));
    let Some(from) = from else {
        return wait_for_source(input, source, decision);
    };
    decision.set_state(Role::None, MemberState::Cloning, Reason::Cloning);
    let kind = JobKind::Clone {
        from,
        epoch: input.state.epoch,
    };
    if !wait_for_job_backoff(input, &kind, decision) && !wait_after_unproven_clones(input, decision)
    {
        begin_job(input, kind, decision);
    }
}
