//! Elections with full disks or integrity problems. A full disk or a corrupt page affects the
//! choice only if no data is lost by it.

use super::candidate::Candidate;
use super::lag::{behind, is_complete};
use super::{Decision, Input, Reports, TARGET_MAX, may_answer};
use crate::journal::Cause;
use crate::report::MemberReport;
use crate::state::Revoked;

/// Rejects impaired members if a healthy one can become primary instead. A member that cannot take
/// writes is always rejected: without its reserve it would fail as before, and with a collation
/// mismatch it would corrupt indexes (P13).
pub(super) fn pass_over(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &mut [Candidate<'_>],
) {
    let may_serve = |c: &&Candidate<'_>| {
        let has_left = c.standing.former_primary && revoked.cause == Cause::Switchover;
        c.refused.is_none()
            && c.report.is_sound()
            && !has_left
            && input.state.futile_turns(&c.report.name) == 0
            && behind(input, reports, revoked, c).is_none()
    };
    let replaces = |sound: &Candidate<'_>, impaired: &Candidate<'_>| {
        if impaired.standing.former_primary {
            return impaired.standing.end_is_exact && is_complete(input, reports, revoked, sound);
        }
        let data = |c: &Candidate<'_>| (c.standing.position.timeline, c.standing.position.end);
        let can_fetch = sound.standing.running && impaired.standing.running;
        data(sound) >= data(impaired) || can_fetch
    };
    let refusal = |c: &Candidate<'_>| {
        if goes_on(c) && !c.report.flaws.bars_writes() {
            return None;
        }
        c.report.unable_to_lead().or_else(|| {
            let is_ordered = revoked.ordered() == Some(&c.report.name);
            let why = c.report.impairment().filter(|_| !is_ordered)?;
            let mut sound = candidates.iter().filter(may_serve);
            let other = sound.find(|other| replaces(other, c))?;
            Some(format!("{why}, and {} can lead", other.report.name))
        })
    };
    let refusals: Vec<_> = candidates.iter().map(refusal).collect();
    for (candidate, refusal) in candidates.iter_mut().zip(refusals) {
        candidate.refused = candidate.refused.take().or(refusal);
    }
}

/// Whether `chosen` is impaired or not ready, and a better member may still answer.
pub(super) fn awaits(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &[Candidate<'_>],
    chosen: &Candidate<'_>,
    decision: &mut Decision,
) -> bool {
    let until = input.since.phase + TARGET_MAX + input.local.latency;
    let is_ordered = revoked.ordered() == Some(&chosen.report.name);
    let drawback = |report: &MemberReport| (!report.is_sound(), report.readiness);
    let is_better =
        |report: &MemberReport| report.is_sound() && drawback(report) < drawback(chosen.report);
    let is_best = chosen.report.is_sound()
        && (chosen.report.readiness.is_ready() || chosen.standing.stopped_cleanly);
    if is_best || is_ordered || goes_on(chosen) || input.now >= until {
        return false;
    }
    decision.wake(input.now, until);
    input.state.data_members().any(|(name, member)| {
        member.kept_from_leading().is_none()
            && may_answer(reports, name)
            && reports.fresh(name).is_some_and(is_better)
            && candidates.iter().all(|c| c.report.name != *name)
    })
}

/// Whether the candidate is the former primary and still running. Reinstating it needs no new WAL
/// file.
fn goes_on(candidate: &Candidate<'_>) -> bool {
    candidate.standing.former_primary && candidate.standing.running
}
