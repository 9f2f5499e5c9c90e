//! Reported downtime must lie between the bounds that the clients' ledger gives.
//!
//! The gap between 2 acknowledgements is an upper bound, since clients may be slow to return. The
//! lower bound therefore counts only from the first failure to the last.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use pgha_harness::load::Outcome;
use pgha_harness::sampler::Server;

use super::evidence::Evidence;
use crate::clients::{Route, Row};
use crate::journal::Period;

/// Allows for scheduling delays between an event and pgha's timestamp.
const TOLERANCE: Duration = Duration::from_secs(1);
/// The other members cannot know when during its lease a lost primary stopped.
const LEASE: Duration = Duration::from_millis(1_500);

/// A server, from its first acknowledgement until its last acknowledged request.
type Service<'a> = (&'a Server, Period);

pub(super) fn reports_match_the_ledger(evidence: &Evidence<'_>) -> Result<()> {
    let mut services = BTreeMap::new();
    for row in evidence.promised() {
        let own = Period::new(row.attempt.ended, row.attempt.sent);
        if let Some(server) = &row.server {
            let period = services.entry(server).or_insert(own);
            period.until = period.until.max(own.until);
        }
    }
    let mut services: Vec<_> = services.into_iter().collect();
    services.sort_by_key(|(server, _)| (server.timeline, server.started_us));
    services
        .windows(2)
        .try_for_each(|pair| check_gap(evidence, pair[0], pair[1]))
}

fn check_gap(
    evidence: &Evidence<'_>,
    (old, before): Service<'_>,
    (new, after): Service<'_>,
) -> Result<()> {
    let (journal, gap) = (evidence.journal, Period::new(before.until, after.from));
    let mut changes = Vec::new();
    for change in evidence.reported.history.values() {
        let at = journal.clock.parse(&change.at)?;
        let is_later = at >= gap.from || change.entry.timeline > old.timeline;
        if is_later && at <= gap.until && change.entry.timeline <= new.timeline {
            changes.push((change, at));
        }
    }
    // A primary that served no client may divide the gap, and each entry then covers only a part.
    let is_whole = changes.len() == 1;
    for (change, at) in changes {
        let (epoch, is_planned) = (change.entry.epoch, change.is_completed_switchover());
        let Some(reported) = change.downtime_ms.map(Duration::from_millis) else {
            // Only the new primary has the measurement until its next report has arrived.
            let unreported = Period::new(gap.from, gap.until + TOLERANCE);
            // A member that was replaced before its promotion has nothing to measure.
            let is_promoted = change.entry.fork_lsn.is_some();
            let is_known = is_planned
                && is_promoted
                && !journal.has_fault(|fault| fault.period.overlaps(unreported));
            ensure!(
                !(is_known && evidence.has_operations),
                "the switchover of epoch {epoch} has no downtime"
            );
            continue;
        };
        let tolerance = TOLERANCE + if is_planned { Duration::ZERO } else { LEASE };
        let most = gap.until.saturating_sub(gap.from);
        let least = if is_whole {
            certain_outage(evidence, (old, new), gap, at)
        } else {
            Duration::ZERO
        };
        journal.count("downtimes checked", 1);
        ensure!(
            reported <= most + tolerance && reported + tolerance >= least,
            "epoch {epoch} reports {reported:?}, but clients saw {least:.1?} to {most:.1?} in {gap:.1?}"
        );
    }
    Ok(())
}

/// How long neither server acknowledged commits, according to the clients on their own hosts.
fn certain_outage(
    evidence: &Evidence<'_>,
    (old, new): (&Server, &Server),
    gap: Period,
    changed_at: Duration,
) -> Duration {
    let failures = |route: Route| {
        let rows = evidence.rows.iter().filter(move |row| row.route == route);
        rows.filter(|row| row.error.is_some() && gap.contains(row.attempt.sent))
    };
    let sent = |row: &Row| row.attempt.sent;
    // Direct commits count: while they succeed, the primary works and only waits for a standby.
    let by_old = evidence
        .rows
        .iter()
        .filter(|row| row.server.as_ref() == Some(old));
    let last_commit = by_old.map(sent).max().unwrap_or(gap.from);
    let stopped = failures(Route::Direct(old.address.clone()))
        .map(sent)
        .find(|at| *at >= last_commit);
    let in_recovery = failures(Route::Direct(new.address.clone()))
        .filter(|row| row.attempt.outcome == Outcome::Refused)
        .map(sent);
    let mut closed = in_recovery.fold(changed_at, Duration::max);
    // After a new fault, failures no longer prove that the new primary had not opened before it.
    let opening = Period::new(changed_at, gap.until).starting_earlier(LEASE);
    if !evidence
        .journal
        .has_fault(|fault| opening.contains(fault.period.from))
    {
        closed = failures(Route::Port(new.address.clone()))
            .map(sent)
            .fold(closed, Duration::max);
    }
    stopped.map_or(Duration::ZERO, |stopped| closed.saturating_sub(stopped))
}
