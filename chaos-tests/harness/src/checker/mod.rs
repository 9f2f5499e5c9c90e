//! Checks the responses that clients received against the final contents of the database. This file
//! checks the rows.
//!
//! Losing the end of a WAL is losing elements of a set, so checking is linear and needs no solver:
//! every acknowledged row must be there or, with asynchronous replication, inside a range that the
//! journal reports as lost; and no row may be there that no client sent.

mod linearizability;
pub mod reads;
pub mod registers;
pub mod split_brain;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use pgha_core::Lsn;

use crate::load::{Attempt, Outcome};
use crate::sql::Target;
use crate::status::HistoryEntry;

/// Fewer acknowledgements prove nothing about a run.
const ACKNOWLEDGED_MIN: usize = 50;
/// The journal reports a tail up to the end of its page.
const WAL_PAGE_BYTES: u64 = 8192;

/// The result of checking a run's rows.
#[derive(Debug, Clone, Default)]
pub struct Verdict {
    /// Rows whose commit was acknowledged to a client.
    pub acknowledged: usize,
    /// Acknowledged rows that are missing.
    pub lost: Vec<Attempt>,
    /// Rows of unknown outcome that are there.
    pub unknown_present: usize,
}

/// Reads the table over a session of its own.
pub async fn read_rows(target: &Target) -> anyhow::Result<BTreeSet<(i32, i64)>> {
    let session = target.connect(Duration::from_secs(2)).await?;
    let rows = session.rows("SELECT writer, number FROM pgha_load").await?;
    rows.iter()
        .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)))
        .collect()
}

/// As [`compare`], and fails on a run that proves nothing.
pub fn check(attempts: &[Attempt], present: &BTreeSet<(i32, i64)>) -> anyhow::Result<Verdict> {
    let verdict = compare(attempts, present)?;
    anyhow::ensure!(
        verdict.acknowledged >= ACKNOWLEDGED_MIN,
        "only {} acknowledged rows: this run proves nothing",
        verdict.acknowledged
    );
    Ok(verdict)
}

/// Compares, and fails on what no replication mode permits: rows that no client sent or that were
/// refused, and a loss that is not the end of its timeline (which shows a fork rather than a cut
/// tail).
pub fn compare(attempts: &[Attempt], present: &BTreeSet<(i32, i64)>) -> anyhow::Result<Verdict> {
    let sent: BTreeSet<(i32, i64)> = attempts
        .iter()
        .map(|row| (row.writer, row.number))
        .collect();
    let writers: BTreeSet<i32> = sent.iter().map(|(writer, _)| *writer).collect();
    let invented: Vec<_> = present
        .iter()
        .filter(|(writer, _)| writers.contains(writer))
        .filter(|row| !sent.contains(row))
        .collect();
    anyhow::ensure!(invented.is_empty(), "rows that nobody sent: {invented:?}");
    let is_present = |row: &&Attempt| present.contains(&(row.writer, row.number));
    let mut refused = attempts
        .iter()
        .filter(|row| row.outcome == Outcome::Refused);
    let kept = refused.find(is_present);
    anyhow::ensure!(kept.is_none(), "refused, and there all the same: {kept:?}");
    let acknowledged: Vec<&Attempt> = attempts
        .iter()
        .filter(|row| row.is_acknowledged())
        .collect();
    let lost: Vec<Attempt> = acknowledged
        .iter()
        .filter(|row| !is_present(row))
        .map(|row| **row)
        .collect();
    assert_no_holes(&acknowledged, &lost, present)?;
    Ok(Verdict {
        acknowledged: acknowledged.len(),
        lost,
        unknown_present: attempts
            .iter()
            .filter(|row| row.outcome == Outcome::Unknown)
            .filter(is_present)
            .count(),
    })
}

/// On one timeline a later row of a writer is behind an earlier one in the WAL: if it is there, so
/// is the earlier one.
fn assert_no_holes(
    acknowledged: &[&Attempt],
    lost: &[Attempt],
    present: &BTreeSet<(i32, i64)>,
) -> anyhow::Result<()> {
    for gone in lost {
        let kept = acknowledged.iter().find(|row| {
            row.writer == gone.writer
                && row.timeline == gone.timeline
                && row.number > gone.number
                && present.contains(&(row.writer, row.number))
        });
        anyhow::ensure!(
            kept.is_none(),
            "{gone:?} is lost, but the later {kept:?} is there: a fork"
        );
    }
    Ok(())
}

impl Verdict {
    /// Fails unless every acknowledged row is there.
    pub fn assert_nothing_lost(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.lost.is_empty(),
            "{} acknowledged rows are lost: {:?}",
            self.lost.len(),
            self.lost.first()
        );
        Ok(())
    }

    /// Fails unless every lost row lies inside a range that the journal reports, and the range
    /// inside the bound of P3.
    pub fn assert_losses_reported(
        &self,
        journal: &[HistoryEntry],
        bytes_max: u64,
    ) -> anyhow::Result<()> {
        self.lost
            .iter()
            .try_for_each(|row| assert_loss_reported(row, journal, bytes_max))
    }
}

/// Fails unless that row lies inside a range that the journal reports, and the range inside the
/// bound of P3.
pub fn assert_loss_reported(
    row: &Attempt,
    journal: &[HistoryEntry],
    bytes_max: u64,
) -> anyhow::Result<()> {
    let entry = journal
        .iter()
        .find(|entry| lost_range_contains(entry, row))
        .with_context(|| format!("no lost range of the journal holds {row:?}: {journal:?}"))?;
    // Do not trust the journal's byte count: it must equal the size of the range that held the row.
    let (from, to) = (entry.lost_from_lsn, entry.lost_to_lsn);
    let bytes = from.zip(to).map(|(from, to)| from.bytes_behind(to));
    let bytes = bytes.context("a lost range without its ends")?;
    anyhow::ensure!(
        entry.lost_bytes == Some(bytes),
        "the range has {bytes} bytes: {entry:?}"
    );
    anyhow::ensure!(
        bytes <= bytes_max + WAL_PAGE_BYTES,
        "{bytes} bytes lost, more than {bytes_max}: {entry:?}"
    );
    Ok(())
}

/// The commit record lies between the two positions that the client saw, so the row counts as lost
/// if that interval overlaps the range. If the second position never arrived, only the first
/// applies.
fn lost_range_contains(entry: &HistoryEntry, row: &Attempt) -> bool {
    let (Some(from), Some(to), Some(before)) =
        (entry.lost_from_lsn, entry.lost_to_lsn, row.before_commit)
    else {
        return false;
    };
    let later_timeline = row
        .timeline
        .is_some_and(|timeline| timeline < entry.timeline);
    later_timeline && before < to && row.after_commit.is_none_or(|after| after > from)
}

/// Returns the most WAL written in any window of the given length, based on the positions that
/// clients saw.
pub fn peak_wal_bytes(attempts: &[Attempt], window: Duration) -> u64 {
    let mut seen: Vec<(Duration, Lsn)> = attempts
        .iter()
        .filter(|row| row.is_acknowledged())
        .filter_map(|row| Some((row.ended, row.after_commit.or(row.before_commit)?)))
        .collect();
    seen.sort();
    let mut first = 0;
    let mut most = 0;
    for last in 0..seen.len() {
        while seen[last].0.saturating_sub(seen[first].0) > window {
            first += 1;
        }
        most = most.max(seen[first].1.bytes_behind(seen[last].1));
    }
    most
}

/// Returns the journal with each loss of a `destroyed` member widened to the most that P3 permits:
/// `unheard_bytes` past its last known position. Losses measured from the data itself are
/// unchanged.
pub fn with_worst_case_losses(
    journal: &[HistoryEntry],
    destroyed: &[String],
    unheard_bytes: u64,
) -> Vec<HistoryEntry> {
    let mut journal = journal.to_vec();
    for entry in &mut journal {
        let was_destroyed = entry
            .previous_primary
            .as_ref()
            .is_some_and(|name| destroyed.contains(name));
        let Some(from) = entry.lost_from_lsn.or(entry.fork_lsn) else {
            continue;
        };
        if !was_destroyed || entry.lost_final == Some(true) {
            continue;
        }
        let to = Lsn(entry.lost_to_lsn.unwrap_or(from).0 + unheard_bytes);
        entry.lost_from_lsn = Some(from);
        entry.lost_to_lsn = Some(to);
        entry.lost_bytes = Some(from.bytes_behind(to));
    }
    journal
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn attempts(rows: i64) -> Vec<Attempt> {
        (1..=rows).map(Attempt::example).collect()
    }

    pub(super) fn present(rows: impl IntoIterator<Item = i64>) -> BTreeSet<(i32, i64)> {
        rows.into_iter().map(|number| (1, number)).collect()
    }

    fn lost_range(from: u64, to: u64) -> HistoryEntry {
        HistoryEntry::example(2, Some((from, to)))
    }

    #[test]
    fn a_lost_row_is_seen() -> anyhow::Result<()> {
        let verdict = check(&attempts(100), &present(1..=99))?;
        assert_eq!(verdict.lost.len(), 1);
        assert!(verdict.assert_nothing_lost().is_err());
        Ok(())
    }

    #[test]
    fn an_unsent_row_is_detected() {
        assert!(check(&attempts(100), &present(1..=101)).is_err());
    }

    #[test]
    fn a_refused_but_present_row_is_detected() {
        let mut refused = attempts(100);
        refused[99].outcome = Outcome::Refused;
        assert!(check(&refused, &present(1..=99)).is_ok());
        assert!(check(&refused, &present(1..=100)).is_err());
        refused[99].outcome = Outcome::Unknown;
        assert!(check(&refused, &present(1..=100)).is_ok());
    }

    #[test]
    fn a_hole_is_not_a_lost_tail() {
        assert!(check(&attempts(100), &present((1..=100).filter(|n| *n != 60))).is_err());
    }

    #[test]
    fn too_few_rows_prove_nothing() {
        assert!(check(&attempts(10), &present(1..=10)).is_err());
    }

    #[test]
    fn a_loss_must_be_reported_where_it_happened() -> anyhow::Result<()> {
        // Row 100 was inserted up to 10000 and committed before 10050.
        let verdict = check(&attempts(100), &present(1..=99))?;
        let reported = |from, to| verdict.assert_losses_reported(&[lost_range(from, to)], 1000);
        reported(10_000, 10_050)?;
        assert!(verdict.assert_losses_reported(&[], 1000).is_err());
        assert!(reported(9_000, 9_950).is_err());
        assert!(reported(10_060, 10_100).is_err());
        // The reported range may exceed the bound by one page, but no more.
        let reported_to = |to| verdict.assert_losses_reported(&[lost_range(9_000, to)], 1_050);
        reported_to(10_050 + 8_192)?;
        assert!(reported_to(10_050 + 8_193).is_err());
        Ok(())
    }

    #[test]
    fn the_busiest_stretch_is_measured() {
        assert_eq!(
            peak_wal_bytes(&attempts(100), Duration::from_millis(50)),
            500
        );
    }

    #[test]
    fn only_unknowable_losses_are_widened() {
        let range_of = |entry: HistoryEntry| {
            let entry = with_worst_case_losses(&[entry], &["n1".to_owned()], 50).remove(0);
            entry.lost_from_lsn.zip(entry.lost_to_lsn)
        };
        let range = |from, to| Some((Lsn(from), Lsn(to)));
        let read = HistoryEntry::example(2, Some((100, 130)));
        let estimated = HistoryEntry {
            lost_final: Some(false),
            ..read.clone()
        };
        let unknown = HistoryEntry::example(2, None);
        let of_another = HistoryEntry {
            previous_primary: Some("n3".to_owned()),
            ..unknown.clone()
        };
        assert_eq!(range_of(unknown), range(100, 150));
        assert_eq!(range_of(estimated), range(100, 180));
        assert_eq!(range_of(read), range(100, 130));
        assert_eq!(range_of(of_another), None);
    }
}
