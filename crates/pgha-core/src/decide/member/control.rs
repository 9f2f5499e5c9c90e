//! Starts and stops PostgreSQL, and begins jobs, with the delays after failures.

use std::time::Duration;

use crate::decide::timers::{BACKOFF_MAX, backoff};
use crate::decide::{Action, Data, DataCluster, Decision, Input, JobFailure, JobKind, StopMode};
use crate::report::{MemberState, Role};
use crate::{Mono, Reason, TimelineId};

/// A fast stop that makes no progress for this long becomes an immediate one. Slow disks get more
/// time.
const FAST_STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// An immediate stop that takes longer becomes a kill.
const IMMEDIATE_STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// Requests a stop, escalating the mode if the previous request has timed out.
pub(super) fn stop(input: &Input<'_>, mode: StopMode, decision: &mut Decision) {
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

/// Stops a standby, and reports why.
pub(super) fn stop_for(input: &Input<'_>, mode: StopMode, why: Reason, decision: &mut Decision) {
    stop(input, mode, decision);
    decision.set_state(Role::None, MemberState::Stopping, why);
}

/// Begins a job, unless one is running or the same one failed recently. A `DetachAndReadEnd` must
/// not wait, and cancels any other job.
pub(super) fn begin_job(input: &Input<'_>, kind: JobKind, decision: &mut Decision) {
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
pub(super) fn wait_for_job_backoff(
    input: &Input<'_>,
    kind: &JobKind,
    decision: &mut Decision,
) -> bool {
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
    let until = failure.at + backoff(failure.count, BACKOFF_MAX);
    if input.now >= until {
        return false;
    }
    decision.wake(input.now, until);
    decision.why.reason = Some(Reason::JobFailed);
    decision.why.detail = Some(failure.detail.clone());
    true
}

/// Starts PostgreSQL as a standby without an upstream, unless that failed recently.
pub(super) fn start_standby(
    input: &Input<'_>,
    pinned: Option<TimelineId>,
    decision: &mut Decision,
) {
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
pub(super) fn start_backoff_until(input: &Input<'_>) -> Option<Mono> {
    let failures = &input.local.faults.start;
    let until = failures.at + backoff(failures.count, BACKOFF_MAX);
    (failures.count > 0 && input.now < until).then_some(until)
}
