//! The data directory of a member's shadow instance in a major upgrade: the same data under another
//! major version of PostgreSQL.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

use crate::files::{At, FileError, names_in, sibling, sync_parent};
use crate::swap::{next_aside_path, remove_tree};

const SUFFIX: &str = "twin";
/// The first word after that suffix, for all scratch directories. Any others are the operator's.
const SCRATCH: [&str; 8] = [
    "aside", "copy", "new", "one", "other", "staging", "stand", "work",
];

/// Data directory entries created by PostgreSQL or a base backup, in addition to those that begin
/// with `pg_` and do not end in `.conf`.
const POSTGRES_ENTRIES: [&str; 13] = [
    "PG_VERSION",
    "backup_label",
    "backup_label.old",
    "backup_manifest",
    "base",
    "current_logfiles",
    "global",
    "log",
    "postmaster.opts",
    "postmaster.pid",
    "standby.signal",
    "tablespace_map",
    "tablespace_map.old",
];

/// The data directory of the shadow instance.
pub fn directory(data_dir: &Path) -> PathBuf {
    sibling(data_dir, SUFFIX)
}

/// A scratch directory for building the shadow instance.
pub fn scratch(data_dir: &Path, suffix: &str) -> PathBuf {
    sibling(&directory(data_dir), suffix)
}

/// Lists the shadow instance's existing data and scratch directories.
pub fn directories(data_dir: &Path) -> Vec<PathBuf> {
    let shadow = directory(data_dir);
    let (Some(parent), Some(name)) = (shadow.parent(), shadow.file_name()) else {
        return Vec::new();
    };
    let prefix = format!("{}.", name.display());
    let names = names_in(parent).unwrap_or_default().into_iter();
    let is_scratch =
        |rest: &str| SCRATCH.contains(&rest.split(['.', '-']).next().unwrap_or_default());
    let own = names.filter(|found| {
        found == name
            || found
                .to_string_lossy()
                .strip_prefix(&prefix)
                .is_some_and(is_scratch)
    });
    own.map(|found| parent.join(found)).collect()
}

/// The major version of the data in a directory.
pub fn major_version(directory: &Path) -> Option<u32> {
    let text = fs::read_to_string(directory.join("PG_VERSION")).ok()?;
    text.trim().parse().ok()
}

/// Renames a finished directory to the shadow instance's data directory.
pub fn move_into_place(finished: &Path, data_dir: &Path) -> Result<(), FileError> {
    let directory = directory(data_dir);
    fs::rename(finished, &directory).at("rename shadow directory to", &directory)?;
    sync_parent(&directory)
}

/// Renames the shadow instance's data directory to that of old data, and returns the new path.
pub fn set_aside(data_dir: &Path) -> Result<PathBuf, FileError> {
    let directory = directory(data_dir);
    let aside = next_aside_path(data_dir, &directory)?;
    fs::rename(&directory, &aside).at("move aside", &directory)?;
    sync_parent(&aside).map(|()| aside)
}

/// Atomically swaps the data directory with the shadow instance's, so a crash leaves both intact.
pub fn exchange(data_dir: &Path) -> Result<(), FileError> {
    exchange_with(data_dir, &directory(data_dir))
}

fn exchange_with(one: &Path, other: &Path) -> Result<(), FileError> {
    let exchanged = renameat2(AT_FDCWD, one, AT_FDCWD, other, RenameFlags::RENAME_EXCHANGE);
    exchanged
        .map_err(io::Error::from)
        .at("swap the shadow directory with", one)?;
    sync_parent(one)
}

/// Tests atomic exchange on two empty directories. NFS and older versions of ZFS do not support it.
pub fn check_exchange(data_dir: &Path) -> Result<(), FileError> {
    let [one, other] = ["one", "other"].map(|suffix| scratch(data_dir, suffix));
    let made = [&one, &other].map(|path| fs::create_dir_all(path).at("create", path));
    let exchanged = made.into_iter().collect::<Result<(), _>>();
    let exchanged = exchanged.and_then(|()| exchange_with(&one, &other));
    let _ = (fs::remove_dir(one), fs::remove_dir(other));
    exchanged
}

/// Deletes one of [`directories`], with its WAL and tablespaces on other disks.
pub fn remove(directory: &Path) -> Result<(), FileError> {
    // `pg_upgrade` puts the files of the new version beside those of the old one, so the location
    // itself may stay in use.
    if let Some(major) = major_version(directory) {
        let own = format!("PG_{major}_");
        let tablespaces = directory.join("pg_tblspc");
        for link in names_in(&tablespaces).unwrap_or_default() {
            let Ok(location) = fs::read_link(tablespaces.join(link)) else {
                continue;
            };
            let names = names_in(&location).unwrap_or_default().into_iter();
            let is_clone = crate::tablespaces::is_clone_location(&location);
            for name in names.filter(|name| is_clone && name.to_string_lossy().starts_with(&own)) {
                let path = location.join(name);
                fs::remove_dir_all(&path).at("remove", &path)?;
            }
        }
    }
    remove_tree(directory)
}

/// Makes a clone that `pg_upgrade --link` has consumed startable again, with catalogs but no rows.
/// Each file that it shares with the shadow instance is replaced by an empty one.
pub fn reduce_to_catalogs(clone_dir: &Path, major: u32) -> Result<(), FileError> {
    unshare(&clone_dir.join("base"))?;
    let (tablespaces, own) = (clone_dir.join("pg_tblspc"), format!("PG_{major}_"));
    for link in names_in(&tablespaces)? {
        let location = tablespaces.join(link);
        let mut names = names_in(&location)?.into_iter();
        if let Some(name) = names.find(|name| name.to_string_lossy().starts_with(&own)) {
            unshare(&location.join(name))?;
        }
    }
    let control = clone_dir.join("global/pg_control");
    fs::rename(control.with_extension("old"), &control).at("rename", &control)
}

fn unshare(path: &Path) -> Result<(), FileError> {
    let metadata = fs::symlink_metadata(path).at("inspect", path)?;
    if metadata.is_dir() {
        return names_in(path)?
            .iter()
            .try_for_each(|name| unshare(&path.join(name)));
    }
    if metadata.nlink() > 1 {
        fs::remove_file(path).at("remove", path)?;
        fs::File::create_new(path).at("create", path)?;
    }
    Ok(())
}

/// Whether PostgreSQL has made this entry of a data directory.
pub fn is_postgres_entry(name: &str) -> bool {
    POSTGRES_ENTRIES.contains(&name) || name.starts_with("pg_") && !name.ends_with(".conf")
}

/// Copies what `pg_upgrade` leaves behind: configuration files, certificates and pgha's marker
/// files.
pub fn copy_config_files(from: &Path, to: &Path) -> Result<(), FileError> {
    let mut names = names_in(from)?;
    names.retain(|name| !is_postgres_entry(&name.to_string_lossy()));
    names
        .iter()
        .try_for_each(|name| copy(&from.join(name), &to.join(name)))?;
    sync_parent(&to.join("PG_VERSION"))
}

fn copy(from: &Path, to: &Path) -> Result<(), FileError> {
    if from.is_dir() {
        fs::create_dir_all(to).at("create", to)?;
        let names = names_in(from)?;
        return names
            .iter()
            .try_for_each(|name| copy(&from.join(name), &to.join(name)));
    }
    fs::copy(from, to).at("copy", from)?;
    fs::File::open(to)
        .and_then(|file| file.sync_all())
        .at("flush", to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operators_copy_is_no_scratch_directory() {
        let disk = tempfile::tempdir().unwrap();
        let data_dir = disk.path().join("postgres");
        let own = ["copy.staging", "stand-in"].map(|it| scratch(&data_dir, it));
        for path in own.iter().chain([&scratch(&data_dir, "bak")]) {
            fs::create_dir(path).unwrap();
        }
        assert_eq!(directories(&data_dir), own);
    }
}
