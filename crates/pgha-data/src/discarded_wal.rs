//! Keeps the WAL that a rewind or re-clone is about to drop: it may be the only copy of commits.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pgha_core::Lsn;
use pgha_core::lineage::WalRange;
use pgha_core::text::human_bytes;

use crate::files::{At, FileError, sync_directory, sync_parent};
use crate::segment::{segment_bytes, segment_name};

/// The limit on all saved WAL of a member.
pub const BYTES_MAX: u64 = 1 << 30;
const AGE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// Copies the segments of `ranges` into `to`, as far as `bytes_max` allows. The newest come first,
/// because older ones may be archived. Returns why segments were left out, if any were.
pub fn save(
    data_dir: &Path,
    ranges: &[WalRange],
    to: &Path,
    bytes_max: u64,
) -> Result<Option<String>, FileError> {
    let wal = data_dir.join("pg_wal");
    let bytes = segment_bytes(&wal)
        .ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
        .at("find WAL in", &wal)?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(to)
        .at("create", to)?;
    let names = ranges.iter().flat_map(|range| {
        let numbers = range.from.0 / bytes..range.to.0.div_ceil(bytes);
        numbers.map(|number| segment_name(range.timeline, Lsn(number * bytes), bytes))
    });
    let mut problem = None;
    for (count, name) in (1..).zip(names.rev()) {
        // A promotion renames the last segment of the old timeline.
        let sources = [wal.join(&name), wal.join(format!("{name}.partial"))];
        let Some(source) = sources.iter().find(|path| path.exists()) else {
            problem = Some(format!(
                "PostgreSQL had already removed {name} and the WAL before it"
            ));
            break;
        };
        if count * bytes > bytes_max {
            problem = Some(format!(
                "{name} and the WAL before it exceed the {} available",
                human_bytes(bytes_max)
            ));
            break;
        }
        let copy = to.join(name);
        fs::copy(source, &copy)
            .and_then(|_| File::open(&copy)?.sync_all())
            .at("write", &copy)?;
    }
    sync_directory(to)?;
    sync_parent(to)?;
    Ok(problem)
}

/// The directories with saved WAL, each with its time, newest first.
pub fn list(root: &Path) -> Vec<(SystemTime, PathBuf)> {
    let entries = fs::read_dir(root).into_iter().flatten().flatten();
    let mut found: Vec<_> = entries
        .filter_map(|it| Some((it.metadata().ok()?.modified().ok()?, it.path())))
        .collect();
    found.sort_by(|one, other| other.cmp(one));
    found
}

/// Removes the oldest directories beyond the limits on size and age, and returns them.
pub fn prune(root: &Path, bytes_max: u64, now: SystemTime) -> Vec<PathBuf> {
    let (mut total, mut removed) = (0, Vec::new());
    for (at, directory) in list(root) {
        let files = fs::read_dir(&directory).into_iter().flatten().flatten();
        let segments = files.filter(|file| file.path().extension().is_none());
        total += segments
            .filter_map(|file| Some(file.metadata().ok()?.len()))
            .sum::<u64>();
        if (total > bytes_max || at + AGE_MAX < now) && fs::remove_dir_all(&directory).is_ok() {
            removed.push(directory);
        }
    }
    removed
}

#[cfg(test)]
mod tests {
    use pgha_core::TimelineId;

    use super::*;
    use crate::files::names_in;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_newest_segments_are_saved_within_the_limits() {
        let dir = tempfile::tempdir().unwrap();
        let (wal, root) = (dir.path().join("pg_wal"), dir.path().join("saved"));
        fs::create_dir(&wal).unwrap();
        let name = |number| segment_name(TimelineId(1), Lsn(number * MIB), MIB);
        for number in 3..7 {
            File::create(wal.join(name(number)))
                .unwrap()
                .set_len(MIB)
                .unwrap();
        }
        let save = |to: &str, first: u64, limit: u64| {
            let range = WalRange {
                timeline: TimelineId(1),
                from: Lsn(first * MIB + 40),
                to: Lsn(6 * MIB),
            };
            save(dir.path(), &[range], &root.join(to), limit * MIB).unwrap()
        };
        assert_eq!(save("a", 3, 3), None);
        assert!(save("b", 2, 9).unwrap().contains("already removed"));
        assert!(save("c", 3, 1).unwrap().contains("exceed"));
        assert_eq!(names_in(&root.join("c")).unwrap(), [&*name(5)]);

        assert_eq!(prune(&root, 4 * MIB, SystemTime::now()), [root.join("a")]);
        assert_eq!(
            prune(&root, BYTES_MAX, SystemTime::now() + AGE_MAX * 2).len(),
            2
        );
    }
}
