//! WAL on a separate disk: `pg_wal` is then a link (manual, "initdb --waldir"), and a re-clone
//! or restore preserves that layout.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crate::files::{At, FileError, names_in, sync_directory, sync_parent};
use crate::layout::{is_mount_point, neighbors};

/// The prefix of the directories that clones create next to or inside the old WAL directory.
const CLONE_DIR_PREFIX: &str = "pgha-wal-";

/// Creates an empty WAL directory for a clone that replaces `data_dir`. Returns `None` if the WAL
/// is inside the data directory.
pub fn create_for_clone(data_dir: &Path) -> Result<Option<PathBuf>, FileError> {
    create_or_use(data_dir, None)
}

/// Like [`create_for_clone`], but data without a WAL directory of its own gets the `configured` one.
pub fn create_or_use(
    data_dir: &Path,
    configured: Option<&Path>,
) -> Result<Option<PathBuf>, FileError> {
    let own = target_of(data_dir);
    let Some(target) = own.as_deref().or(configured) else {
        return Ok(None);
    };
    // After a disk was replaced, these are missing or empty.
    let mut linked = neighbor_targets(data_dir)?;
    linked.extend(own.clone());
    if !linked.iter().any(|it| it == target) {
        fs::create_dir_all(target).at("create the WAL directory", target)?;
        if is_empty(target) {
            return Ok(Some(target.to_owned()));
        }
    }
    let make_in = |directory: &Path| make_in(directory, &linked);
    let beside = target.parent().filter(|_| !is_mount_point(target));
    // The parent directory may be on another disk, or not writable.
    match beside.map(make_in) {
        Some(Ok(made)) => Ok(Some(made)),
        Some(Err(_)) | None => make_in(target).map(Some),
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

fn target_of(data_dir: &Path) -> Option<PathBuf> {
    Some(data_dir.join(fs::read_link(data_dir.join("pg_wal")).ok()?))
}

fn neighbor_targets(data_dir: &Path) -> Result<Vec<PathBuf>, FileError> {
    Ok(neighbors(data_dir)?
        .iter()
        .filter_map(|it| target_of(it))
        .collect())
}

fn make_in(directory: &Path, linked: &[PathBuf]) -> Result<PathBuf, FileError> {
    let mut number = 1;
    loop {
        let made = directory.join(format!("{CLONE_DIR_PREFIX}{number}"));
        if linked.contains(&made) {
            number += 1;
            continue;
        }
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

/// Removes a data directory's external WAL, before the directory itself is removed. WAL to which
/// another data directory links stays.
pub fn remove(data_dir: &Path) -> Result<(), FileError> {
    let Some(target) = target_of(data_dir) else {
        return Ok(());
    };
    let real = |path: &PathBuf| path.canonicalize().ok();
    if neighbor_targets(data_dir)?
        .iter()
        .any(|it| real(it) == real(&target))
    {
        return Ok(());
    }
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

    #[test]
    fn a_member_without_data_uses_the_configured_directory_unless_it_has_files() {
        let disk = tempfile::tempdir().unwrap();
        let (data_dir, wal) = (disk.path().join("data"), disk.path().join("wal/main"));
        let create = || create_or_use(&data_dir, Some(&wal)).unwrap();
        assert_eq!(create(), Some(wal.clone()));
        fs::write(wal.join("segment"), "x").unwrap();
        assert_eq!(create(), Some(wal.with_file_name("pgha-wal-1")));
    }

    #[test]
    fn old_data_neither_shares_nor_removes_the_live_wal() {
        let disk = tempfile::tempdir().unwrap();
        let [live, aside, wal] =
            ["data", "data.aside-1", "wal/pgha-wal-1"].map(|it| disk.path().join(it));
        fs::create_dir_all(&wal).unwrap();
        for data_dir in [&live, &aside] {
            fs::create_dir(data_dir).unwrap();
            symlink(&wal, data_dir.join("pg_wal")).unwrap();
        }
        assert_eq!(
            create_for_clone(&live).unwrap(),
            Some(wal.with_file_name("pgha-wal-2"))
        );
        fs::write(wal.join("segment"), "x").unwrap();
        remove(&aside).unwrap();
        assert!(wal.join("segment").exists());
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
        let new = make_in(&wal, &[]).unwrap();
        remove(&data_dir).unwrap();
        let left: Vec<_> = fs::read_dir(&wal).unwrap().flatten().collect();
        assert_eq!(left.len(), 1);
        assert!(new.exists());
    }
}
