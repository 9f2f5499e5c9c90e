//! The failover election: chooses the primary of an epoch that has none (P4). A member that
//! repeatedly fails to become primary yields to others. If there are none, it retries with a
//! growing delay.

mod candidate;
mod choose;
mod cut_off;
mod entry;
mod fetch;
mod former;
mod impaired;
mod lag;

use std::time::Duration;

use super::reports::Reports;
use crate::decide::timers::{ANSWER_TIMEOUT, RECONNECT_MARGIN};
use crate::decide::{Decision, Input};
use crate::journal::Cause;
use crate::report::MemberReport;
use crate::settings::OnPrimaryCrash;
use crate::state::{PrimaryRecord, Revoked};
use crate::{Command, MemberName, Mono, Reason};
use candidate::Candidate;
use choose::{Choice, lossy_failover_hint};
use lag::excess_lag;

/// How long the election waits for the reports of members that answer.
const COLLECT_TIMEOUT: Duration = Duration::from_millis(300);

pub(super) fn elect(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    decision: &mut Decision,
) {
    let mut candidates = candidate::candidates(input, reports, revoked);
    if let Some(restore) = candidate::restore_in_progress(input, revoked) {
        let is_restored = |it: &&Candidate<'_>| {
            let position = &it.wal_position.position;
            it.report.has_restored_data()
                && (&it.report.name, position.timeline, position.end)
                    == (&restore.member, restore.timeline, restore.lsn)
        };
        if let Some(restored) = candidates.iter().find(is_restored) {
            decision.propose(Command::Primary(entry::entry(
                input,
                reports,
                revoked,
                &candidates,
                restored,
            )));
        }
        decision.why.cluster = Some((
            Reason::Restoring,
            format!("waiting for the restored data on {}", restore.member),
        ));
        return;
    }
    impaired::reject(input, reports, revoked, &mut candidates);
    reject_failing(input, reports, revoked, &mut candidates);
    // A member with bad links is still better than no primary.
    let mut connected = candidates.clone();
    let has_rejected = cut_off::reject(input, reports, revoked.requested_target(), &mut connected);
    if elect_among(input, reports, revoked, &connected, decision) || !has_rejected {
        return;
    }
    // A Raft leader with better links may get the answers that this one lacks.
    let until = input.since.phase + ANSWER_TIMEOUT + input.local.host.latency;
    if input.local.leader.outranked_since.is_some() && input.now < until {
        return decision.wake(input.now, until);
    }
    decision.why.cluster = None;
    elect_among(input, reports, revoked, &candidates, decision);
}

/// Proposes one of `candidates`, or waits for something. Returns false if none can be promoted.
fn elect_among(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &[Candidate<'_>],
    decision: &mut Decision,
) -> bool {
    let epoch = input.state.epoch;
    let waiting = wait_for_reports(input, reports, revoked, candidates, decision);
    let returning = wait_for_returning_member(input, reports, candidates, decision);
    let wait = Wait { waiting, returning };
    let chosen = match choose::choose(input, reports, revoked, candidates, wait) {
        Choice::Elect(best)
            if impaired::wait_for_better(input, reports, revoked, candidates, best, decision) =>
        {
            Choice::Wait
        }
        chosen => chosen,
    };
    if let Some(text) = fetch_first(input, reports, revoked, candidates, &chosen, decision) {
        decision.why.cluster = Some((Reason::NoPrimary, format!("epoch {epoch}: {text}")));
        return true;
    }
    match chosen {
        Choice::Elect(candidate) => {
            if let Some(text) = wait_for_retry(input, revoked, candidates, candidate, decision) {
                decision.why.cluster = Some((Reason::StartFailed, text));
                return true;
            }
            let primary = entry::entry(input, reports, revoked, candidates, candidate);
            decision.propose(Command::Primary(primary));
        }
        Choice::Wait => {
            let text = format!("epoch {epoch}: waiting for members to report their WAL positions");
            decision.why.cluster = Some((Reason::NoPrimary, text));
        }
        Choice::Stuck(reason, text) => {
            decision.why.cluster = Some((reason, text));
            return false;
        }
    }
    true
}

/// Requests a WAL fetch if the election needs one first, and returns its description.
fn fetch_first(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &[Candidate<'_>],
    chosen: &Choice<'_, '_>,
    decision: &mut Decision,
) -> Option<String> {
    // An operator's target is passed over only if it cannot get the WAL that it lacks.
    let target = candidates
        .iter()
        .find(|c| c.is_lossless_target && c.refused.is_none());
    let next = match (chosen, target) {
        (Choice::Wait, _) => None,
        (_, Some(target)) if fetch::is_possible(input, revoked, candidates, target) => Some(target),
        (Choice::Elect(best), _) => {
            choose::preferred(input, revoked, candidates, best).or(Some(best))
        }
        (Choice::Stuck(..), _) => choose::best(input, revoked, candidates),
    };
    let is_stuck = matches!(chosen, Choice::Stuck(..));
    fetch::request(
        input, reports, revoked, candidates, next, is_stuck, decision,
    )
}

/// The members that the choice may have to wait for.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    /// A member that is likely to report has not done so yet.
    pub(super) waiting: bool,
    /// A member has come back and has not read its data yet.
    pub(super) returning: bool,
}

/// Whether a data member has come back so recently that it cannot have answered yet. What it
/// reports as a voter may be what shows a loss, while its data would avoid that loss.
fn wait_for_returning_member(
    input: &Input<'_>,
    reports: &Reports<'_>,
    candidates: &[Candidate<'_>],
    decision: &mut Decision,
) -> bool {
    let until = input
        .state
        .data_members()
        .filter(|(name, _)| candidates.iter().all(|c| c.report.name != **name))
        .filter(|(name, _)| may_answer(reports, name))
        .filter_map(|(name, _)| {
            Some(input.peers.get(name)?.since + RECONNECT_MARGIN + input.local.host.latency)
        })
        .max();
    let returning = until.filter(|until| input.now < *until);
    if let Some(until) = returning {
        decision.wake(input.now, until);
    }
    returning.is_some()
}

/// Whether `name` is alive and may still report its end of WAL. A member that needs a clone has
/// none until there is a primary to clone from.
fn may_answer(reports: &Reports<'_>, name: &MemberName) -> bool {
    let answers = |report: &MemberReport| {
        // With synchronous standbys, no commit is lost by not waiting for a faulty member.
        let is_faulty = report.health.is_late
            || report.reason == Some(Reason::Hung)
            || cut_off::reason(reports.input, reports, report).is_some();
        let is_dispensable = is_faulty && reports.input.state.guaranteed_sets().is_some();
        !report.shutting_down
            && !report.reports_no_data()
            && !report.disk_hangs()
            && !report.health.store_stalls
            && !is_dispensable
    };
    reports.fresh(name).is_some_and(answers)
}

/// Whether to wait for a member that is likely to report and has not done so yet.
fn wait_for_reports(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &[Candidate<'_>],
    decision: &mut Decision,
) -> bool {
    let reported = |name: &MemberName| candidates.iter().any(|c| c.report.name == *name);
    let lives = |name: &MemberName| may_answer(reports, name);
    let missing = input
        .state
        .data_members()
        .any(|(name, _)| !reported(name) && lives(name));
    // Counted from the Revoke, as no report can be older.
    let mut until = input.since.phase + COLLECT_TIMEOUT;
    let end_unknown =
        !lag::known_end(reports, revoked).is_certain && reports.has_voter_in_old_epoch();
    let target_missing = revoked
        .requested_target()
        .is_some_and(|target| !reported(target) && !cut_off::is_unreachable(reports, target));
    let replica_preferred = input.state.settings.on_primary_crash == OnPrimaryCrash::Failover;
    // An answer ends the wait only if its member can be chosen.
    let eligible = || candidates.iter().filter(|c| c.refused.is_none());
    let takes_over = |c| lag::is_complete(input, reports, revoked, c);
    // The primary may have stopped so that a replica takes over. Re-electing it because the
    // replicas are slow would make that stop pointless.
    let former_goes_on = revoked.cause != Cause::Switchover
        && revoked.requested_target().is_none()
        && !replica_preferred
        && eligible().any(|c| c.wal_position.former_primary);
    let former = revoked.previous.as_ref();
    let former = former.filter(|previous| !reported(&previous.node) && lives(&previous.node));
    // The former primary runs an external tool to find its end of WAL, which takes time on a busy
    // host.
    let former_preferred =
        former.is_some() && input.state.settings.on_primary_crash == OnPrimaryCrash::Restart;
    // On a busy host a member is slow to find its end of WAL. It may have what the others lack.
    let replica_missing = missing && !former_goes_on && !eligible().any(takes_over);
    if target_missing || former_preferred || replica_missing {
        until = input.since.phase + ANSWER_TIMEOUT;
    }
    let back_since = former.and_then(|previous| restarted_since(input, reports, previous));
    if let Some(since) = back_since {
        // If this process granted the old primary's lease, it knows a recent flush LSN. So it waits
        // only until that primary would count as silent: a node that returns at once must not take
        // longer to replace than one that stays down.
        let grant = &input.local.grant;
        let silent_at = grant.silent_at.filter(|_| grant.promised);
        let limit = since + ANSWER_TIMEOUT;
        until = until.max(silent_at.map_or(limit, |silent_at| silent_at.min(limit)));
    }
    until = until + input.local.host.latency;
    decision.wake(input.now, until);
    let expected = missing || target_missing || end_unknown || back_since.is_some();
    (expected && input.now < until)
        || former::wait_for_report(input, reports, revoked, candidates, decision)
}

/// Since when the previous primary has been answering from a new sidecar process.
fn restarted_since(
    input: &Input<'_>,
    reports: &Reports<'_>,
    previous: &PrimaryRecord,
) -> Option<Mono> {
    let is_another = reports.fresh(&previous.node)?.nonce != previous.nonce;
    let peer = input.peers.get(&previous.node);
    is_another.then(|| peer.map_or(input.since.phase, |peer| peer.since))
}

/// The delay before the third consecutive start. It doubles with each failure. The second start has
/// no delay, because a killed process that the kernel has not removed yet makes the first one fail.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest delay for the former primary, which bounds the wait after an operator has freed
/// space for its WAL.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// The longest delay between promotions. Each takes a new timeline id, and those must not be used
/// up overnight.
const PROMOTION_RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// Rejects members whose promotions keep failing, if another member can be promoted. A broken file
/// system rarely repairs itself, and the member with the most data would be chosen forever.
fn reject_failing(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &mut [Candidate<'_>],
) {
    let attempts = |c: &Candidate<'_>| input.state.failed_attempts(&c.report.name);
    let may_serve = |c: &&Candidate<'_>| {
        c.refused.is_none() && excess_lag(input, reports, revoked, c).is_none()
    };
    let Some(fewest) = candidates.iter().filter(may_serve).map(attempts).min() else {
        return;
    };
    for candidate in candidates.iter_mut().filter(|c| c.refused.is_none()) {
        let name = &candidate.report.name;
        let is_requested = revoked.requested_target() == Some(name);
        let fails = input.state.is_failing_repeatedly(name) && attempts(candidate) > fewest;
        if fails && !is_requested && !candidate.wal_position.former_primary {
            let why = "its recent promotions failed: see run/postgres.log on that member";
            candidate.refused = Some(why.to_owned());
        }
    }
}

/// Returns an explanation while `chosen` is backing off. Each start costs an epoch and a crash
/// recovery, and a cause such as a full disk or a bad setting rarely clears on its own.
fn wait_for_retry(
    input: &Input<'_>,
    revoked: &Revoked,
    candidates: &[Candidate<'_>],
    chosen: &Candidate<'_>,
    decision: &mut Decision,
) -> Option<String> {
    let name = &chosen.report.name;
    let former = chosen.wal_position.former_primary;
    if (former && chosen.wal_position.running) || revoked.requested_target() == Some(name) {
        return None;
    }
    let failed = input.state.failed_attempts(name);
    let delay = retry_delay(
        failed,
        if former {
            RETRY_DELAY_MAX
        } else {
            PROMOTION_RETRY_DELAY_MAX
        },
    );
    let until = input.since.phase + delay;
    decision.wake(input.now, until);
    (input.now < until).then(|| {
        let others = candidates.iter().filter(|c| c.report.name != *name);
        let hint = lossy_failover_hint(others)
            .unwrap_or_else(|| "no other member can be promoted".to_owned());
        format!(
            "{name} failed to become primary {failed} times, and no other member has all of its \
             data: retrying {} s after the last attempt. Check its log and run/postgres.log; \
             {hint}",
            delay.as_secs()
        )
    })
}

fn retry_delay(failed: u32, limit: Duration) -> Duration {
    match failed {
        0 | 1 => Duration::ZERO,
        _ => RETRY_DELAY
            .saturating_mul(1 << (failed - 2).min(9))
            .min(limit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_delay_grows_after_each_failure() {
        let seconds = [0, 1, 2, 3, 4, 5, 6, 7, 8, u32::MAX]
            .map(|n| retry_delay(n, RETRY_DELAY_MAX).as_secs());
        assert_eq!(seconds, [0, 0, 1, 2, 4, 8, 16, 30, 30, 30]);
    }
}
