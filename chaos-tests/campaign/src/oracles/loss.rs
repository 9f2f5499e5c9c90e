//! Lost commits: none in the synchronous modes, and otherwise those that `history` reports.

use std::time::Duration;

use anyhow::{Result, ensure};
use pgha_harness::checker::assert_loss_reported;

use super::evidence::Evidence;
use crate::clients::Row;
use crate::journal::Period;

/// The default of `max_lag_on_failover`.
const LOSS_MAX: u64 = 16 << 20;
/// A change of settings is stamped before it is committed, and a status may be this much out of date.
const STATUS_AGE_MAX: Duration = Duration::from_secs(3);

pub(super) fn no_synchronous_commit_is_lost(evidence: &Evidence<'_>) -> Result<()> {
    let mut turned_off = Vec::new();
    for version in &evidence.reported.settings {
        let mode = version
            .changes
            .iter()
            .find(|change| change.key == "sync.mode");
        if mode.is_some_and(|mode| mode.to.as_deref().is_none_or(|to| to == "async")) {
            turned_off.push(evidence.journal.clock.parse(&version.at)?);
        }
    }
    for lost in evidence.lost() {
        // The mode must have applied from before the commit until after the failover.
        let promises = &evidence.reported.synchronous;
        let Some((asked, _)) = promises
            .iter()
            .rfind(|(_, ended)| *ended <= lost.attempt.sent)
        else {
            continue;
        };
        let next = evidence
            .kept()
            .find(|row| row.attempt.timeline > lost.attempt.timeline);
        let until = next.map_or(Duration::MAX, |row| row.attempt.ended);
        let period = Period::new(*asked, until).starting_earlier(STATUS_AGE_MAX);
        ensure!(
            turned_off.iter().any(|at| period.contains(*at)),
            "{lost:?} was lost"
        );
    }
    Ok(())
}

pub(super) fn reports_match_the_ledger(evidence: &Evidence<'_>) -> Result<()> {
    let history: Vec<_> = evidence
        .reported
        .history
        .values()
        .map(|it| it.entry.clone())
        .collect();
    for lost in evidence.lost() {
        // Later timelines reuse the positions, so their losses must not account for this row.
        let next = evidence
            .kept()
            .find(|row| row.attempt.timeline > lost.attempt.timeline);
        let mut entries = history.clone();
        entries.retain(|entry| next.is_none_or(|row| Some(entry.timeline) <= row.attempt.timeline));
        entries.retain(|entry| Some(entry.timeline) > lost.attempt.timeline);
        assert_loss_reported(&lost.attempt, &entries, LOSS_MAX)?;
    }
    for (old, new) in history.iter().zip(history.iter().skip(1)) {
        let has_survived = evidence
            .kept()
            .any(|row| row.attempt.timeline == Some(new.timeline));
        let Some(from) = new
            .lost_from_lsn
            .filter(|_| has_survived && old.timeline != new.timeline)
        else {
            continue;
        };
        let is_in_range = |row: &&Row| {
            row.attempt.timeline == Some(old.timeline) && row.attempt.before_commit > Some(from)
        };
        let kept = evidence.kept().find(is_in_range);
        ensure!(
            kept.is_none(),
            "epoch {} reports WAL as lost that has {kept:?}",
            new.epoch
        );
        let lost = evidence.lost().filter(is_in_range).count() as u64;
        // pgha's count also includes commits that were never acknowledged.
        if let Some(count) = new.lost_commits.filter(|_| new.lost_final == Some(true)) {
            ensure!(
                count >= lost,
                "epoch {} reports {count} lost commits of {lost}",
                new.epoch
            );
        }
    }
    Ok(())
}
