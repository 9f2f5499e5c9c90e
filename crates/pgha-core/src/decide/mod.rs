//! The reconciliation and failover logic: one pure function, shared by the daemon, the simulator
//! and the tests.
//!
//! Fencing comes first and from local facts alone, so it works without a quorum. Then every member
//! reconciles its PostgreSQL with the replicated state, and the Raft leader plans what to propose.

mod action;
mod clean_stop;
mod clones;
mod commits;
mod declared_slots;
mod delay;
mod divergence;
mod downtime;
mod drain;
mod elect;
mod fencing;
mod follow;
mod handover;
mod health;
mod input;
mod latency;
mod lease_ceiling;
mod links;
mod local;
mod maintenance;
mod offer;
mod phase_tracker;
mod plan;
mod preparation;
mod primary;
mod raft_view;
mod read;
mod repair;
mod replay_conflict;
mod report;
mod reports;
mod restore;
mod revoked;
mod shadows;
mod slot_copies;
mod slots;
mod standby_cluster;
mod synchronous;
#[cfg(test)]
mod tests;
mod verified_stream;
mod wal_position;

use std::time::Duration;

pub use action::{Action, Decision, Rationale};
pub use commits::commits_finding;
pub use declared_slots::slot_finding;
pub use divergence::may_rewind_unsaved;
pub use downtime::last_writable;
pub use drain::{DRAIN_TIMEOUT, IDLE_MIN};
pub use handover::pools_paused_for;
pub use input::{AppliedTimes, ExternalValues, Input, Me, ReceivedReport};
pub use latency::latency;
pub use links::{LINK_TEST_TIMEOUT, link_test_interval};
pub use local::{
    AbandonedRecord, Data, DataCluster, DeclaredSlots, Epochs, Failures, Faults, Host, Job,
    JobDone, JobFailure, JobKind, LastRun, Leading, LeaseView, Local, LocalGrant, ObservedSource,
    Planned, Preparation, Probe, Receivers, Releasable, Requests, Run, Sender, ShadowData,
    SlotComparison, SlotCopies, SlotError, StopMode, Stream, Synchronized, Tree, Unreplayed,
    Upstream, UserSlot, Wal,
};
pub use phase_tracker::PhaseTracker;
pub use plan::unsettled_replication;
pub use raft_view::{RaftFacts, RaftView};
pub use read::{Readers, ReplayProgress, STALE_READ_TIMEOUT, read_status, replay_progress};
pub use report::{CATCH_UP_TIMEOUT, report};
pub use wal_position::wal_position;

pub use crate::member::{is_member_slot, slot_name};
use crate::report::{MemberState, Role};
use crate::state::PrimaryRecord;
use crate::{MemberKind, Mono, Phase, Reason, TimelineId};

/// The longest time between two decisions if no event occurs.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A fast stop that makes no progress for this long becomes an immediate one. Slow disks get more
/// time.
const FAST_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// An immediate stop that takes longer becomes a kill.
const IMMEDIATE_STOP_TIMEOUT: Duration = Duration::from_millis(500);
/// An election that has found no primary after this time lacks a member or its data.
const STUCK_ELECTION: Duration = Duration::from_secs(5);
/// The longest delay between two retries.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Decides what this member does now, and why.
pub fn decide(input: &Input<'_>) -> Decision {
    let mut decision = Decision::idle(input.now + POLL_INTERVAL);
    if input.state.epoch > input.local.epochs.adopted {
        decision.act(Action::Adopt(input.state.epoch));
    }
    if input.me.kind == MemberKind::Witness {
        decision.set_state(Role::Witness, MemberState::Running, None);
    } else if !fencing::fence(input, &mut decision) {
        reconcile(input, &mut decision);
        replay_conflict::resolve(input, &mut decision);
        delay::describe(input, &mut decision);
        let is_standby = matches!(input.local.tree, Tree::Standby { .. });
        if input.local.run.hung && is_standby && decision.why.role == Role::Replica {
            // The last probe result is stale.
            decision.set_state(Role::None, MemberState::Failed, Reason::Hung);
        }
    }
    maintenance::take_requests(input, &mut decision);
    health::describe(input, &mut decision);
    if let Some(at) = input.reports_silence_at() {
        decision.wake(input.now, at);
    }
    links::watch(input, &mut decision);
    downtime::watch(input, &mut decision);
    plan::plan(input, &mut decision);
    decision
}

fn reconcile(input: &Input<'_>, decision: &mut Decision) {
    if input.local.planned.shutting_down && stop_for_shutdown(input, decision) {
        return;
    }
    if wait_for_data_replacement(input, decision)
        || health::wait_for_disk(input, decision)
        || shadows::swap_data_directories(input, decision)
        || maintenance::keep_stopped(input, decision)
        || restore::reconcile(input, decision)
        || clean_stop::wait_for_election(input, decision)
    {
        return;
    }
    match &input.state.phase {
        Phase::Empty => decision.set_state(Role::None, MemberState::Starting, Reason::Forming),
        Phase::Bootstrap { node, adopted } => {
            primary::bootstrap(input, node, adopted.as_ref(), decision);
        }
        Phase::Revoked(revoked) => match &input.state.source {
            Some(source) => standby_cluster::follow(input, source, decision),
            None => revoked::reconcile(input, revoked, decision),
        },
        Phase::Primary(record) if is_mine(input, record) => {
            primary::reconcile(input, record, decision);
        }
        Phase::Primary(record) if record.node == input.me.name => {
            revoked::prepare_for_revoke(input, decision);
        }
        Phase::Primary(record) => follow::follow(input, record, decision),
    }
}

/// Returns true while a job replaces the data. No other decision about the data is allowed then, in
/// any phase (P4, P8).
fn wait_for_data_replacement(input: &Input<'_>, decision: &mut Decision) -> bool {
    let Some(job) = input.local.data_replacement_job() else {
        return false;
    };
    let member = input.state.members.get(&input.me.name);
    // An operator who stops a member may work on its files next.
    let is_stopped =
        member.is_some_and(|it| it.tags.stopped) && matches!(job.kind, JobKind::Clone { .. });
    if (is_stopped || is_abandoned(input, job)) && !job.cancelled {
        decision.act(Action::CancelJob);
    }
    let (state, reason) = match &job.kind {
        JobKind::Rewind { .. } => (MemberState::Rewinding, Reason::Rewinding),
        JobKind::Clone { .. } => (MemberState::Cloning, Reason::Cloning),
        JobKind::InstallRestore | JobKind::RevertRestore => {
            (MemberState::Starting, Reason::Restoring)
        }
        JobKind::Exchange => (MemberState::Starting, Reason::VersionChanges),
        JobKind::Initialize
        | JobKind::DetachAndReadEnd
        | JobKind::CountCommits
        | JobKind::Promote { .. }
        | JobKind::Checkpoint { .. } => (MemberState::Starting, Reason::Initializing),
    };
    decision.set_state(Role::None, state, reason);
    decision.why.wants_clone = reason == Reason::Cloning && !job.from_repository;
    decision.why.detail = if job.cancelled {
        Some("cancelled: waiting for the job to stop before starting PostgreSQL".to_owned())
    } else {
        job.progress.clone()
    };
    true
}

/// A base backup or rewind ends with its epoch. A clone from the repository outlasts it, unless an
/// election is stuck and may need the old data.
fn is_abandoned(input: &Input<'_>, job: &Job) -> bool {
    match (input.state.primary(), &job.kind) {
        (primary, _) if job.from_repository => {
            primary.is_none() && input.now >= input.since.phase + STUCK_ELECTION
        }
        (Some(record), JobKind::Clone { epoch, .. } | JobKind::Rewind { epoch, .. }) => {
            *epoch != record.epoch
        }
        _ => false,
    }
}

/// Whether `record` names this process. If it names an earlier process of this member, that epoch
/// has no primary any more.
fn is_mine(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    record.node == input.me.name && record.nonce == input.me.nonce
}

/// Refuses data of another cluster, in every phase, because even a start as a standby would write
/// to it. Returns true if the data is refused.
fn refuse_data(input: &Input<'_>, decision: &mut Decision) -> bool {
    let reason = match &input.local.data {
        Data::Unusable(reason) => *reason,
        Data::Cluster(cluster) if is_foreign(input, cluster) => {
            let mine = input.state.system_identifier.unwrap_or_default();
            decision.why.detail = Some(format!(
                "its system identifier is {}, but the cluster's is {mine}",
                cluster.system_identifier
            ));
            Reason::DataForeign
        }
        Data::Unknown | Data::Missing | Data::Unfinished | Data::Cluster(_) => return false,
    };
    match input.local.tree {
        Tree::Standby { .. } => stop(input, StopMode::Fast, decision),
        Tree::Primary { .. } | Tree::Unknown | Tree::Empty => {}
    }
    decision.set_state(Role::None, MemberState::Failed, reason);
    true
}

/// Whether the data belongs to another cluster. Data that this member created during formation and
/// that never served does not, so a clone may replace it. Nor does the data that the cluster had
/// before it became a standby cluster.
fn is_foreign(input: &Input<'_>, cluster: &DataCluster) -> bool {
    let mine = input.state.system_identifier;
    let found = cluster.system_identifier;
    !cluster.never_served
        && mine.is_some_and(|mine| mine != found)
        && !input.state.given_up.contains(&found)
}

/// Stops a replica while its member shuts down. A primary hands over first.
fn stop_for_shutdown(input: &Input<'_>, decision: &mut Decision) -> bool {
    match input.local.tree {
        Tree::Primary { .. } => return false,
        Tree::Standby { .. } => {
            if input.local.job.is_some() {
                decision.act(Action::CancelJob);
            }
            if !drain::wait_for_other_shutdowns(input, decision) {
                drain::stop_when_drained(input, decision);
            }
            decision.set_state(Role::None, MemberState::Stopping, Reason::ShuttingDown);
        }
        Tree::Unknown | Tree::Empty => {
            // A clone can be cancelled, because it is repeated or resumed. A cancelled rewind would
            // leave no data to start from.
            let cloning = |job: &&Job| matches!(job.kind, JobKind::Clone { .. }) && !job.cancelled;
            if input.local.data_replacement_job().filter(cloning).is_some() {
                decision.act(Action::CancelJob);
            }
            decision.set_state(Role::None, MemberState::Stopped, Reason::ShuttingDown);
        }
    }
    true
}

/// Requests a stop, escalating the mode if the previous request has timed out.
fn stop(input: &Input<'_>, mode: StopMode, decision: &mut Decision) {
    let mut mode = mode;
    if let Some((requested, at)) = input.local.run.stopping {
        let (local, health) = (input.local, &input.local.health);
        let (harder, deadline) = match requested {
            StopMode::Fast => {
                let since = health.wait_start(at.max(local.planned.shutdown_progress_at));
                (
                    StopMode::Immediate,
                    since + health.with_flushes(FAST_STOP_TIMEOUT) + local.host.latency,
                )
            }
            StopMode::Immediate | StopMode::Kill => (StopMode::Kill, at + IMMEDIATE_STOP_TIMEOUT),
        };
        mode = mode.max(if input.now >= deadline {
            harder
        } else {
            requested
        });
        decision.wake(input.now, deadline);
    }
    decision.act(Action::Stop(mode));
}

/// Begins a job, unless one is running or the same one failed recently. A `DetachAndReadEnd` must
/// not wait, and cancels any other job.
fn begin_job(input: &Input<'_>, kind: JobKind, decision: &mut Decision) {
    if let Some(job) = &input.local.job {
        if job.kind != kind && kind == JobKind::DetachAndReadEnd {
            decision.act(Action::CancelJob);
        }
        return;
    }
    if !wait_for_job_backoff(input, &kind, decision) {
        decision.act(Action::Begin(kind));
    }
}

/// Returns true, and schedules the retry, if the job is backing off after a failure.
fn wait_for_job_backoff(input: &Input<'_>, kind: &JobKind, decision: &mut Decision) -> bool {
    // A clone after a failed rewind, or the reverse, begins at once. After three consecutive
    // failures both back off.
    let shares_backoff = |failure: &JobFailure| {
        failure.count > 2 && failure.kind.replaces_data() && kind.replaces_data()
    };
    let failed = input.local.faults.job.as_ref();
    let Some(failure) = failed.filter(|failure| failure.kind == *kind || shares_backoff(failure))
    else {
        return false;
    };
    let until = failure.at + backoff(failure.count);
    if input.now >= until {
        return false;
    }
    decision.wake(input.now, until);
    decision.why.reason = Some(Reason::JobFailed);
    decision.why.detail = Some(failure.detail.clone());
    true
}

/// Starts PostgreSQL as a standby without an upstream, unless that failed recently.
fn start_standby(input: &Input<'_>, pinned: Option<TimelineId>, decision: &mut Decision) {
    let is_superseded = |data: &DataCluster| {
        let mine = input.state.system_identifier;
        mine.is_some_and(|mine| mine != data.system_identifier)
    };
    if matches!(&input.local.data, Data::Cluster(data) if is_superseded(data)) {
        // The cluster began with another member's data. The local data must be replaced by a clone
        // before it is served.
        return decision.set_state(Role::None, MemberState::Stopped, Reason::WaitingForPrimary);
    }
    if let Some(until) = start_backoff_until(input) {
        decision.wake(input.now, until);
        decision.why.reason = Some(Reason::StartFailed);
        decision.why.detail = Some(input.local.faults.start.detail.clone());
        return;
    }
    decision.act(Action::StartStandby { pinned });
}

/// When the backoff after failed starts of PostgreSQL expires, if it is still running.
fn start_backoff_until(input: &Input<'_>) -> Option<Mono> {
    let failures = &input.local.faults.start;
    let until = failures.at + backoff(failures.count);
    (failures.count > 0 && input.now < until).then_some(until)
}

fn backoff(failures: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(6);
    (Duration::from_millis(500) * (1 << doublings)).min(BACKOFF_MAX)
}
