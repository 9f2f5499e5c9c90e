//! Moves stores aside that must not be opened again, and finds those that were.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use pgha_core::Generation;

use super::Store;
use super::error::StoreError;
use crate::store::disk::{rename, sync_dir};

const QUARANTINED: &str = ".quarantined-";
/// A file in a store that was ruled out: it holds the generation that ruled the store out.
const MARK: &str = "ruled-out";
const UNFINISHED: &str = "ruled-out.new";

impl Store {
    /// Marks the store in `dir` and moves it aside because a recovery of the quorum ruled it out: it is never opened again.
    /// If the store is open, the process has to exit. Returns the new path; durable when it returns.
    ///
    /// The mark comes first, so that after a crash in between the next open finds the store ruled out. If there is no room
    /// for the mark, the store is moved all the same: the move alone keeps it from being opened again, and only the
    /// generation that ruled it out is lost.
    pub fn rule_out(dir: &Path, generation: Generation) -> io::Result<PathBuf> {
        if let Err(error) = put_mark(dir, generation) {
            tracing::warn!(%error, %generation, "the Raft store is moved aside without the file `{MARK}`");
        }
        Self::set_aside(dir)
    }

    /// Moves the store in `dir` aside, such as one that proved to be an old copy: it is never opened again. If the store is
    /// open, the process has to exit. Returns the new path; durable when it returns.
    ///
    /// # Errors
    ///
    /// If the directory cannot be renamed.
    pub fn set_aside(dir: &Path) -> io::Result<PathBuf> {
        let target = target(dir);
        rename(dir, &target)?;
        Ok(target)
    }

    /// Where stores of this member were moved to, oldest first. A member that has any is not new: it answers "damaged",
    /// where a new member answers "nothing here".
    pub fn quarantines(dir: &Path) -> Vec<PathBuf> {
        let numbers = numbers(dir).into_iter();
        numbers.map(|number| path(dir, number)).collect()
    }

    /// The stores that were moved aside and are not needed: the newest one shows that the member is not new, and one with the
    /// newest mark what ruled it out.
    pub fn spare_quarantines(dir: &Path) -> Vec<PathBuf> {
        let mut aside = Self::quarantines(dir);
        aside.pop();
        let newest = Self::ruled_out_by(dir);
        aside.retain(|path| mark(path).is_ok_and(|mark| mark.is_none() || mark < newest));
        aside
    }

    /// The newest generation that ruled out a store of this member; `None` if none did.
    pub fn ruled_out_by(dir: &Path) -> Option<Generation> {
        let aside = Self::quarantines(dir).into_iter();
        aside.filter_map(|path| mark(&path).ok().flatten()).max()
    }
}

fn put_mark(dir: &Path, generation: Generation) -> io::Result<()> {
    let unfinished = dir.join(UNFINISHED);
    let mut file = File::create(&unfinished)?;
    write!(file, "{generation}")?;
    file.sync_all()?;
    fs::rename(&unfinished, dir.join(MARK))?;
    sync_dir(dir)
}

/// Moves a damaged store aside. Returns the error that says so.
pub(crate) fn set_damaged_aside(dir: &Path, found: String) -> StoreError {
    let target = target(dir);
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

/// The generation that ruled out the store in `dir`, if one did. A mark that cannot be read counts too.
pub(crate) fn mark(dir: &Path) -> io::Result<Option<Generation>> {
    match fs::read_to_string(dir.join(MARK)) {
        Ok(text) => Ok(Some(Generation(text.trim().parse().unwrap_or_default()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The numbers of the stores that are still there. An operator may have removed some of them.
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
fn target(dir: &Path) -> PathBuf {
    let newest = numbers(dir).last().copied().unwrap_or(0);
    path(dir, newest.saturating_add(1))
}

fn path(dir: &Path, number: u32) -> PathBuf {
    let mut path = dir.as_os_str().to_owned();
    path.push(format!("{QUARANTINED}{number}"));
    path.into()
}
