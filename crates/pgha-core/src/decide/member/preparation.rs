//! The slow parts of a handover, which are done while clients still write (decision 0057).

use std::time::Duration;

use super::control::begin_job;
use crate::decide::{Action, Decision, Input, JobKind};
use crate::report::MemberReport;
use crate::state::Handover;

/// Replaying this much WAL, or writing the buffers that it has dirtied, takes only milliseconds.
const NEGLIGIBLE_WAL_BYTES: u64 = 1 << 20;
/// Each checkpoint is shorter than the one before, but on a busy server none is the last.
const CHECKPOINTS_MAX: u32 = 4;
/// How long to wait for a replay backlog that `max_lag_on_failover` allows.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(5);
/// The exit of fewer processes does not delay a shutdown noticeably.
const MANY_PROCESSES: u32 = 150;
/// Once the number of processes has not fallen for this long, no idle session is left.
const IDLE_DRAIN_STALL: Duration = Duration::from_millis(1500);
const NAMED_HOLDERS_MAX: usize = 3;

/// Begins a checkpoint, so that the shutdown has less to write.
pub(super) fn checkpoint(input: &Input<'_>, handover: &Handover, decision: &mut Decision) {
    let kind = JobKind::Checkpoint {
        handover: Some(handover.index),
    };
    if input.local.job.as_ref().is_some_and(|job| job.kind != kind) {
        decision.act(Action::CancelJob);
    }
    begin_job(input, kind, decision);
}

/// Does the work that follows the first checkpoint. Returns a description while any is left.
pub(super) fn advance(
    input: &Input<'_>,
    handover: &Handover,
    successors: &[&MemberReport],
    decision: &mut Decision,
) -> Option<String> {
    let (local, preparation) = (input.local, &input.local.planned.preparation);
    let probe = local.run.probe.as_ref()?;

    if wait_for_replay(input, successors, decision) {
        return Some("waiting for a replica to catch up".to_owned());
    }
    if let Some(text) = wait_for_lock_holders(input, handover, decision) {
        return Some(text);
    }
    let has_idle = match preparation.fewest_processes {
        Some((fewest, at)) => probe.processes < fewest || probe.at < at + IDLE_DRAIN_STALL,
        None => probe.processes > MANY_PROCESSES,
    };
    if has_idle {
        decision.drains_idle = true;
        // PostgreSQL does not show which sessions belong to a proxy or pooler, whose clients must
        // see no error.
        let mut pools = input
            .peers
            .values()
            .flat_map(|it| &it.report.pools)
            .chain(&local.planned.pools);
        if !local.planned.has_proxy_sessions && pools.all(|pool| pool.read_only) {
            decision.act(Action::DisconnectIdle);
        }
        return Some("closing idle sessions".to_owned());
    }
    let is_dirty = preparation.redo.bytes_behind(probe.received) > NEGLIGIBLE_WAL_BYTES;
    if local.awaits_shutdown_progress() || (is_dirty && preparation.checkpoints < CHECKPOINTS_MAX) {
        checkpoint(input, handover, decision);
        return Some("running another checkpoint".to_owned());
    }
    None
}

/// An application may hold a lock on one connection and work on another. A proxy would end the
/// first and keep the second, so the holders get a third of the handover's time to finish.
fn wait_for_lock_holders(
    input: &Input<'_>,
    handover: &Handover,
    decision: &mut Decision,
) -> Option<String> {
    let (local, limit) = (input.local, Duration::from_millis(handover.deadline_ms / 3));
    let until = local.planned.preparation.checkpointed.0 + limit;
    if !local.planned.has_proxy_sessions || local.planned.shutting_down || input.now >= until {
        return None;
    }
    decision.wake(input.now, until);
    let Some(holders) = &local.run.probe.as_ref()?.lock_holders else {
        return Some("checking for advisory locks".to_owned());
    };
    let named = holders.chunks(NAMED_HOLDERS_MAX).next()?;
    let others = match holders.len() - named.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!(
        "waiting up to {} s for the advisory locks of {}{others}",
        limit.as_secs(),
        named.join(", ")
    ))
}

/// Returns true while every successor would keep clients waiting for its replay. One that receives
/// no WAL could not be promoted at all, so the primary does not stop for it unless it has to.
fn wait_for_replay(
    input: &Input<'_>,
    successors: &[&MemberReport],
    decision: &mut Decision,
) -> bool {
    let (since, end) = input.local.planned.preparation.checkpointed;
    decision.wake(input.now, since + REPLAY_TIMEOUT);
    let backlog_max = match input.now < since + REPLAY_TIMEOUT {
        true => NEGLIGIBLE_WAL_BYTES,
        false if input.local.planned.shutting_down => return false,
        false => NEGLIGIBLE_WAL_BYTES.max(input.state.settings.max_lag_on_failover),
    };
    let is_ready = |report: &&MemberReport| {
        let received = report.received.unwrap_or_default();
        let backlog = report.replayed.unwrap_or_default().bytes_behind(received);
        received >= end && report.lag.unwrap_or(backlog) <= backlog_max
    };
    !successors.is_empty() && !successors.iter().any(is_ready)
}
