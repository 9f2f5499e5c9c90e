//! Swaps the content of a data directory that is a mount point. It cannot be renamed, and its
//! siblings are on another file system, so both the staged and the old data are kept inside it and
//! swapped entry by entry.

use std::fs;
use std::path::{Path, PathBuf};

use crate::files::{At, FileError, names_in, sync_directory};
use crate::layout::{is_mount_point, mount_points};

/// Holds staged and old data. PostgreSQL's tools and pgBackRest skip names with this prefix when
/// they copy a data directory (`PG_TEMP_FILE_PREFIX`).
const HOME: &str = "pgsql_tmp.pgha";
/// The entries need the prefix too: `pg_rewind` checks their names, not that of the parent
/// directory.
const PREFIX: &str = "pgsql_tmp.";
/// The old data, while it is moved out.
const LEAVING: &str = "pgsql_tmp.leaving";
/// The new data, while it is moved in.
const ARRIVING: &str = "pgsql_tmp.arriving";
/// PostgreSQL cannot start without this directory, so it is moved out first and in last.
const CONTROL: &str = "global";
/// Identifies the directory as PostgreSQL's. It stays until the new data's file replaces it.
const VERSION: &str = "PG_VERSION";
/// Exists in the root of a file system, and does not belong to the user.
const LOST: &str = "lost+found";

/// Returns the path for staged or old data, if that has to be inside the data directory.
pub(super) fn place(data_dir: &Path, what: &str) -> Option<PathBuf> {
    let home = data_dir.join(HOME);
    is_needed(data_dir, &home).then(|| home.join(format!("{PREFIX}{what}")))
}

fn is_needed(data_dir: &Path, home: &Path) -> bool {
    // An interrupted swap continues where it was begun.
    let is_half_done = || {
        [LEAVING, ARRIVING]
            .iter()
            .any(|name| home.join(name).exists())
    };
    is_mount_point(data_dir) || is_half_done()
}

/// Returns true for the swap directory, which is not part of the data.
pub fn is_home(entry: &fs::DirEntry) -> bool {
    entry.file_name() == HOME
}

/// Returns the swap directory if it contains anything.
pub fn kept(data_dir: &Path) -> Option<PathBuf> {
    let home = data_dir.join(HOME);
    let mut entries = fs::read_dir(&home).ok()?;
    entries.next().map(|_| home)
}

/// A mount point in the data directory, which cannot move out with the rest.
pub(super) fn fixed(data_dir: &Path) -> Option<PathBuf> {
    let is_in_it = |point: &PathBuf| point.parent() == Some(data_dir);
    mount_points().into_iter().find(is_in_it)
}

/// The location of new data while it is moved in.
pub(super) fn arriving(data_dir: &Path) -> PathBuf {
    data_dir.join(HOME).join(ARRIVING)
}

/// Swaps the content of the data directory with the staged data. `aside` receives the directory
/// with the old data and returns where to keep it. After a crash another call resumes the swap; the
/// directory names record its progress.
pub(super) fn exchange(
    data_dir: &Path,
    staging: &Path,
    aside: impl FnOnce(&Path) -> Result<PathBuf, FileError>,
) -> Result<Option<PathBuf>, FileError> {
    let home = data_dir.join(HOME);
    let (leaving, arriving) = (home.join(LEAVING), home.join(ARRIVING));
    let mut kept = None;
    if staging.exists() {
        move_out(data_dir, &leaving)?;
        if leaving.exists() {
            let aside = aside(&leaving)?;
            fs::rename(&leaving, &aside).at("move aside", &leaving)?;
            kept = Some(aside);
        }
        fs::rename(staging, &arriving).at("rename", staging)?;
        sync_directory(&home)?;
    }
    let mut entries = names_in(&arriving)?;
    // Move `PG_VERSION` first, so that an empty directory is recognised as PostgreSQL's whatever
    // happens next.
    entries.sort_by_key(|name| (name == CONTROL, name != VERSION));
    move_all(&entries, &arriving, data_dir)?;
    fs::remove_dir(&arriving).at("remove", &arriving)?;
    sync_directory(&home)?;
    Ok(kept)
}

fn move_out(data_dir: &Path, leaving: &Path) -> Result<(), FileError> {
    let stays = [HOME, VERSION, LOST];
    let mut entries = names_in(data_dir)?;
    entries.retain(|name| !stays.iter().any(|stays| name == stays));
    if entries.is_empty() {
        return Ok(());
    }
    fs::create_dir_all(leaving).at("create", leaving)?;
    let version = data_dir.join(VERSION);
    if version.exists() {
        fs::copy(&version, leaving.join(VERSION)).at("copy", &version)?;
    }
    entries.sort_by_key(|name| name != CONTROL);
    move_all(&entries, data_dir, leaving)
}

fn move_all(names: &[std::ffi::OsString], from: &Path, to: &Path) -> Result<(), FileError> {
    for name in names {
        let path = from.join(name);
        fs::rename(&path, to.join(name)).at("move", &path)?;
    }
    sync_directory(to)?;
    sync_directory(from)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn fill(directory: &Path, content: &str) {
        fs::create_dir_all(directory.join(CONTROL)).unwrap();
        for file in [VERSION, "global/pg_control", "postgresql.conf", content] {
            fs::write(directory.join(file), content).unwrap();
        }
    }

    fn holds(directory: &Path, content: &str) -> bool {
        let expected = [VERSION, CONTROL, "postgresql.conf", content];
        let expected: BTreeSet<_> = expected.into_iter().map(Into::into).collect();
        let mut found: BTreeSet<_> = names_in(directory).unwrap().into_iter().collect();
        found.remove(std::ffi::OsStr::new(HOME));
        found.remove(std::ffi::OsStr::new(LOST));
        let control = fs::read_to_string(directory.join("global/pg_control")).unwrap();
        found == expected && control == content
    }

    /// Simulates a crash after each step. A partial result never appears startable, and the next
    /// sidecar reaches the same final state.
    #[test]
    fn an_exchange_goes_on_wherever_it_was_interrupted() {
        for steps in 0.. {
            let disk = tempfile::tempdir().unwrap();
            let data_dir = disk.path();
            let home = data_dir.join(HOME);
            let (staging, aside) = (
                home.join("pgsql_tmp.staging"),
                home.join("pgsql_tmp.aside-1"),
            );
            fill(data_dir, "old");
            fs::create_dir(data_dir.join(LOST)).unwrap();
            fill(&staging, "new");
            let (leaving, arriving) = (home.join(LEAVING), home.join(ARRIVING));
            let out = [CONTROL, "old", "postgresql.conf"]
                .map(|name| (data_dir.join(name), leaving.join(name)));
            let renamed = [
                (leaving.clone(), aside.clone()),
                (staging.clone(), arriving.clone()),
            ];
            let into = [VERSION, "new", "postgresql.conf", CONTROL]
                .map(|name| (arriving.join(name), data_dir.join(name)));
            let all: Vec<_> = out.into_iter().chain(renamed).chain(into).collect();
            if steps > all.len() {
                break;
            }
            if steps > 0 {
                fs::create_dir(&leaving).unwrap();
                fs::copy(data_dir.join(VERSION), leaving.join(VERSION)).unwrap();
            }
            for (from, to) in all.iter().take(steps) {
                fs::rename(from, to).unwrap();
            }
            let is_whole = data_dir.join("global/pg_control").exists();
            assert_eq!(
                is_whole,
                steps == 0 || steps == all.len(),
                "after {steps} steps"
            );
            assert!(data_dir.join(VERSION).exists(), "after {steps} steps");
            exchange(data_dir, &staging, |_| Ok(aside.clone())).unwrap();
            assert!(
                holds(data_dir, "new") && holds(&aside, "old"),
                "after {steps} steps"
            );
            assert!(data_dir.join(LOST).exists());
            assert_eq!(names_in(&home).unwrap(), ["pgsql_tmp.aside-1"]);
        }
    }
}
