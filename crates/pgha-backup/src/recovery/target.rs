//! Resolves a PITR recovery target to a WAL position, and checks that the archive reaches it.
//!
//! PostgreSQL's `recovery_target_time` stops replay just before the first later commit. By then the
//! rest of that transaction has been replayed, so the files of a dropped database are gone. pgha
//! therefore stops after the last transaction that ended by the target time. Only a later record
//! proves that the time was passed and that nothing before it is missing.

use std::fs;

use anyhow::{Result, bail};
use jiff::Timestamp;
use pgha_core::Lsn;
use pgha_data::{TimedRecord, segment_number};
use pgha_node::rpc::progress::ProgressFn;
use tokio::time::Instant;

use crate::recovery::start::RestoreStart;
use crate::recovery::{PROGRESS_INTERVAL, StopPoint};
use crate::repository::continuity::SegmentIndex;
use crate::repository::wal::{ArchivedWal, SegmentTimes, Wal};

/// Where the replay of a restore stops.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedTarget {
    pub(crate) stop: StopPoint,
    /// A record that replay has to reach.
    pub(crate) must_reach: Option<Lsn>,
    /// The end time of the last transaction before the target.
    pub(crate) until: Option<Timestamp>,
    /// The last segment that replay may read, if that is not the one with `must_reach`.
    pub(crate) last_segment: Option<u64>,
}

impl ResolvedTarget {
    /// A target that is known without reading the WAL.
    pub(crate) const fn at(stop: StopPoint) -> Self {
        Self {
            must_reach: match stop {
                StopPoint::After(lsn) => Some(lsn),
                _ => None,
            },
            stop,
            until: None,
            last_segment: None,
        }
    }
}

/// Finds the LSN of the last restore point with this name.
pub(crate) async fn find_restore_point(
    files: &mut ArchivedWal,
    start: &RestoreStart,
    name: &str,
    on_progress: &ProgressFn<'_>,
) -> Result<Lsn> {
    let newest = start.newest_wal_file.as_deref();
    let newest = newest.and_then(|name| segment_number(name, files.segment_bytes));
    let mut last = newest.unwrap_or(start.backup.end.0 / files.segment_bytes);
    // The additional WAL directory may have later segments.
    while files.read_segment(last + 1).await?.is_some() {
        last += 1;
    }
    let (first, mut last_progress) = (
        start.oldest_backup_end.0 / files.segment_bytes,
        Instant::now(),
    );
    for number in (first..=last).rev() {
        if last_progress.elapsed() > PROGRESS_INTERVAL {
            last_progress = Instant::now();
            let left = number - first + 1;
            on_progress(format!(
                "searching for the restore point: {left} WAL files left"
            ));
        }
        let exists = files.read_segment(number).await?.is_some();
        if let Some(at) = files.open.restore_point(number, name).filter(|_| exists) {
            return Ok(at);
        }
    }
    bail!(
        "restore point {name} not found in the repository: it may predate the oldest backup or \
         not be archived yet. To give a time, write it as 2026-12-24 18:00"
    )
}

/// Resolves a target time, or the end of the archive if `time` is `None`.
pub(crate) async fn find(
    files: &mut ArchivedWal,
    start: &RestoreStart,
    time: Option<Timestamp>,
) -> Result<ResolvedTarget> {
    let first = start.backup.end.0 / files.segment_bytes;
    let micros = time.map_or(i64::MAX, Timestamp::as_microsecond);
    let found = search(files, first, micros).await?;
    let last = found.last.filter(|last| last.at >= start.backup.end);
    let until = last.and_then(|last| Timestamp::from_microsecond(last.micros).ok());
    if let Some(last) = last {
        check_continuous(files, start, last.at).await?;
    }
    if !found.has_later_record {
        if is_gap(files, start, found.end).await? {
            bail!(gap_error(files, start, found.end).await);
        }
        if let Some(time) = time {
            let target = last.map_or_else(|| start.backup.label.clone(), |it| it.at.to_string());
            bail!(
                "the repository has nothing later than {time}, so changes from shortly before that \
                 time may also be missing: use `--to {target}`, the latest available recovery target"
            );
        }
    }
    let stop = match (time, last) {
        // Beyond a fork, the old timeline has changes that this history discarded.
        (None, _) if files.fork.is_none() => StopPoint::Never,
        (Some(time), _) if !found.is_complete => StopPoint::Time(time),
        (_, Some(last)) => StopPoint::After(last.at),
        (_, None) => StopPoint::Consistent,
    };
    Ok(ResolvedTarget {
        stop,
        must_reach: last.map(|last| last.at),
        until,
        last_segment: (!found.is_complete).then_some(found.end),
    })
}

#[derive(Debug, PartialEq, Eq)]
struct SearchResult {
    /// The last transaction that ended by the target time.
    last: Option<TimedRecord>,
    /// Whether a record after the target time exists.
    has_later_record: bool,
    /// Whether no segment between `last` and the later record was truncated.
    is_complete: bool,
    /// The first segment with a later record, or the first missing one.
    end: u64,
}

/// Searches exponentially for a segment that is too late or missing, then bisects. A segment may
/// hold only part of a long transaction, so the last steps go back one segment at a time.
async fn search(wal: &mut impl Wal, first: u64, micros: i64) -> Result<SearchResult> {
    let is_later = |record: &TimedRecord| record.micros > micros;
    let is_earlier = |segment: Option<SegmentTimes>| {
        segment.is_some_and(|segment| !segment.times.iter().any(is_later))
    };
    let (mut low, mut high, mut step) = (first, first + 1, 1);
    while is_earlier(wal.read_segment(high).await?) {
        step *= 2;
        (low, high) = (high, high + step);
    }
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        match is_earlier(wal.read_segment(middle).await?) {
            true => low = middle,
            false => high = middle,
        }
    }
    let mut found = SearchResult {
        last: None,
        has_later_record: false,
        is_complete: true,
        end: high,
    };
    for number in (first..=high).rev() {
        let Some(SegmentTimes { times, is_complete }) = wal.read_segment(number).await? else {
            continue;
        };
        let later = times.iter().position(is_later);
        found.is_complete &= is_complete || later.is_some() || !found.has_later_record;
        found.has_later_record |= later.is_some();
        let before = &times[..later.unwrap_or(times.len())];
        found.last = before
            .iter()
            .rfind(|record| record.ends_transaction)
            .copied();
        if found.last.is_some() {
            break;
        }
    }
    Ok(found)
}

/// Fails unless the archive has every segment from the backup up to `lsn`. The search for a time
/// can jump over a gap.
pub(crate) async fn check_continuous(
    files: &mut ArchivedWal,
    start: &RestoreStart,
    lsn: Lsn,
) -> Result<()> {
    let (bytes, mut index) = (files.segment_bytes, SegmentIndex::default());
    index.corrupt.clone_from(&start.damage.wal_files);
    let mut next = start.backup.start.0 / bytes;
    loop {
        next = index
            .first_missing(&start.archive, &start.history, next, bytes)
            .await?;
        if next > lsn.0 / bytes {
            return Ok(());
        }
        // It may have been repaired, or be in a second repository or the additional WAL directory.
        if files.read_segment(next).await?.is_none() {
            bail!(gap_error(files, start, next).await);
        }
        next += 1;
    }
}

/// Whether the unreadable segment `end` is damage, rather than the end of the WAL.
async fn is_gap(files: &ArchivedWal, start: &RestoreStart, end: u64) -> Result<bool> {
    let (bytes, history) = (files.segment_bytes, &start.history);
    let more = files
        .more_wal
        .iter()
        .flat_map(fs::read_dir)
        .flatten()
        .flatten();
    let more = more.map(|file| file.file_name().to_string_lossy().replace(".partial", ""));
    let is_later = |name: String| {
        segment_number(&name, bytes)
            .is_some_and(|it| it >= end && history.segment_name(it, bytes) == name)
    };
    if files.is_corrupt(end) || more.chain(start.newest_wal_file.clone()).any(is_later) {
        return Ok(true);
    }
    // The last timeline may have no segment yet.
    let mut index = SegmentIndex::default();
    for number in end..history.last_fork().0 / bytes {
        if index
            .first_missing(&start.archive, history, number, bytes)
            .await?
            > number
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Names a segment that cannot be read, and the last target before it.
pub(super) async fn gap_error(files: &mut ArchivedWal, start: &RestoreStart, gap: u64) -> String {
    let (bytes, end) = (files.segment_bytes, start.backup.end);
    let mut target = start.backup.label.clone();
    for number in (end.0 / bytes..gap).rev() {
        let times = files
            .read_segment(number)
            .await
            .ok()
            .flatten()
            .map(|it| it.times);
        let is_last = |it: &TimedRecord| it.ends_transaction && it.at >= end;
        if let Some(last) = times.unwrap_or_default().into_iter().rfind(is_last) {
            target = last.at.to_string();
            break;
        }
    }
    let advice = match end.0 <= gap * bytes {
        true => format!("use `--to {target}` to stop before it"),
        false => format!("choose a target before the start of backup {target}"),
    };
    format!(
        "{}, so recovery past it requires a later backup: {advice}",
        files.describe_gap(gap)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// WAL segments as lists of timestamps; `None` is a missing segment. Each record's LSN equals
    /// its timestamp.
    struct FakeWal(Vec<Option<Vec<i64>>>);

    impl Wal for FakeWal {
        async fn read_segment(&mut self, number: u64) -> Result<Option<SegmentTimes>> {
            let file = self.0.get(usize::try_from(number).expect("small"));
            let times = file.cloned().flatten();
            Ok(times.map(|times| SegmentTimes {
                times: times.into_iter().map(record).collect(),
                is_complete: true,
            }))
        }
    }

    /// A negative time stands for a checkpoint record.
    fn record(time: i64) -> TimedRecord {
        TimedRecord {
            at: Lsn(time.unsigned_abs()),
            micros: time.abs(),
            ends_transaction: time > 0,
        }
    }

    #[tokio::test]
    async fn the_last_transaction_up_to_a_time_is_found() {
        let files = [
            Some(vec![10, 12]),
            Some(vec![20]),
            // A long transaction writes.
            Some(vec![]),
            Some(vec![]),
            Some(vec![]),
            Some(vec![-50]),
            Some(vec![60, 62]),
            Some(vec![]),
            Some(vec![80]),
        ];
        let search_in = async |files: &[Option<Vec<i64>>], micros| {
            let found = search(&mut FakeWal(files.to_vec()), 0, micros).await;
            let found = found.expect("read");
            (found.last.map(|last| last.micros), found.has_later_record)
        };
        assert_eq!(search_in(&files, 9).await, (None, true));
        let found = [
            (10, 10),
            (19, 12),
            (20, 20),
            (49, 20),
            (59, 20),
            (61, 60),
            (79, 62),
        ];
        for (micros, last) in found {
            let found = search_in(&files, micros).await;
            assert_eq!(found, (Some(last), true), "{micros}");
        }
        assert_eq!(search_in(&files, 80).await, (Some(80), false));
        assert_eq!(search_in(&files, i64::MAX).await, (Some(80), false));
        let mut gap = files.to_vec();
        gap[1] = None;
        assert_eq!(search_in(&gap, 70).await, (Some(12), false));
        assert_eq!(search_in(&gap, 11).await, (Some(10), true));
    }
}
