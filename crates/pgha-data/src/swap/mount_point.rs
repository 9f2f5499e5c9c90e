//! Swaps the content of a data directory that is a mount point. It cannot be renamed, and its
//! siblings are on another file system, so both the staged and the old data are kept inside it and
//! swapped entry by entry.

use std::fs;
use std::path::{Path, PathBuf};

use crate::files::{At, FileError, names_in, sync_directory};
use crate::layout::{is_mount_point, mount_points};

/// Holds staged and old data. PostgreSQL's tools and pgBackRest skip names with this prefix when
/// they copy a data directory (`PG_TEMP_FILE_PREFIX`).
const SWAP_DIR: &str = "pgsql_tmp.pgha";
/// The entries need the prefix too: `pg_rewind` checks their names, not that of the parent
/// directory.
const PREFIX: &str = "pgsql_tmp.";
/// The old data, while it is moved out.
const OUTGOING: &str = "pgsql_tmp.leaving";
/// The new data, while it is moved in.
const INCOMING: &str = "pgsql_tmp.arriving";
/// PostgreSQL cannot start without this directory, so it is moved out first and in last.
const CONTROL_DIR: &str = "global";
/// Identifies the directory as PostgreSQL's. It stays until the new data's file replaces it.
const VERSION_FILE: &str = "PG_VERSION";
/// Exists in the root of a file system, and does not belong to the user.
const LOST_AND_FOUND: &str = "lost+found";

/// Returns the path for staged or old data, if that has to be inside the data directory.
pub(super) fn inner_path(data_dir: &Path, suffix: &str) -> Option<PathBuf> {
    let swap_dir = data_dir.join(SWAP_DIR);
    is_needed(data_dir, &swap_dir).then(|| swap_dir.join(format!("{PREFIX}{suffix}")))
}

fn is_needed(data_dir: &Path, swap_dir: &Path) -> bool {
    // An interrupted swap continues where it was begun.
    let is_half_done = || {
        [OUTGOING, INCOMING]
            .iter()
            .any(|name| swap_dir.join(name).exists())
    };
    is_mount_point(data_dir) || is_half_done()
}

/// Returns true for the swap directory, which is not part of the data.
pub fn is_swap_dir(entry: &fs::DirEntry) -> bool {
    entry.file_name() == SWAP_DIR
}

/// Returns the swap directory if it contains anything.
pub fn nonempty_swap_dir(data_dir: &Path) -> Option<PathBuf> {
    let swap_dir = data_dir.join(SWAP_DIR);
    let mut entries = fs::read_dir(&swap_dir).ok()?;
    entries.next().map(|_| swap_dir)
}

/// A mount point in the data directory, which cannot move out with the rest.
pub(super) fn nested_mount_point(data_dir: &Path) -> Option<PathBuf> {
    let is_in_it = |point: &PathBuf| point.parent() == Some(data_dir);
    mount_points().into_iter().find(is_in_it)
}

/// The location of new data while it is moved in.
pub(super) fn incoming_dir(data_dir: &Path) -> PathBuf {
    data_dir.join(SWAP_DIR).join(INCOMING)
}

/// Swaps the content of the data directory with the staged data. `aside` receives the directory
/// with the old data and returns where to keep it. After a crash another call resumes the swap; the
/// directory names record its progress.
pub(super) fn exchange(
    data_dir: &Path,
    staging: &Path,
    aside: impl FnOnce(&Path) -> Result<PathBuf, FileError>,
) -> Result<Option<PathBuf>, FileError> {
    let swap_dir = data_dir.join(SWAP_DIR);
    let (outgoing, incoming) = (swap_dir.join(OUTGOING), swap_dir.join(INCOMING));
    let mut kept = None;
    if staging.exists() {
        move_out(data_dir, &outgoing)?;
        if outgoing.exists() {
            let aside = aside(&outgoing)?;
            fs::rename(&outgoing, &aside).at("move aside", &outgoing)?;
            kept = Some(aside);
        }
        fs::rename(staging, &incoming).at("rename", staging)?;
        sync_directory(&swap_dir)?;
    }
    let mut entries = names_in(&incoming)?;
    // Move `PG_VERSION` first, so that an empty directory is recognised as PostgreSQL's whatever
    // happens next.
    entries.sort_by_key(|name| (name == CONTROL_DIR, name != VERSION_FILE));
    move_all(&entries, &incoming, data_dir)?;
    fs::remove_dir(&incoming).at("remove", &incoming)?;
    sync_directory(&swap_dir)?;
    Ok(kept)
}

fn move_out(data_dir: &Path, outgoing: &Path) -> Result<(), FileError> {
    let stays = [SWAP_DIR, VERSION_FILE, LOST_AND_FOUND];
    let mut entries = names_in(data_dir)?;
    entries.retain(|name| !stays.iter().any(|stays| name == stays));
    if entries.is_empty() {
        return Ok(());
    }
    fs::create_dir_all(outgoing).at("create", outgoing)?;
    let version = data_dir.join(VERSION_FILE);
    if version.exists() {
        fs::copy(&version, outgoing.join(VERSION_FILE)).at("copy", &version)?;
    }
    entries.sort_by_key(|name| name != CONTROL_DIR);
    move_all(&entries, data_dir, outgoing)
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
        fs::create_dir_all(directory.join(CONTROL_DIR)).unwrap();
        for file in [
            VERSION_FILE,
            "global/pg_control",
            "postgresql.conf",
            content,
        ] {
            fs::write(directory.join(file), content).unwrap();
        }
    }

    fn holds(directory: &Path, content: &str) -> bool {
        let expected = [VERSION_FILE, CONTROL_DIR, "postgresql.conf", content];
        let expected: BTreeSet<_> = expected.into_iter().map(Into::into).collect();
        let mut found: BTreeSet<_> = names_in(directory).unwrap().into_iter().collect();
        found.remove(std::ffi::OsStr::new(SWAP_DIR));
        found.remove(std::ffi::OsStr::new(LOST_AND_FOUND));
        let control = fs::read_to_string(directory.join("global/pg_control")).unwrap();
        found == expected && control == content
    }

    /// Simulates a crash after each step. A partial result never appears startable, and the next
    /// sidecar reaches the same final state.
    #[test]
    fn exchange_resumes_after_interruption_at_any_step() {
        for steps in 0.. {
            let disk = tempfile::tempdir().unwrap();
            let data_dir = disk.path();
            let swap_dir = data_dir.join(SWAP_DIR);
            let (staging, aside) = (
                swap_dir.join("pgsql_tmp.staging"),
                swap_dir.join("pgsql_tmp.aside-1"),
            );
            fill(data_dir, "old");
            fs::create_dir(data_dir.join(LOST_AND_FOUND)).unwrap();
            fill(&staging, "new");
            let (outgoing, incoming) = (swap_dir.join(OUTGOING), swap_dir.join(INCOMING));
            let out = [CONTROL_DIR, "old", "postgresql.conf"]
                .map(|name| (data_dir.join(name), outgoing.join(name)));
            let renamed = [
                (outgoing.clone(), aside.clone()),
                (staging.clone(), incoming.clone()),
            ];
            let into = [VERSION_FILE, "new", "postgresql.conf", CONTROL_DIR]
                .map(|name| (incoming.join(name), data_dir.join(name)));
            let all: Vec<_> = out.into_iter().chain(renamed).chain(into).collect();
            if steps > all.len() {
                break;
            }
            if steps > 0 {
                fs::create_dir(&outgoing).unwrap();
                fs::copy(data_dir.join(VERSION_FILE), outgoing.join(VERSION_FILE)).unwrap();
            }
            for (from, to) in all.iter().take(steps) {
                fs::rename(from, to).unwrap();
            }
            let is_startable = data_dir.join("global/pg_control").exists();
            assert_eq!(
                is_startable,
                steps == 0 || steps == all.len(),
                "after {steps} steps"
            );
            assert!(data_dir.join(VERSION_FILE).exists(), "after {steps} steps");
            exchange(data_dir, &staging, |_| Ok(aside.clone())).unwrap();
            assert!(
                holds(data_dir, "new") && holds(&aside, "old"),
                "after {steps} steps"
            );
            assert!(data_dir.join(LOST_AND_FOUND).exists());
            assert_eq!(names_in(&swap_dir).unwrap(), ["pgsql_tmp.aside-1"]);
        }
    }
}
