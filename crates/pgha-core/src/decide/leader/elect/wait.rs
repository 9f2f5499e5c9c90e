//! How long an election waits. Each member that has not answered has one deadline, and the election
//! waits for the latest.

use std::time::Duration;

use super::candidate::Candidate;
use super::choose::{Choice, best};
use super::cut_off;
use super::election::Election;
use super::lag::known_end;
use crate::decide::timers::{ANSWER_TIMEOUT, RECONNECT_MARGIN};
use crate::journal::Cause;
use crate::report::MemberReport;
use crate::settings::OnPrimaryCrash;
use crate::state::PrimaryRecord;
use crate::takeover::Eligibility;
use crate::{MemberName, Mono, Reason};

/// How long the election waits for a member that could at best outrank the others.
const COLLECT_TIMEOUT: Duration = Duration::from_millis(300);

/// An election that lacks answers, with the choice that it would make without them.
struct Pending<'a> {
    election: &'a Election<'a>,
    chosen: Option<&'a Candidate<'a>>,
    /// Only a healthier member could change the choice.
    is_final: bool,
    /// No candidate that can commit has all WAL, and the former primary is not about to continue.
    needs_wal: bool,
    /// The leading candidate is a replica that is not known to have all WAL.
    risks_loss: bool,
    /// The deadline for a member that could at best outrank the others.
    short: Mono,
    /// The deadline for a member whose answer is needed.
    long: Mono,
}

/// Until when to wait before acting on `choice`.
pub(super) fn deadline(
    election: &Election<'_>,
    candidates: &[Candidate<'_>],
    choice: &Choice<'_>,
) -> Option<Mono> {
    let Election {
        input,
        reports,
        revoked,
        ..
    } = *election;
    let (state, chosen) = (input.state, choice.candidate());
    let is_last_resort = chosen.is_some_and(Candidate::is_cut_off);
    // The primary may have stopped so that a replica takes over. Re-electing it because the replicas
    // are slow would make that stop pointless.
    let former_goes_on = revoked.cause != Cause::Switchover
        && revoked.requested_target().is_none()
        && state.settings.on_primary_crash != OnPrimaryCrash::Failover;
    let suffices = |c: &Candidate<'_>| {
        let has_wal = c.is_complete || (former_goes_on && c.wal_position.former_primary);
        has_wal && c.is_eligible() && !c.is_cut_off()
    };
    let leading = chosen.or_else(|| best(candidates));
    // Counted from the Revoke, as no answer can be older.
    let begun = input.since.phase + input.local.host.latency;
    let pending = Pending {
        election,
        chosen,
        is_final: matches!(choice, Choice::Final(_)) && !is_last_resort,
        needs_wal: !candidates.iter().any(suffices),
        risks_loss: leading.is_some_and(|c| !c.wal_position.former_primary && !c.is_complete),
        short: begun + COLLECT_TIMEOUT,
        long: begun + ANSWER_TIMEOUT,
    };
    let previous = revoked.previous.as_ref().map(|previous| &previous.node);
    let names = state
        .data_members()
        .map(|(name, _)| name)
        .chain(previous)
        .chain(revoked.requested_target());
    let missing = names.filter(|name| candidates.iter().all(|c| c.report.name != **name));
    // Until a voter has adopted the epoch, the old primary may still tell it a later position.
    let is_end_open =
        !pending.is_final && !known_end(election).is_certain && reports.has_voter_in_old_epoch();
    // A Raft leader with better links may get the answers that this one lacks.
    let is_outranked = is_last_resort && input.local.leader.outranked_since.is_some();
    missing
        .filter_map(|name| pending.deadline_of(name))
        .chain(is_end_open.then_some(pending.short))
        .chain(is_outranked.then_some(pending.long))
        .max()
}

impl Pending<'_> {
    fn deadline_of(&self, name: &MemberName) -> Option<Mono> {
        let Election {
            input,
            reports,
            revoked,
            ..
        } = *self.election;
        let report = reports.fresh(name).filter(|report| self.may_answer(report));
        let healthier = report
            .is_some_and(|report| self.is_healthier(report))
            .then_some(self.long);
        if self.is_final {
            return healthier;
        }
        let is_target = self.election.is_requested(name) && !cut_off::is_unreachable(reports, name);
        // On a busy host a member is slow to find its end of WAL. It may have what the others lack.
        let usual = report.map(|_| {
            if self.needs_wal {
                self.long
            } else {
                self.short
            }
        });
        // What a returning member reports as a voter may show a loss that its data would avoid.
        let returning = input
            .peers
            .get(name)
            .filter(|_| report.is_some() && self.risks_loss);
        let previous = revoked.previous.as_ref().filter(|it| it.node == *name);
        let deadlines = [
            healthier,
            is_target.then_some(self.long),
            usual,
            returning.map(|peer| peer.since + RECONNECT_MARGIN + input.local.host.latency),
            previous.and_then(|previous| self.deadline_of_primary(previous)),
        ];
        deadlines.into_iter().flatten().max()
    }

    /// Whether a member may still report its end of WAL. One that needs a clone has none until there
    /// is a primary to clone from.
    fn may_answer(&self, report: &MemberReport) -> bool {
        // With synchronous standbys, no commit is lost by not waiting for a faulty member.
        let is_faulty = report.health.is_late
            || report.reason == Some(Reason::Hung)
            || cut_off::reason(self.election, report).is_some();
        let is_dispensable = is_faulty && self.election.input.state.guaranteed_sets().is_some();
        report.joins_elections()
            && !report.reports_no_data()
            && !report.disk_hangs()
            && !is_dispensable
    }

    /// Whether the member of `report` is fit, while the chosen one is impaired or less ready.
    fn is_healthier(&self, report: &MemberReport) -> bool {
        let Some(chosen) = self.chosen else {
            return false;
        };
        let is_settled = self.election.is_requested(&chosen.report.name)
            || chosen.wal_position.is_running_primary();
        let is_readier =
            report.readiness < chosen.report.readiness && !chosen.wal_position.stopped_cleanly;
        !is_settled
            && self.election.input.state.eligibility(report) == Eligibility::Fit
            && (!chosen.report.is_healthy() || is_readier)
    }

    /// Only the former primary knows where its WAL ends: a replica that has all that the last renewal
    /// reported may still lack commits.
    fn deadline_of_primary(&self, previous: &PrimaryRecord) -> Option<Mono> {
        let Election {
            input,
            reports,
            revoked,
            ..
        } = *self.election;
        let (grant, latency) = (&input.local.grant, input.local.host.latency);
        let silent_at = grant.silent_at.filter(|_| grant.promised);
        let was_silent = matches!(revoked.cause, Cause::Expired { why: None, .. });
        let may_have_more = !revoked.cause.is_manual() && (previous.opened || was_silent);
        if let Some(report) = reports.fresh(&previous.node) {
            let is_same_process = report.nonce == previous.nonce;
            let is_needed = input.state.settings.on_primary_crash == OnPrimaryCrash::Restart
                || (may_have_more && is_same_process && report.reason != Some(Reason::Hung));
            // If this voter knows a recent flush LSN, a node that returns at once must not take longer
            // to replace than one that stays down.
            let back_since = input
                .peers
                .get(&previous.node)
                .map_or(input.since.phase, |peer| peer.since);
            let limit = back_since + ANSWER_TIMEOUT;
            let restarted =
                (!is_same_process).then(|| silent_at.map_or(limit, |at| at.min(limit)) + latency);
            return restarted
                .max(is_needed.then_some(self.long))
                .filter(|_| self.may_answer(report));
        }
        if !may_have_more || !was_silent || reports.released(previous.epoch).is_some() {
            return None;
        }
        // Renewals get through before reports do, but none follow from behind a firewall.
        let mut grants = reports.all_fresh().map(|report| &report.grant);
        if grants.any(|grant| grant.epoch == previous.epoch && grant.promised && !grant.silent)
            && !cut_off::is_unreachable(reports, &previous.node)
        {
            return Some(self.long);
        }
        // No successor gets the lease before the grants expire. Until shortly before that, waiting
        // costs nothing.
        let timing = input.state.settings.lease();
        let promised_until = silent_at? + (timing.promise() - timing.silent_after());
        Some(
            self.long
                .min(promised_until - timing.renew_interval() - latency),
        )
    }
}
