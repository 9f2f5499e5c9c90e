//! The first WAL segment of a new timeline, on a standby that was stopped while it received it.
//!
//! That segment begins as a copy of its parent's, and is streamed from its start. PostgreSQL
//! prefers it at the next start even if it ends before the switch point. It then misses WAL that it
//! has replayed, and without an upstream never becomes consistent.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;

use pgha_core::TimelineId;

use super::{histories, history_path, parse_history};
use crate::files::{FileError, remove_durably};
use crate::segment::segment_name;

/// The first record of a timeline begins within this many bytes after the switch point.
const BEYOND_SWITCH: u64 = 8192;

/// Removes the first segments of timelines above `own` that hold nothing but the beginning of their
/// parent's segment.
pub fn remove_partial_segments(
    data_dir: &Path,
    own: TimelineId,
    segment_bytes: u64,
) -> Result<(), FileError> {
    for (timeline, _) in histories(data_dir)?
        .into_iter()
        .rev()
        .filter(|it| it.0 > own)
    {
        let history = fs::read_to_string(history_path(data_dir, timeline)).unwrap_or_default();
        let Some(parent) = parse_history(timeline, &history)
            .ok()
            .and_then(|mut it| it.pop())
        else {
            continue;
        };
        let path = |timeline| {
            data_dir
                .join("pg_wal")
                .join(segment_name(timeline, parent.switch, segment_bytes))
        };
        let switch = parent.switch.0 % segment_bytes;
        let written = |timeline| {
            let (file, mut bytes) = (File::open(path(timeline)).ok()?, Vec::new());
            file.take(switch + BEYOND_SWITCH)
                .read_to_end(&mut bytes)
                .ok()?;
            bytes.truncate(
                bytes
                    .iter()
                    .rposition(|byte| *byte != 0)
                    .map_or(0, |at| at + 1),
            );
            Some(bytes)
        };
        let copy = written(timeline).filter(|bytes| (bytes.len() as u64) < switch);
        if copy.is_some_and(|copy| written(parent.timeline).is_some_and(|it| it.starts_with(&copy)))
        {
            tracing::info!(file = %path(timeline).display(), "removing an incomplete copy of a WAL segment");
            remove_durably(&path(timeline))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_segment_without_wal_of_its_own_is_removed() {
        for (parent, child, own, is_kept) in [
            ("abcdef", "ab\0\0\0\0", 2, false),
            ("abcdef", "\0\0\0\0\0\0", 2, false),
            ("abcdef", "abcdX\0", 2, true),
            ("abcdef", "aX\0\0\0\0", 2, true),
            ("a\0\0\0\0\0", "ab\0\0\0\0", 2, true),
            ("abcdef", "ab\0\0\0\0", 4, true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = |name| dir.path().join("pg_wal").join(name);
            fs::create_dir(path("")).unwrap();
            for (name, content) in [
                ("00000003.history", ""),
                (
                    "00000004.history",
                    "2\t0/5000004\tno recovery target specified\n",
                ),
                ("000000020000000000000005", parent),
                ("000000040000000000000005", child),
            ] {
                fs::write(path(name), content).unwrap();
            }
            remove_partial_segments(dir.path(), TimelineId(own), 16 << 20).unwrap();
            assert_eq!(
                path("000000040000000000000005").exists(),
                is_kept,
                "{child:?}"
            );
        }
    }
}
