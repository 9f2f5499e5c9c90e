//! The failover election: chooses the primary of an epoch that has none (P4). It collects the
//! answers, filters and ranks them, waits for missing ones, and lets the winner fetch WAL.

mod candidate;
mod choose;
mod cut_off;
mod election;
mod entry;
mod fetch;
mod lag;
mod pass_over;
mod rank;
mod wait;

use std::time::Duration;

use super::reports::Reports;
use crate::decide::member::fetch::{describe_fetch, reported};
use crate::decide::timers::{BACKOFF_MAX, backoff};
use crate::decide::{Decision, Input};
use crate::journal::Restore;
use crate::state::Revoked;
use crate::{Command, Reason};
use candidate::Candidate;
use choose::{Choice, lossy_failover_hint};
use election::Election;

/// The longest delay between promotions. Each takes a new timeline id, and those must not be used
/// up overnight.
const PROMOTION_BACKOFF_MAX: Duration = Duration::from_secs(60);

pub(super) fn elect(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    decision: &mut Decision,
) {
    let election = Election::new(input, reports, revoked);
    let mut candidates = candidate::candidates(&election);
    decision.why.cluster = match election.restore {
        Some(restore) => Some(promote_restored(&election, restore, &candidates, decision)),
        None => {
            pass_over::refuse_replaced(&election, &mut candidates);
            promote_best(&election, &candidates, decision)
        }
    };
}

/// Proposes one of `candidates`, or returns what the cluster waits for.
fn promote_best(
    election: &Election<'_>,
    candidates: &[Candidate<'_>],
    decision: &mut Decision,
) -> Option<(Reason, String)> {
    let input = election.input;
    let waits = |text: &str| {
        Some((
            Reason::NoPrimary,
            format!("epoch {}: {text}", input.state.epoch),
        ))
    };
    let choice = choose::choose(election, candidates);
    if let Some(until) =
        wait::deadline(election, candidates, &choice).filter(|until| input.now < *until)
    {
        decision.wake(input.now, until);
        let fetching = reported(input).filter(|fetch| fetch.index == election.revoked.index);
        return waits(
            fetching
                .as_ref()
                .map(describe_fetch)
                .as_deref()
                .unwrap_or("waiting for members to report their WAL positions"),
        );
    }
    if let Some(text) = fetch::request(election, candidates, &choice, decision) {
        return waits(&text);
    }
    let chosen = match choice {
        Choice::Final(chosen) | Choice::Best(chosen) => chosen,
        Choice::Stuck(reason, text) => return Some((reason, text)),
    };
    if let Some(text) = wait_for_retry(election, candidates, chosen, decision) {
        return Some((Reason::StartFailed, text));
    }
    decision.propose(Command::Primary(entry::entry(election, candidates, chosen)));
    None
}

/// Proposes the member with the restored data, and no other.
fn promote_restored(
    election: &Election<'_>,
    restore: &Restore,
    candidates: &[Candidate<'_>],
    decision: &mut Decision,
) -> (Reason, String) {
    let is_restored = |c: &&Candidate<'_>| {
        c.report.has_restored_data()
            && c.report.name == restore.member
            && c.extent() == (restore.timeline, restore.lsn)
    };
    let name = &restore.member;
    if let Some(restored) = candidates.iter().find(is_restored) {
        if let Some(why) = restored.report.promotion_blocker() {
            return (
                Reason::Restoring,
                format!("{name} cannot be promoted because {why}"),
            );
        }
        decision.propose(Command::Primary(entry::entry(
            election, candidates, restored,
        )));
    }
    (
        Reason::Restoring,
        format!("waiting for the restored data on {name}"),
    )
}

/// Returns an explanation while `chosen` is backing off. Each start costs an epoch and a crash
/// recovery, and a cause such as a full disk or a bad setting rarely clears on its own.
fn wait_for_retry(
    election: &Election<'_>,
    candidates: &[Candidate<'_>],
    chosen: &Candidate<'_>,
    decision: &mut Decision,
) -> Option<String> {
    let (input, name, failed) = (election.input, &chosen.report.name, chosen.failed_attempts);
    // A killed process that the kernel has not removed yet makes the first start fail.
    if failed <= 1 || chosen.wal_position.is_running_primary() || election.is_requested(name) {
        return None;
    }
    let delay = match chosen.wal_position.former_primary {
        true => backoff(failed, BACKOFF_MAX),
        false => backoff(failed, PROMOTION_BACKOFF_MAX),
    };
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
