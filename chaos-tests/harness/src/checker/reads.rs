//! Checks the full-table reads that were made during a run.
//!
//! Every read goes to the primary, so it holds every row that was acknowledged before it was sent
//! and is not lost; and what it saw is there in the end, or lost and reported.

use std::collections::{BTreeMap, BTreeSet};

use pgha_core::Lsn;

use crate::load::Attempt;
use crate::reader::Read;
use crate::status::HistoryEntry;

/// Returns descriptions of the violations, at most one per read.
pub fn check(
    attempts: &[Attempt],
    reads: &[Read],
    present: &BTreeSet<(i32, i64)>,
    journal: &[HistoryEntry],
) -> Vec<String> {
    let rows = attempts
        .iter()
        .map(|row| ((row.writer, row.number), row))
        .collect();
    reads
        .iter()
        .filter_map(|read| {
            find_stale_read(attempts, read, present)
                .or_else(|| find_vanished_row(&rows, read, present, journal))
                .or_else(|| find_future_row(attempts, read))
        })
        .collect()
}

/// Finds a row that was acknowledged before the read and still exists, but was missing from the
/// result.
fn find_stale_read(
    attempts: &[Attempt],
    read: &Read,
    present: &BTreeSet<(i32, i64)>,
) -> Option<String> {
    let missing = attempts
        .iter()
        .filter(|row| row.is_acknowledged() && row.ended < read.sent)
        .filter(|row| present.contains(&(row.writer, row.number)))
        .find(|row| !read.rows.contains(row.writer, row.number))?;
    Some(format!(
        "a stale read: {missing:?} is not in what timeline {} gave from {:?} to {:?}",
        read.timeline, read.sent, read.ended
    ))
}

/// Finds a row that was read and is now gone, without a matching loss in the journal.
fn find_vanished_row(
    rows: &BTreeMap<(i32, i64), &Attempt>,
    read: &Read,
    present: &BTreeSet<(i32, i64)>,
    journal: &[HistoryEntry],
) -> Option<String> {
    let mut gone = read.rows.iter().filter(|row| !present.contains(row));
    let (writer, number) = gone.find(|(writer, number)| {
        let row = rows.get(&(*writer, *number));
        let own = row.filter(|row| row.timeline == Some(read.timeline));
        let before = own.and_then(|row| row.after_commit).unwrap_or(read.before);
        let behind = position_lower_bound(rows, read, *writer, *number);
        !journal.iter().any(|entry| {
            entry.timeline > read.timeline && lost_range_overlaps(entry, behind, before)
        })
    })?;
    Some(format!(
        "read once and gone later: row {number} of writer {writer}, seen on timeline {} before {}, \
         is in no lost range of {journal:?}",
        read.timeline, read.before
    ))
}

/// Returns a position that certainly precedes the row: the end of WAL at its insert, or at its
/// writer's previous acknowledged row on the same timeline.
fn position_lower_bound(
    rows: &BTreeMap<(i32, i64), &Attempt>,
    read: &Read,
    writer: i32,
    number: i64,
) -> Option<Lsn> {
    let earlier = rows.range((writer, i64::MIN)..=(writer, number)).rev();
    let on_timeline = earlier.filter(|(_, row)| row.timeline == Some(read.timeline));
    on_timeline.filter_map(|(_, row)| row.before_commit).next()
}

/// Returns true if the lost range overlaps the interval between the two positions.
fn lost_range_overlaps(entry: &HistoryEntry, behind: Option<Lsn>, before: Lsn) -> bool {
    let (Some(from), Some(to)) = (entry.lost_from_lsn, entry.lost_to_lsn) else {
        return false;
    };
    to > from && from < before && behind.is_none_or(|position| position < to)
}

/// Finds a row that was read before it was sent.
fn find_future_row(attempts: &[Attempt], read: &Read) -> Option<String> {
    let early = attempts
        .iter()
        .filter(|row| row.sent > read.ended)
        .find(|row| read.rows.contains(row.writer, row.number))?;
    Some(format!(
        "read before it was sent: {early:?}, {:?}",
        read.ended
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::tests::{attempts, present};
    use crate::load::Outcome;
    use proptest::prelude::*;
    use std::time::Duration;

    fn read(at_ms: u64, rows: impl IntoIterator<Item = i64>) -> Read {
        Read {
            sent: Duration::from_millis(at_ms),
            ended: Duration::from_millis(at_ms + 5),
            before: Lsn(at_ms * 10),
            timeline: 1,
            rows: rows.into_iter().map(|number| (1, number)).collect(),
        }
    }

    fn lost(timeline: u32, from: u64, to: u64) -> HistoryEntry {
        HistoryEntry::example(timeline, Some((from, to)))
    }

    #[test]
    fn a_stale_read_is_seen() {
        let all = attempts(20);
        let seen = |rows| check(&all, &[read(100, rows)], &present(1..=20), &[]);
        assert!(seen(1..=9).is_empty());
        // Row 10 was in flight, so it may or may not be visible.
        assert!(seen(1..=10).is_empty());
        assert!(!seen(1..=8).is_empty());
    }

    #[test]
    fn a_row_that_was_seen_and_is_gone_must_be_reported() {
        let all = attempts(20);
        let reads = [read(150, 1..=14)];
        let left = present((1..=20).filter(|n| *n != 14));
        assert!(!check(&all, &reads, &left, &[]).is_empty());
        assert!(check(&all, &reads, &left, &[lost(2, 1_400, 1_450)]).is_empty());
        // Another timeline, a range behind what was read, an empty range.
        for entry in [
            lost(1, 1_400, 1_450),
            lost(2, 1_600, 1_650),
            lost(2, 1_400, 1_400),
        ] {
            assert!(!check(&all, &reads, &left, &[entry]).is_empty());
        }
    }

    #[test]
    fn each_row_that_is_gone_has_to_be_in_a_range() {
        let all = attempts(20);
        // The range ends before row 14 was inserted, begins after row 10 was committed, and has
        // row 12.
        let journal = [lost(2, 1_150, 1_350)];
        let gone = |rows: &[i64]| {
            let left = present((1..=20).filter(|number| !rows.contains(number)));
            check(&all, &[read(150, 1..=14)], &left, &journal).len()
        };
        assert_eq!(gone(&[12]), 0);
        assert_eq!(gone(&[14]), 1);
        assert_eq!(gone(&[10]), 1);
        assert_eq!(gone(&[12, 14]), 1);
    }

    #[test]
    fn an_unacknowledged_row_lies_after_its_predecessor() {
        let mut all = attempts(20);
        all[13] = Attempt {
            outcome: Outcome::Unknown,
            before_commit: None,
            after_commit: None,
            timeline: None,
            ..all[13]
        };
        let left = present((1..=20).filter(|number| *number != 14));
        let wrong = |to| check(&all, &[read(150, 1..=14)], &left, &[lost(2, 1_150, to)]).len();
        assert_eq!(wrong(1_301), 0);
        assert_eq!(wrong(1_300), 1);
    }

    #[test]
    fn a_row_from_the_future_is_seen() {
        assert!(!check(&attempts(20), &[read(100, 1..=15)], &present(1..=20), &[]).is_empty());
    }

    proptest! {
        /// Reads from a single server always pass, and always fail if an acknowledged row is
        /// removed.
        #[test]
        fn a_missing_row_is_always_detected(at in 50_u64..400, gone in 1_i64..40) {
            let all = attempts(40);
            let there = |number: &i64| Attempt::example(*number).ended < Duration::from_millis(at);
            let rows: Vec<i64> = (1..=40).filter(there).collect();
            let whole = check(&all, &[read(at, rows.clone())], &present(1..=40), &[]);
            prop_assert_eq!(whole, Vec::<String>::new());
            let holed = rows.iter().copied().filter(|number| *number != gone);
            let blamed = !check(&all, &[read(at, holed)], &present(1..=40), &[]).is_empty();
            prop_assert_eq!(blamed, rows.contains(&gone));
        }
    }
}
