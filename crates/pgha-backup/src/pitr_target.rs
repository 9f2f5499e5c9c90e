//! Resolves a PITR recovery target to a WAL position, and checks that the archive reaches it.
//!
//! PostgreSQL's `recovery_target_time` stops replay just before the first later commit. By then the
//! rest of that transaction has been replayed, so the files of a dropped database are gone. pgha
//! therefore stops after the last transaction that ended by the target time. Only a later record
//! proves that the time was passed and that nothing before it is missing.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use pgha_core::Lsn;
use pgha_data::{ControlData, TimedRecord, WalFiles, segment_name, segment_number};
use pgha_node::rpc::progress::ProgressFn;
use tokio::time::Instant;

use crate::history::RestoreStart;
use crate::recovery::{PROGRESS_INTERVAL, Purpose, Recovery, StopPoint};

const WAL_FETCH_TIMEOUT: Duration = Duration::from_secs(600);

/// Where the replay of a restore stops.
#[derive(Debug)]
pub(crate) struct ResolvedTarget {
    pub(crate) stop: StopPoint,
    /// A record that replay has to reach.
    pub(crate) must_reach: Option<Lsn>,
    /// The end time of the last transaction before the target.
    pub(crate) until: Option<Timestamp>,
}

impl ResolvedTarget {
    /// A target that is known without reading the WAL.
    pub(crate) const fn at(stop: StopPoint) -> Self {
        Self {
            stop,
            must_reach: None,
            until: None,
        }
    }
}

/// Finds the LSN of the last restore point with this name.
pub(crate) async fn find_restore_point(
    recovery: &Recovery,
    start: &RestoreStart,
    name: &str,
    on_progress: &ProgressFn<'_>,
) -> Result<Lsn, String> {
    let mut files = ArchivedWal::new(recovery, start)?;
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
    Err(format!(
        "restore point {name} not found in the repository: it may predate the oldest backup or not be archived yet"
    ))
}

/// Resolves a target time, or the end of the archive if `time` is `None`.
pub(crate) async fn find(
    recovery: &Recovery,
    start: &RestoreStart,
    time: Option<Timestamp>,
) -> Result<ResolvedTarget, String> {
    let mut files = ArchivedWal::new(recovery, start)?;
    let first = start.backup.end.0 / files.segment_bytes;
    let micros = time.map_or(i64::MAX, Timestamp::as_microsecond);
    let found = search(&mut files, first, micros).await?;
    let last = found.last.filter(|last| last.at >= start.backup.end);
    let until = last.and_then(|last| Timestamp::from_microsecond(last.micros).ok());
    if !found.has_later_record {
        let target = match last {
            Some(last) => last.at.to_string(),
            None => start.backup.label.clone(),
        };
        files.check_wal_end(found.end, time, &target)?;
    }
    let stop = match (time, last) {
        (None, _) => StopPoint::Never,
        (Some(time), _) if !found.is_complete => StopPoint::Time(time),
        (Some(_), Some(last)) => StopPoint::After(last.at),
        (Some(_), None) => StopPoint::Consistent,
    };
    Ok(ResolvedTarget {
        stop,
        must_reach: last.map(|last| last.at),
        until,
    })
}

/// The timestamped records of a WAL segment.
struct SegmentTimes {
    times: Vec<TimedRecord>,
    /// Whether the whole segment was read.
    is_complete: bool,
}

trait Wal {
    /// Reads a segment's timestamps. Returns `None` if the segment is missing.
    fn read_segment(
        &mut self,
        number: u64,
    ) -> impl Future<Output = Result<Option<SegmentTimes>, String>> + Send;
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
async fn search(wal: &mut impl Wal, first: u64, micros: i64) -> Result<SearchResult, String> {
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

/// The WAL that follows a backup.
struct ArchivedWal<'a> {
    recovery: &'a Recovery,
    /// A data directory of the same PostgreSQL cluster.
    data_dir: &'a Path,
    start: &'a RestoreStart,
    segment_bytes: u64,
    open: WalFiles,
}

impl Wal for ArchivedWal<'_> {
    async fn read_segment(&mut self, number: u64) -> Result<Option<SegmentTimes>, String> {
        // The last record of a file may end in the next one.
        self.open.retain(number..=number + 1);
        let Some(file) = self.fetch(number).await? else {
            return Ok(None);
        };
        self.open.add(number, file);
        let (times, is_complete) = self.open.timed_records(number);
        Ok(Some(SegmentTimes { times, is_complete }))
    }
}

impl<'a> ArchivedWal<'a> {
    fn new(recovery: &'a Recovery, start: &'a RestoreStart) -> Result<Self, String> {
        let copied = &recovery.data_dir;
        let data_dir = match copied.join("PG_VERSION").exists() {
            true => copied,
            false => recovery.beside.as_ref().unwrap_or(copied),
        };
        let control = ControlData::read(&recovery.installation, data_dir);
        let control = control.map_err(|error| error.to_string())?;
        let segment_bytes = control.wal_segment_bytes;
        Ok(Self {
            recovery,
            data_dir,
            start,
            segment_bytes,
            open: WalFiles::new(segment_bytes),
        })
    }

    async fn fetch(&self, number: u64) -> Result<Option<File>, String> {
        let tool = &self.recovery.tool;
        let fetched = tool.directory.join("moment.wal");
        for name in self.names(number) {
            let found = tool
                .fetch_wal(&name, self.data_dir, &fetched, WAL_FETCH_TIMEOUT)
                .await;
            if found.map_err(|failure| failure.text)? {
                let file = File::open(&fetched);
                let _ = fs::remove_file(&fetched);
                let file = file.map_err(|error| format!("{}: {error}", fetched.display()));
                return file.map(Some);
            }
            let more = self.recovery.more_wal.iter();
            let mut more =
                more.flat_map(|more| [more.join(&name), more.join(format!("{name}.partial"))]);
            if let Some(file) = more.find_map(|path| File::open(path).ok()) {
                return Ok(Some(file));
            }
        }
        Ok(None)
    }

    /// The possible file names of a segment. The newest timeline takes precedence.
    fn names(&self, number: u64) -> impl Iterator<Item = String> {
        let begin = Lsn(number * self.segment_bytes);
        let end = Lsn(begin.0 + self.segment_bytes);
        let timelines = self.start.history.timelines_between(begin, end).into_iter();
        let bytes = self.segment_bytes;
        timelines.map(move |timeline| segment_name(timeline, begin, bytes))
    }

    /// Fails if the archive continues after a missing segment, or ends before `time`. `target` is
    /// the last reachable recovery target.
    fn check_wal_end(&self, end: u64, time: Option<Timestamp>, target: &str) -> Result<(), String> {
        let newest = self.start.newest_wal_file.as_deref();
        let newest = newest.and_then(|name| segment_number(name, self.segment_bytes));
        let missing = self.names(end).next().unwrap_or_default();
        if newest.is_some_and(|newest| newest > end) {
            return Err(format!(
                "WAL file {missing} is missing from the repository, so recovery past it requires \
                 a later backup: use `--to {target}` to stop before the gap"
            ));
        }
        let Some(time) = time else {
            return Ok(());
        };
        let hint = match self.recovery.purpose {
            Purpose::NewCluster => "use `--to latest` to recover everything available".to_owned(),
            _ => format!(
                "run `pgha-ctl backup check`, or use `--to {target}`, the latest available recovery target"
            ),
        };
        Err(format!(
            "the repository has nothing later than {time}, so changes from shortly before that \
             time may also be missing: {hint}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// WAL segments as lists of timestamps; `None` is a missing segment. Each record's LSN equals
    /// its timestamp.
    struct FakeWal(Vec<Option<Vec<i64>>>);

    impl Wal for FakeWal {
        async fn read_segment(&mut self, number: u64) -> Result<Option<SegmentTimes>, String> {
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
