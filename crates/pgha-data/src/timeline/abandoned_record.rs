//! An incomplete WAL record at the point where a new timeline begins.
//!
//! A primary flushes whole pages, so its WAL can end in the middle of a record. A standby waits for
//! the rest of that record, even on the next timeline, until the new primary has written that far.
//! This happens if the WAL ends with a segment or, before 13.19, 14.16, 15.11, 16.7 and 17.3, with
//! any page. A restart alone does not help, because the standby reads the same record again.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use pgha_core::{Lsn, TimelineId};

use super::{Ancestor, history_ahead, history_text, parse_history};
use crate::files::{At, FileError, sibling, sync_parent};
use crate::segment::{segment_bytes, segment_name};
use crate::wal_records::WalFiles;

/// Whether a standby that has replayed up to `at` has an incomplete record there, which a later
/// timeline has abandoned. `timeline` is its own, or the one that it streams.
pub fn has_abandoned_record(data_dir: &Path, timeline: TimelineId, at: Lsn) -> bool {
    let mut forks = forks(data_dir, timeline).into_iter();
    forks.any(|(parent, _)| {
        let bytes = || segment_bytes(&data_dir.join("pg_wal"));
        parent.switch == at
            && bytes().is_some_and(|bytes| open(data_dir, &parent, bytes).is_incomplete(at))
    })
}

/// Lets a stopped standby on timeline `own` skip such a record: gives it the beginning of the next
/// timeline's first segment, as a promotion would. PostgreSQL prefers that file, and streams the rest.
pub fn skip_abandoned_record(
    data_dir: &Path,
    own: TimelineId,
    segment_bytes: u64,
) -> Result<(), FileError> {
    for (parent, child) in forks(data_dir, own).into_iter().filter(|it| it.1 > own) {
        let path = |timeline| segment_path(data_dir, timeline, parent.switch, segment_bytes);
        let (from, to) = (path(parent.timeline), path(child));
        // Complete records after the fork must be replayed, or their loss would go unreported (P3).
        if to.exists() || !open(data_dir, &parent, segment_bytes).ends_within(parent.switch) {
            continue;
        }
        tracing::info!(at = %parent.switch, "skipping an incomplete WAL record of timeline {}", parent.timeline);
        let temporary = sibling(&to, "new");
        let length = parent.switch.0 % segment_bytes;
        let copy = || {
            let beginning = File::open(&from)?.take(length);
            let mut file = File::create(&temporary)?;
            io::copy(
                &mut beginning.chain(io::repeat(0)).take(segment_bytes),
                &mut file,
            )?;
            file.sync_all()?;
            fs::rename(&temporary, &to)
        };
        copy()
            .inspect_err(|_| drop(fs::remove_file(&temporary)))
            .at("copy", &from)?;
        sync_parent(&to)?;
    }
    Ok(())
}

/// The forks on the way to the timeline that PostgreSQL targets, each with the timeline that it begins.
fn forks(data_dir: &Path, own: TimelineId) -> Vec<(Ancestor, TimelineId)> {
    let target = history_ahead(data_dir, own).unwrap_or(own);
    let history = history_text(data_dir, target).and_then(|text| parse_history(target, &text));
    let ancestors = history.unwrap_or_default();
    let children = Vec::from_iter(
        ancestors
            .iter()
            .skip(1)
            .map(|it| it.timeline)
            .chain([target]),
    );
    ancestors.into_iter().zip(children).collect()
}

/// Opens the segments that the record at the parent's switch point needs, as far as they exist.
fn open(data_dir: &Path, parent: &Ancestor, segment_bytes: u64) -> WalFiles {
    let mut files = WalFiles::new(segment_bytes);
    for number in parent.switch.0 / segment_bytes.. {
        let begin = Lsn(number * segment_bytes);
        match File::open(segment_path(
            data_dir,
            parent.timeline,
            begin,
            segment_bytes,
        )) {
            Ok(file) => files.add(number, file),
            Err(_) => break,
        }
        if !files.is_incomplete(parent.switch) || !files.has_page(begin) {
            break;
        }
    }
    files
}

fn segment_path(data_dir: &Path, timeline: TimelineId, at: Lsn, segment_bytes: u64) -> PathBuf {
    let name = segment_name(timeline, at, segment_bytes);
    data_dir.join("pg_wal").join(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment::WAL_PAGE_BYTES;
    use crate::timeline::history_path;

    const SEGMENT: u64 = 1 << 20;

    /// Writes records of these lengths from segment 1 on, up to `end`. Returns where they begin.
    fn write_wal(data_dir: &Path, lengths: &[u32], end: u64) -> Vec<u64> {
        let (mut wal, mut starts) = (vec![0; usize::try_from(SEGMENT).unwrap()], Vec::new());
        let position = |wal: &[u8]| wal.len() as u64;
        let begin_page = |wal: &mut Vec<u8>, rest: u32| {
            let at = position(wal);
            if at.is_multiple_of(WAL_PAGE_BYTES) {
                wal.extend([[0; 8], at.to_ne_bytes()].concat());
                wal.extend(rest.to_ne_bytes());
                wal.resize(
                    wal.len() + if at.is_multiple_of(SEGMENT) { 20 } else { 4 },
                    0,
                );
            }
        };
        for length in lengths {
            begin_page(&mut wal, 0);
            let before: u64 = starts.last().copied().unwrap_or_default();
            starts.push(position(&wal));
            let header = [&length.to_ne_bytes()[..], &[0; 4], &before.to_ne_bytes()].concat();
            let bytes = header.into_iter().chain(std::iter::repeat(0xAA));
            for (byte, rest) in bytes.zip((1..=*length).rev()) {
                begin_page(&mut wal, rest);
                wal.push(byte);
            }
        }
        wal.truncate(usize::try_from(end).unwrap());
        fs::create_dir(data_dir.join("pg_wal")).unwrap();
        let size = usize::try_from(SEGMENT).unwrap();
        for (number, segment) in (0..).zip(wal.chunks(size)).skip(1) {
            let mut segment = segment.to_vec();
            segment.resize(size, 0);
            let path = segment_path(data_dir, TimelineId(1), Lsn(number * SEGMENT), SEGMENT);
            fs::write(path, segment).unwrap();
        }
        starts
    }

    #[test]
    fn only_an_incomplete_record_at_the_fork_is_skipped() {
        for (lengths, end, fork, is_skipped) in [
            (&[64, 20_000][..], SEGMENT + 16_384, 1, true),
            (&[64, 1_500_000], 2 * SEGMENT, 1, true),
            (&[64, 3_000_000], 3 * SEGMENT, 1, true),
            (&[20_000], SEGMENT + 8192, 0, true),
            // The data has diverged.
            (&[64, 1_500_000], 9 * SEGMENT, 1, false),
            (&[64, 64, 20_000], SEGMENT + 16_384, 1, false),
            // It ends at the fork, or before it.
            (&[64, 20_000], SEGMENT + 104, 1, false),
            (&[20_000, 20_000], SEGMENT + 8192, 1, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (dir, own) = (dir.path(), TimelineId(1));
            let at = Lsn(write_wal(dir, lengths, end)[fork]);
            assert!(!has_abandoned_record(dir, own, at));
            fs::write(
                history_path(dir, own.next()),
                format!("1\t{at}\tpromoted\n"),
            )
            .unwrap();
            for timeline in [own, own.next()] {
                assert_eq!(has_abandoned_record(dir, timeline, at), is_skipped);
            }
            let read = |timeline| fs::read(segment_path(dir, timeline, at, SEGMENT)).ok();
            let parent = read(own).unwrap();
            skip_abandoned_record(dir, own, SEGMENT).unwrap();
            let mut child = parent.clone();
            child[usize::try_from(at.0 - SEGMENT).unwrap()..].fill(0);
            assert!(
                read(own.next()) == is_skipped.then_some(child),
                "{lengths:?}"
            );
            assert!(read(own) == Some(parent));
        }
    }
}
