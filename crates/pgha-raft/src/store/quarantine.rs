//! Quarantines stores that must not be opened again, and lists quarantined stores.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use pgha_core::Generation;

use super::Store;
use super::error::StoreError;
use crate::store::disk::{rename, sync_dir};

const QUARANTINED: &str = ".quarantined-";
/// Marks a store that a quorum recovery excluded, and holds the generation of that recovery.
const RULED_OUT_FILE: &str = "ruled-out";
const RULED_OUT_TEMP_FILE: &str = "ruled-out.new";

impl Store {
    /// Durably marks and quarantines the store in `dir` because a quorum recovery excluded it, and
    /// returns the new path. The store is never opened again; if it is open now, the process has to
    /// exit.
    ///
    /// The marker is written first, so that the next open still rejects the store after a crash. If
    /// there is no space for the marker, the store is moved anyway: that alone keeps it from being
    /// opened, and only the generation is lost.
    pub fn rule_out(dir: &Path, generation: Generation) -> io::Result<PathBuf> {
        if let Err(error) = write_marker(dir, generation) {
            tracing::warn!(%error, %generation, "could not write the file `{RULED_OUT_FILE}`; moving the Raft store aside anyway");
        }
        Self::quarantine(dir)
    }

    /// Durably quarantines the store in `dir`, for example a stale copy, and returns the new path.
    /// The store is never opened again; if it is open now, the process has to exit.
    ///
    /// # Errors
    ///
    /// If the directory cannot be renamed.
    pub fn quarantine(dir: &Path) -> io::Result<PathBuf> {
        let target = next_path(dir);
        rename(dir, &target)?;
        Ok(target)
    }

    /// The paths of this member's quarantined stores, oldest first. A member that has any is not
    /// new: it reports its storage as corrupt rather than empty.
    pub fn quarantined_dirs(dir: &Path) -> Vec<PathBuf> {
        let numbers = numbers(dir).into_iter();
        numbers.map(|number| path(dir, number)).collect()
    }

    /// The quarantined stores that can be deleted. The newest is kept to show that the member is
    /// not new, and so are those marked with the latest generation.
    pub fn removable_quarantined_dirs(dir: &Path) -> Vec<PathBuf> {
        let mut aside = Self::quarantined_dirs(dir);
        aside.pop();
        let newest = Self::ruled_out_by(dir);
        aside.retain(|path| read_marker(path).is_ok_and(|mark| mark.is_none() || mark < newest));
        aside
    }

    /// The newest generation that ruled out a store of this member; `None` if none did.
    pub fn ruled_out_by(dir: &Path) -> Option<Generation> {
        let aside = Self::quarantined_dirs(dir).into_iter();
        aside
            .filter_map(|path| read_marker(&path).ok().flatten())
            .max()
    }
}

fn write_marker(dir: &Path, generation: Generation) -> io::Result<()> {
    let unfinished = dir.join(RULED_OUT_TEMP_FILE);
    let mut file = File::create(&unfinished)?;
    write!(file, "{generation}")?;
    file.sync_all()?;
    fs::rename(&unfinished, dir.join(RULED_OUT_FILE))?;
    sync_dir(dir)
}

/// Quarantines a corrupt store, and returns the error to report.
pub(crate) fn quarantine_corrupt(dir: &Path, found: String) -> StoreError {
    let target = next_path(dir);
    match rename(dir, &target) {
        Ok(()) => StoreError::Quarantined {
            dir: dir.to_owned(),
            found,
            moved_to: target,
        },
        Err(error) => StoreError::QuarantineFailed {
            dir: dir.to_owned(),
            found,
            target,
            reason: error.to_string(),
        },
    }
}

/// The generation that ruled out the store in `dir`, if any. An unparsable marker counts too.
pub(crate) fn read_marker(dir: &Path) -> io::Result<Option<Generation>> {
    match fs::read_to_string(dir.join(RULED_OUT_FILE)) {
        Ok(text) => Ok(Some(Generation(text.trim().parse().unwrap_or_default()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The numbers of the existing quarantined stores. An operator may have removed some.
fn numbers(dir: &Path) -> BTreeSet<u32> {
    let Some(name) = dir.file_name().and_then(|name| name.to_str()) else {
        return BTreeSet::new();
    };
    let above = dir.parent().filter(|above| !above.as_os_str().is_empty());
    let Ok(listed) = fs::read_dir(above.unwrap_or_else(|| Path::new("."))) else {
        // This user may search the directory, but not list it.
        let numbers = 1..;
        return numbers
            .take_while(|number| path(dir, *number).exists())
            .collect();
    };
    let number = |entry: io::Result<fs::DirEntry>| {
        let entry = entry.ok()?.file_name();
        let number = entry.to_str()?.strip_prefix(name)?;
        number.strip_prefix(QUARANTINED)?.parse().ok()
    };
    listed.filter_map(number).collect()
}

/// The path to which the store in `dir` would be moved now.
fn next_path(dir: &Path) -> PathBuf {
    let newest = numbers(dir).last().copied().unwrap_or(0);
    path(dir, newest.saturating_add(1))
}

fn path(dir: &Path, number: u32) -> PathBuf {
    let mut path = dir.as_os_str().to_owned();
    path.push(format!("{QUARANTINED}{number}"));
    path.into()
}
