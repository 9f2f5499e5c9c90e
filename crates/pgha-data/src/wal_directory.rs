//! WAL on a separate disk: `pg_wal` is then a link (manual, "initdb --waldir"), and a re-clone
//! or restore preserves that layout.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crate::files::{At, FileError, names_in, sync_directory, sync_parent};
use crate::layout::is_mount_point;

/// The prefix of the directories that clones create next to or inside the old WAL directory.
const CLONE_DIR_PREFIX: &str = "pgha-wal-";

/// Creates an empty WAL directory for a clone that replaces `data_dir`. Returns `None` if the WAL
/// is inside the data directory.
pub fn create_for_clone(data_dir: &Path) -> Result<Option<PathBuf>, FileError> {
    let Ok(target) = fs::read_link(data_dir.join("pg_wal")) else {
        return Ok(None);
    };
    let target = data_dir.join(target);
    let beside = target.parent().filter(|_| !is_mount_point(&target));
    // The parent directory may be on another disk, or not writable.
    match beside.map(make_in) {
        Some(Ok(made)) => Ok(Some(made)),
        Some(Err(_)) | None => make_in(&target).map(Some),
    }
}

/// Moves the WAL directory of restored data to the disk that has the WAL of `like`.
pub fn relocate(restored: &Path, like: &Path) -> Result<(), FileError> {
    let wal = restored.join("pg_wal");
    if wal.is_symlink() {
        return Ok(());
    }
    let Some(new) = create_for_clone(like)? else {
        return Ok(());
    };
    for name in names_in(&wal)? {
        let (from, to) = (wal.join(&name), new.join(name));
        // The subdirectories of a backup are empty.
        match from.is_dir() {
            true => fs::create_dir(&to),
            false => fs::copy(from, &to).and_then(|_| fs::File::open(&to)?.sync_all()),
        }
        .at("write", &to)?;
    }
    sync_directory(&new)?;
    sync_parent(&new)?;
    fs::remove_dir_all(&wal).at("remove", &wal)?;
    symlink(&new, &wal).at("create", &wal)?;
    sync_directory(restored)
}

fn make_in(directory: &Path) -> Result<PathBuf, FileError> {
    let mut number = 1;
    loop {
        let made = directory.join(format!("{CLONE_DIR_PREFIX}{number}"));
        match fs::create_dir(&made) {
            // An earlier clone may have stopped before it used its directory.
            Err(_) if is_empty(&made) => return Ok(made),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            outcome => return outcome.map(|()| made).at("create", directory),
        }
    }
}

fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_none())
}

/// Removes a data directory's external WAL, before the directory itself is removed.
pub fn remove(data_dir: &Path) -> Result<(), FileError> {
    let Ok(target) = fs::read_link(data_dir.join("pg_wal")) else {
        return Ok(());
    };
    let target = data_dir.join(target);
    let entries = match fs::read_dir(&target) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.at("list", &target)?,
    };
    for entry in entries {
        let entry = entry.at("list", &target)?;
        let path = entry.path();
        let is_another = entry
            .file_name()
            .to_string_lossy()
            .starts_with(CLONE_DIR_PREFIX);
        if is_another {
            continue;
        }
        let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
        let removed = match is_directory {
            true => fs::remove_dir_all(&path),
            false => fs::remove_file(&path),
        };
        removed.at("remove", &path)?;
    }
    // A mount point stays, and so does a directory that holds the WAL of another clone.
    let _stays = fs::remove_dir(&target);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clone_wal_directory_is_sibling_of_old_one() {
        let disk = tempfile::tempdir().unwrap();
        let data_dir = disk.path().join("data");
        fs::create_dir(&data_dir).unwrap();
        assert_eq!(create_for_clone(&data_dir).unwrap(), None);
        let old = disk.path().join("wal/main");
        fs::create_dir_all(old.join("archive_status")).unwrap();
        fs::write(old.join("000000010000000000000001"), "x").unwrap();
        symlink(&old, data_dir.join("pg_wal")).unwrap();
        let new = create_for_clone(&data_dir).unwrap().unwrap();
        assert_eq!(new, disk.path().join("wal/pgha-wal-1"));
        remove(&data_dir).unwrap();
        assert!(!old.exists() && new.exists());
        remove(&data_dir).unwrap();
    }

    /// This happens if the disk for the WAL is mounted there.
    #[test]
    fn nested_clone_wal_directory_survives_removal_of_old_one() {
        let disk = tempfile::tempdir().unwrap();
        let data_dir = disk.path().join("data");
        let wal = disk.path().join("wal");
        fs::create_dir(&data_dir).unwrap();
        fs::create_dir(&wal).unwrap();
        fs::write(wal.join("000000010000000000000001"), "x").unwrap();
        symlink(&wal, data_dir.join("pg_wal")).unwrap();
        let new = make_in(&wal).unwrap();
        remove(&data_dir).unwrap();
        let left: Vec<_> = fs::read_dir(&wal).unwrap().flatten().collect();
        assert_eq!(left.len(), 1);
        assert!(new.exists());
    }
}
