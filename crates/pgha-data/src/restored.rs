//! Stages data restored from a backup (PITR) next to the member's data directory, and swaps it in.

use std::fs::{self, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use pgha_core::{Lsn, TimelineId};

use crate::files::{
    At, FileError, names_in, read_if_present, remove_durably, sibling, sync_directory, sync_parent,
    write_atomically,
};
use crate::prepare_standby;
use crate::segment::segment_name;

/// Timeline and position in hexadecimal.
const SEGMENT_CHARS: usize = 24;
const TIMELINE_CHARS: usize = 8;

/// In restored data that has not been promoted: the path of the data that it replaced.
const MARKER: &str = "pgha.restored";
/// A restore replaces a member's data, but not its configuration.
const KEPT_FILES: [&str; 4] = [
    "postgresql.conf",
    "postgresql.auto.conf",
    "pgha.cluster",
    crate::existing::HOST_FILE,
];

/// The directory that holds restored data until it is swapped in.
pub fn restored_dir(data_dir: &Path) -> PathBuf {
    sibling(data_dir, "restored")
}

/// Truncates the WAL of data that was replayed up to `end`. Otherwise the next start would replay
/// the later WAL, including the changes that the restore is meant to undo.
pub fn truncate_wal_at(
    data_dir: &Path,
    timeline: TimelineId,
    end: Lsn,
    segment_bytes: u64,
) -> Result<(), FileError> {
    let wal = data_dir.join("pg_wal");
    let last = segment_name(timeline, end, segment_bytes);
    take_segment_from_later_timeline(&wal, &last)?;
    // A later timeline may have a file for the same position.
    let is_later =
        |name: &&String| **name != last && name[TIMELINE_CHARS..] >= last[TIMELINE_CHARS..];
    for name in segments(&wal)?.iter().filter(is_later) {
        let path = wal.join(name);
        fs::remove_file(&path).at("remove", &path)?;
    }
    let path = wal.join(last);
    // After a segment switch, the data has nothing in the next file.
    if path.exists() || !end.0.is_multiple_of(segment_bytes) {
        zero_from(&path, end.0 % segment_bytes, segment_bytes).at("shorten", &path)?;
    }
    sync_directory(&wal)?;
    prepare_standby(data_dir)
}

/// Renames a later timeline's segment to `last` if that is missing. PostgreSQL replays each segment
/// from the newest timeline that has it, whose file starts with the previous timeline's content.
/// Data that stops before the timeline switch needs the file under the old name.
fn take_segment_from_later_timeline(wal: &Path, last: &str) -> Result<(), FileError> {
    let path = wal.join(last);
    if path.exists() {
        return Ok(());
    }
    let is_copy =
        |name: &&String| name[TIMELINE_CHARS..] == last[TIMELINE_CHARS..] && name.as_str() > last;
    if let Some(copy) = segments(wal)?.iter().find(is_copy) {
        fs::rename(wal.join(copy), &path).at("rename WAL segment to", &path)?;
    }
    Ok(())
}

/// Returns the sorted names of the WAL segments.
fn segments(wal: &Path) -> Result<Vec<String>, FileError> {
    let names = names_in(wal)?.into_iter();
    let names = names.filter_map(|name| name.into_string().ok());
    Ok(names.filter(|name| name.len() == SEGMENT_CHARS).collect())
}

/// Zeroes the file from `offset`, which marks the end of WAL.
fn zero_from(path: &Path, offset: u64, length: u64) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let zeros = vec![0; 1 << 16];
    let mut left = usize::try_from(length - offset).unwrap_or_default();
    while left > 0 {
        let count = left.min(zeros.len());
        file.write_all(&zeros[..count])?;
        left -= count;
    }
    file.sync_all()
}

fn unused_aside(data_dir: &Path) -> PathBuf {
    let mut names = (1_u32..).map(|number| sibling(data_dir, &format!("before-restore-{number}")));
    names
        .find(|name| !name.exists())
        .unwrap_or_else(|| sibling(data_dir, "before-restore"))
}

/// Marks the restored data, and moves it into place. Safe to retry after a crash.
pub fn install(data_dir: &Path) -> Result<PathBuf, FileError> {
    let restored = restored_dir(data_dir);
    let moved = former_data(&restored)?.filter(|_| !data_dir.exists());
    let aside = moved.unwrap_or_else(|| unused_aside(data_dir));
    for name in KEPT_FILES {
        if let Ok(content) = fs::read(data_dir.join(name)) {
            write_atomically(&restored.join(name), &content)?;
        }
    }
    write_atomically(&restored.join(MARKER), aside.to_string_lossy().as_bytes())?;
    swap_directories(data_dir, &restored, &aside)?;
    Ok(aside)
}

/// Whether this is data that [`install`] has moved into place, and that has not been promoted.
pub fn is_installed(data_dir: &Path) -> bool {
    data_dir.join(MARKER).exists()
}

/// Undoes [`install`].
pub fn revert(data_dir: &Path) -> Result<(), FileError> {
    let Some(former) = former_data(data_dir)? else {
        return Ok(());
    };
    // The member may have had no data.
    fs::create_dir_all(&former).at("create", &former)?;
    roll_back_restore(data_dir, &former)?;
    keep(&restored_dir(data_dir))
}

/// Removes the mark of [`install`], if there is one.
pub fn keep(data_dir: &Path) -> Result<(), FileError> {
    remove_durably(&data_dir.join(MARKER)).map(drop)
}

fn former_data(restored: &Path) -> Result<Option<PathBuf>, FileError> {
    Ok(read_if_present(&restored.join(MARKER))?.map(PathBuf::from))
}

/// Moves the data from before the restore back into place.
pub fn roll_back_restore(data_dir: &Path, former: &Path) -> Result<(), FileError> {
    swap_directories(data_dir, former, &restored_dir(data_dir))
}

fn swap_directories(data_dir: &Path, new: &Path, aside: &Path) -> Result<(), FileError> {
    fs::metadata(new).at("find", new)?;
    if data_dir.exists() {
        fs::rename(data_dir, aside).at("move aside", data_dir)?;
    }
    fs::rename(new, data_dir).at("rename restored directory to", data_dir)?;
    sync_parent(data_dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn wal_ends_at_the_target() {
        let root = tempfile::tempdir().unwrap();
        let wal = root.path().join("pg_wal");
        fs::create_dir(&wal).unwrap();
        let names = [
            "000000010000000000000004",
            "000000010000000000000005",
            "000000010000000000000006",
            "000000020000000000000005",
            "00000002.history",
        ];
        for name in names {
            fs::write(wal.join(name), vec![7; MIB as usize]).unwrap();
        }
        truncate_wal_at(root.path(), TimelineId(1), Lsn(5 * MIB + 100), MIB).unwrap();
        let there = |name: &str| wal.join(name).exists();
        assert_eq!(names.map(there), [true, true, false, false, true]);
        let last = fs::read(wal.join(names[1])).unwrap();
        assert_eq!(last.len() as u64, MIB);
        assert!(last[..100].iter().all(|byte| *byte == 7));
        assert!(last[100..].iter().all(|byte| *byte == 0));
        assert!(root.path().join("standby.signal").exists());
    }

    #[test]
    fn pre_failover_wal_is_taken_from_later_timeline_segment() {
        let root = tempfile::tempdir().unwrap();
        let wal = root.path().join("pg_wal");
        fs::create_dir(&wal).unwrap();
        for name in ["000000010000000000000004", "000000020000000000000005"] {
            fs::write(wal.join(name), vec![7; MIB as usize]).unwrap();
        }
        truncate_wal_at(root.path(), TimelineId(1), Lsn(5 * MIB + 100), MIB).unwrap();
        let last = fs::read(wal.join("000000010000000000000005")).unwrap();
        assert_eq!((last[99], last[100]), (7, 0));
        assert!(!wal.join("000000020000000000000005").exists());
    }

    #[test]
    fn previous_data_is_kept_for_rollback() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("postgres");
        let make = |path: &Path, text: &str| {
            fs::create_dir(path).unwrap();
            fs::write(path.join("file"), text).unwrap();
        };
        let read = || fs::read_to_string(data_dir.join("file")).unwrap();
        make(&data_dir, "former");
        assert!(install(&data_dir).is_err(), "nothing was restored");
        make(&restored_dir(&data_dir), "restored");
        let former = install(&data_dir).unwrap();
        assert_eq!((read().as_str(), former.exists()), ("restored", true));
        roll_back_restore(&data_dir, &former).unwrap();
        assert_eq!(read(), "former");
        assert!(restored_dir(&data_dir).exists());
    }
}
