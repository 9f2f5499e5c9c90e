//! How long an election waits for the former primary. Only that member knows where its WAL ends: a
//! replica that has all that the last renewal reported may still lack commits.

use super::candidate::Candidate;
use super::may_answer;
use crate::decide::leader::reports::Reports;
use crate::decide::timers::ANSWER_TIMEOUT;
use crate::decide::{Decision, Input};
use crate::journal::Cause;
use crate::state::{PrimaryRecord, Revoked};
use crate::{Mono, Reason};

/// Whether to wait for the report of the former primary.
pub(super) fn wait_for_report(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &[Candidate<'_>],
    decision: &mut Decision,
) -> bool {
    let unreported = |it: &&PrimaryRecord| candidates.iter().all(|c| c.report.name != it.node);
    let previous = revoked.previous.as_ref().filter(unreported);
    let until = previous.and_then(|previous| deadline(input, reports, revoked, previous));
    until.is_some_and(|until| {
        decision.wake(input.now, until);
        input.now < until
    })
}

fn deadline(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    previous: &PrimaryRecord,
) -> Option<Mono> {
    let was_silent = matches!(revoked.cause, Cause::Expired { why: None, .. });
    if revoked.cause.is_manual() || !(previous.opened || was_silent) {
        return None;
    }
    let for_report = input.since.phase + ANSWER_TIMEOUT + input.local.host.latency;
    if let Some(report) = reports.fresh(&previous.node) {
        let may_report = report.nonce == previous.nonce
            && report.reason != Some(Reason::Hung)
            && may_answer(reports, &previous.node);
        return may_report.then_some(for_report);
    }
    if !was_silent || reports.released(previous.epoch).is_some() {
        return None;
    }
    // Renewals get through before reports do.
    let mut grants = reports.all_fresh().map(|report| &report.grant);
    if grants.any(|grant| grant.epoch == previous.epoch && grant.promised && !grant.silent) {
        return Some(for_report);
    }
    // No successor gets the lease before the grants expire. Until shortly before that, waiting
    // costs nothing.
    let timing = input.state.settings.lease();
    let grant = &input.local.grant;
    let promised_until =
        grant.silent_at.filter(|_| grant.promised)? + (timing.promise() - timing.silent_after());
    Some(for_report.min(promised_until - timing.renew_interval() - input.local.host.latency))
}
