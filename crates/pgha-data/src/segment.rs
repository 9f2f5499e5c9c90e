//! WAL segment files (manual, 30.5 "WAL Internals"): naming them, reading them and counting their
//! commits.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use pgha_core::{Lsn, TimelineId};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Command;

use crate::Installation;

/// The WAL page size of every packaged PostgreSQL (`XLOG_BLCKSZ`).
pub const WAL_PAGE_BYTES: u64 = 8192;
/// Each page begins with a header, the first page of a segment with a longer one
/// (`xlog_internal.h`).
pub const PAGE_HEADER_BYTES: u64 = 24;
/// The size of the long header on the first page of a segment.
pub const SEGMENT_HEADER_BYTES: u64 = 40;
/// Records begin at multiples of this (`MAXIMUM_ALIGNOF`).
pub const ALIGNMENT_BYTES: u64 = 8;

const SEGMENT_BYTES_MIN: u64 = 1 << 20;

/// The length of a WAL segment. All segments have the same length; a shorter file is an
/// incomplete copy (manual, `initdb --wal-segsize`: 1 MB to 1 GB). `None` if there is no segment.
pub fn segment_bytes(wal_dir: &Path) -> Option<u64> {
    let entries = fs::read_dir(wal_dir).ok()?.flatten();
    let is_segment = |name: &str| name.len() == 24 && name.bytes().all(|b| b.is_ascii_hexdigit());
    entries
        .filter(|entry| entry.file_name().to_str().is_some_and(is_segment))
        .filter_map(|entry| Some(fs::metadata(entry.path()).ok()?.len()))
        .filter(|bytes| bytes.is_power_of_two() && *bytes >= SEGMENT_BYTES_MIN)
        .max()
}

/// The name of the segment that contains this position.
pub fn segment_name(timeline: TimelineId, position: Lsn, segment_bytes: u64) -> String {
    let segment = position.0 / segment_bytes;
    let segments_per_file_id = (1 << 32) / segment_bytes;
    let (high, low) = (
        segment / segments_per_file_id,
        segment % segments_per_file_id,
    );
    format!("{:08X}{high:08X}{low:08X}", timeline.0)
}

/// Parses the segment number from a WAL file name.
pub fn segment_number(name: &str, segment_bytes: u64) -> Option<u64> {
    if name.len() != 24 {
        return None;
    }
    let part = |range| u64::from_str_radix(name.get(range)?, 16).ok();
    Some(part(8..16)? * ((1 << 32) / segment_bytes) + part(16..24)?)
}

/// Where the first missing segment begins, counted from the segment that contains `from`.
/// `None` if the length of a segment is unknown.
pub fn first_missing(wal_dir: &Path, timeline: TimelineId, from: Lsn) -> Option<Lsn> {
    let bytes = segment_bytes(wal_dir)?;
    let mut begin = from.0 / bytes * bytes;
    while wal_dir
        .join(segment_name(timeline, Lsn(begin), bytes))
        .exists()
    {
        begin = begin.checked_add(bytes)?;
    }
    Some(Lsn(begin))
}

/// How much WAL is compared, if available.
const TAIL_BYTES: u64 = 1 << 20;
/// A shorter tail may be just a segment header, which proves little.
const TAIL_BYTES_MIN: u64 = 64 << 10;

/// Where the files of all timelines first lack the WAL from `from` to `to`, because one is missing or cut short.
pub fn first_gap(
    wal_dir: &Path,
    (from, to): (Lsn, Lsn),
    segment_bytes: u64,
) -> io::Result<Option<Lsn>> {
    let mut lengths = BTreeMap::new();
    for entry in fs::read_dir(wal_dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if let Some(number) = name
            .to_str()
            .and_then(|it| segment_number(it, segment_bytes))
        {
            let length = lengths.entry(number).or_default();
            *length = entry.path().metadata()?.len().max(*length);
        }
    }
    let mut numbers = from.0 / segment_bytes..to.0.div_ceil(segment_bytes);
    Ok(numbers.find_map(|number| {
        let start = number * segment_bytes;
        let end = start + lengths.get(&number).copied().unwrap_or(0);
        (end < to.0.min(start + segment_bytes)).then_some(Lsn(end))
    }))
}

/// Returns the WAL before `end`, and where it begins. `None` if its file is gone.
pub fn wal_before(data_dir: &Path, timeline: TimelineId, end: Lsn) -> Option<(Lsn, Vec<u8>)> {
    let segment_bytes = segment_bytes(&data_dir.join("pg_wal"))?;
    let segment = end.0.checked_sub(1)? / segment_bytes * segment_bytes;
    let read = |from: u64| {
        Some((
            Lsn(from),
            wal_between(data_dir, &[timeline], Lsn(from), end)?,
        ))
    };
    if end.0 - segment < TAIL_BYTES_MIN
        && let Some(longer) = segment.checked_sub(TAIL_BYTES_MIN).and_then(read)
    {
        return Some(longer);
    }
    read(segment.max(end.0.saturating_sub(TAIL_BYTES)))
}

/// Returns the WAL between two positions. The file of each segment may be that of any of these
/// timelines: a new timeline begins with a copy of the segment in which it leaves the old one.
/// `None` if a file is gone.
pub fn wal_between(
    data_dir: &Path,
    timelines: &[TimelineId],
    from: Lsn,
    to: Lsn,
) -> Option<Vec<u8>> {
    let wal_dir = data_dir.join("pg_wal");
    let segment_bytes = segment_bytes(&wal_dir)?;
    let length = to.0.checked_sub(from.0).filter(|n| *n <= 2 * TAIL_BYTES)?;
    let mut bytes = vec![0; usize::try_from(length).ok()?];
    let (mut at, mut rest) = (from.0, &mut bytes[..]);
    while !rest.is_empty() {
        let offset = at % segment_bytes;
        let here = usize::try_from(segment_bytes - offset)
            .ok()?
            .min(rest.len());
        let (part, after) = rest.split_at_mut(here);
        let file = |timeline: &TimelineId| {
            File::open(wal_dir.join(segment_name(*timeline, Lsn(at), segment_bytes))).ok()
        };
        let read: io::Result<()> = timelines.iter().find_map(file)?.read_exact_at(part, offset);
        read.ok()?;
        at += here as u64;
        rest = after;
    }
    Some(bytes)
}

/// Builds a `pg_waldump` command that reads from `from` to `to`, with piped output.
pub(crate) fn waldump(
    installation: &Installation,
    wal_dir: &Path,
    timeline: TimelineId,
    (from, to): (Lsn, Lsn),
    options: &[&str],
) -> std::process::Command {
    let mut command = std::process::Command::new(installation.binary("pg_waldump"));
    command
        .arg("--path")
        .arg(wal_dir)
        .arg(format!("--timeline={timeline}"))
        .arg(format!("--start={from}"))
        .arg(format!("--end={to}"))
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.args(options);
    // Without file names, it reads the segment size from any segment, even a preallocated one.
    if let Some(bytes) = segment_bytes(wal_dir) {
        let last = Lsn(to.0.saturating_sub(1)).max(from);
        command.args([from, last].map(|at| segment_name(timeline, at, bytes)));
    }
    command
}

/// Matches `COMMIT_PREPARED` as well.
const COMMIT: &str = "desc: COMMIT";
/// The message of `pg_waldump` if WAL ends inside the last page of the range.
const END_OF_WAL_MESSAGE: &str = "error in WAL record at ";

/// Counts the commits of a stopped PostgreSQL between `from` and `to` on the timeline. Returns
/// `None` if they cannot be counted within `limit`, so that a rejoining member is not delayed.
pub async fn commits_between(
    installation: &Installation,
    data_dir: &Path,
    timeline: TimelineId,
    (from, to): (Lsn, Lsn),
    limit: Duration,
) -> Option<u64> {
    if from >= to {
        return Some(0);
    }
    let wal_dir = data_dir.join("pg_wal");
    // `pg_waldump` waits five seconds for a missing segment.
    if first_missing(&wal_dir, timeline, from).is_some_and(|missing| missing < to) {
        return None;
    }
    let options = ["--rmgr=Transaction"];
    let dump = waldump(installation, &wal_dir, timeline, (from, to), &options);
    let mut dump = Command::from(dump).kill_on_drop(true).spawn().ok()?;
    let (records, mut errors) = (dump.stdout.take()?, dump.stderr.take()?);
    let count = async {
        let mut records = BufReader::new(records).lines();
        let mut commits = 0;
        while let Some(record) = records.next_line().await.ok()? {
            commits += u64::from(record.contains(COMMIT));
        }
        let mut stderr = String::new();
        errors.read_to_string(&mut stderr).await.ok()?;
        let read_all = dump.wait().await.ok()?.success() || stderr.contains(END_OF_WAL_MESSAGE);
        read_all.then_some(commits)
    };
    tokio::time::timeout(limit, count).await.ok()?
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_gap_begins_where_no_timeline_has_the_wal() {
        const MIB: u64 = 1 << 20;
        let wal = tempfile::tempdir().unwrap();
        for (timeline, number, length) in [
            (1, 1, MIB),
            (1, 2, 0),
            (2, 2, MIB),
            (2, 3, 100),
            (2, 5, MIB),
        ] {
            let name = segment_name(TimelineId(timeline), Lsn(number * MIB), MIB);
            File::create(wal.path().join(name))
                .unwrap()
                .set_len(length)
                .unwrap();
        }
        let gap = |from, to| first_gap(wal.path(), (Lsn(from), Lsn(to)), MIB).unwrap();
        assert_eq!(gap(MIB + 40, 3 * MIB + 100), None);
        assert_eq!(gap(MIB + 40, 3 * MIB + 101), Some(Lsn(3 * MIB + 100)));
        assert_eq!(gap(4 * MIB, 5 * MIB + 8), Some(Lsn(4 * MIB)));
        assert_eq!(gap(5 * MIB, 6 * MIB), None);
    }

    #[test]
    fn segments_are_named_as_postgresql_names_them() {
        let named = |lsn: &str, bytes| {
            let lsn = lsn.parse().expect("an LSN");
            segment_name(TimelineId(26), lsn, bytes)
        };
        assert_eq!(named("0/50625A0", 16 << 20), "0000001A0000000000000005");
        assert_eq!(named("2/FF000000", 16 << 20), "0000001A00000002000000FF");
        assert_eq!(named("2/FF000000", 1 << 30), "0000001A0000000200000003");
        assert_eq!(named("3/0", 1 << 30), "0000001A0000000300000000");
    }

    #[test]
    fn the_first_missing_segment_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let bytes = 1 << 20;
        let (timeline, from) = (TimelineId(1), Lsn(0x20_0100));
        assert_eq!(first_missing(dir.path(), timeline, from), None);
        for begin in [0x20_0000, 0x30_0000, 0x50_0000] {
            let name = segment_name(timeline, Lsn(begin), bytes);
            fs::write(dir.path().join(name), vec![0; 1 << 20]).unwrap();
        }
        assert_eq!(
            first_missing(dir.path(), timeline, from),
            Some(Lsn(0x40_0000))
        );
        let boundary = Lsn(0x40_0000);
        assert_eq!(
            first_missing(dir.path(), timeline, boundary),
            Some(boundary)
        );
    }

    const SEGMENT: u64 = 1 << 20;

    /// Creates 1 MB segments, each filled with a distinct byte.
    fn directory(segments: &[(u32, u64, u8)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("pg_wal")).unwrap();
        for (timeline, number, filling) in segments {
            let name = segment_name(TimelineId(*timeline), Lsn(number * SEGMENT), SEGMENT);
            fs::write(
                dir.path().join("pg_wal").join(name),
                vec![*filling; 1 << 20],
            )
            .unwrap();
        }
        dir
    }

    #[test]
    fn tail_near_segment_start_includes_previous_segment() {
        let dir = directory(&[(1, 2, 2), (1, 3, 3)]);
        let before = |end: u64| wal_before(dir.path(), TimelineId(1), Lsn(end));
        let (from, bytes) = before(3 * SEGMENT + 40).unwrap();
        assert_eq!(from, Lsn(3 * SEGMENT - TAIL_BYTES_MIN));
        assert_eq!((bytes[0], *bytes.last().unwrap()), (2, 3));
        // There is no previous segment.
        let (from, bytes) = before(2 * SEGMENT + 40).unwrap();
        assert_eq!((from, bytes), (Lsn(2 * SEGMENT), vec![2; 40]));
        let (from, bytes) = before(4 * SEGMENT).unwrap();
        assert_eq!((from, bytes.len()), (Lsn(3 * SEGMENT), 1 << 20));
        assert_eq!(before(5 * SEGMENT), None);
    }

    #[test]
    fn reads_segment_from_any_given_timeline() {
        let dir = directory(&[(1, 2, 2), (2, 3, 3)]);
        let (from, to) = (Lsn(3 * SEGMENT - 1), Lsn(3 * SEGMENT + 1));
        let read = |timelines: &[u32]| {
            let timelines: Vec<_> = timelines.iter().copied().map(TimelineId).collect();
            wal_between(dir.path(), &timelines, from, to)
        };
        assert_eq!(read(&[1, 2]), Some(vec![2, 3]));
        assert_eq!(read(&[1]), None);
        assert_eq!(wal_between(dir.path(), &[TimelineId(1)], to, from), None);
    }
}
