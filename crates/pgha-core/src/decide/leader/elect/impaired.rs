//! Elections with full disks or integrity problems. A full disk or a corrupt page affects the
//! choice only if no data is lost by it.

use super::candidate::Candidate;
use super::lag::{excess_lag, is_complete};
use super::may_answer;
use crate::decide::leader::reports::Reports;
use crate::decide::timers::ANSWER_TIMEOUT;
use crate::decide::{Decision, Input};
use crate::journal::Cause;
use crate::report::MemberReport;
use crate::state::Revoked;

/// Rejects impaired members if a healthy one can become primary instead. A member that cannot take
/// writes is always rejected: without its reserve it would fail as before, and with a collation
/// mismatch it would corrupt indexes (P13).
pub(super) fn reject(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &mut [Candidate<'_>],
) {
    let may_serve = |c: &&Candidate<'_>| {
        let has_left = c.wal_position.former_primary && revoked.cause == Cause::Switchover;
        c.refused.is_none()
            && c.report.is_healthy()
            && !has_left
            && input.state.failed_attempts(&c.report.name) == 0
            && excess_lag(input, reports, revoked, c).is_none()
    };
    let replaces = |healthy: &Candidate<'_>, impaired: &Candidate<'_>| {
        if impaired.wal_position.former_primary {
            return impaired.wal_position.end_is_exact
                && is_complete(input, reports, revoked, healthy);
        }
        let data = |c: &Candidate<'_>| {
            (
                c.wal_position.position.timeline,
                c.wal_position.position.end,
            )
        };
        let can_fetch = healthy.wal_position.running && impaired.wal_position.running;
        data(healthy) >= data(impaired) || can_fetch
    };
    let refusal = |c: &Candidate<'_>| {
        if is_running_primary(c) && !c.report.integrity.forbids_writes() {
            return None;
        }
        c.report.promotion_blocker().or_else(|| {
            let is_requested = revoked.requested_target() == Some(&c.report.name);
            let why = c.report.impairment().filter(|_| !is_requested)?;
            let mut healthy = candidates.iter().filter(may_serve);
            let other = healthy.find(|other| replaces(other, c))?;
            Some(format!(
                "{why}, and {} can be promoted instead",
                other.report.name
            ))
        })
    };
    let refusals: Vec<_> = candidates.iter().map(refusal).collect();
    for (candidate, refusal) in candidates.iter_mut().zip(refusals) {
        candidate.refused = candidate.refused.take().or(refusal);
    }
}

/// Whether `chosen` is impaired or not ready, and a better member may still answer.
pub(super) fn wait_for_better(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &[Candidate<'_>],
    chosen: &Candidate<'_>,
    decision: &mut Decision,
) -> bool {
    let until = input.since.phase + ANSWER_TIMEOUT + input.local.host.latency;
    let is_requested = revoked.requested_target() == Some(&chosen.report.name);
    let drawback = |report: &MemberReport| (!report.is_healthy(), report.readiness);
    let is_better =
        |report: &MemberReport| report.is_healthy() && drawback(report) < drawback(chosen.report);
    let is_best = chosen.report.is_healthy()
        && (chosen.report.readiness.is_ready() || chosen.wal_position.stopped_cleanly);
    if is_best || is_requested || is_running_primary(chosen) || input.now >= until {
        return false;
    }
    decision.wake(input.now, until);
    input.state.data_members().any(|(name, member)| {
        member.no_failover_reason().is_none()
            && may_answer(reports, name)
            && reports.fresh(name).is_some_and(is_better)
            && candidates.iter().all(|c| c.report.name != *name)
    })
}

/// Whether the candidate is the former primary and still running. Reinstating it needs no new WAL
/// file.
fn is_running_primary(candidate: &Candidate<'_>) -> bool {
    candidate.wal_position.former_primary && candidate.wal_position.running
}
