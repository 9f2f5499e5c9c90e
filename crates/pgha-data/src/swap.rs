//! Replaces the data directory with a staged one, and moves the old one aside.

pub mod mount_point;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::files::{At, FileError, names_in, remove_durably, sibling, sync_parent};
use crate::marker::{JobKind, Marker};
use crate::{Layout, clear_rewound, tablespaces, wal_directory};

/// Marks a data directory that predates pgha and from which no member has served yet. It may hold
/// the only copy of its data, so it is kept until its owner deletes it.
pub const ADOPTED_FILE: &str = "pgha.adopted";

/// Marks a clone from the repository that has all files of its backup, until it is installed.
pub const COPIED_FILE: &str = "pgha.copied";

/// A mount point cannot be renamed.
const MOUNT_POINT_ERROR: &str = "it is a mount point or on a different file system; set \
    postgres.data_dir to a subdirectory of the mount point";
/// The content of the data directory cannot be moved out as a whole.
const NESTED_MOUNT_ERROR: &str = "it is a mount point inside the data directory and cannot be \
    moved when the data is replaced; mount it elsewhere and use a symbolic link";

/// Fails if a re-clone could not replace the data directory.
pub fn check_replaceable(data_dir: &Path) -> Result<(), FileError> {
    let swaps_contents = mount_point::inner_path(data_dir, "staging").is_some();
    match mount_point::nested_mount_point(data_dir).filter(|_| swaps_contents) {
        Some(path) => Err(io::Error::other(NESTED_MOUNT_ERROR)).at("move", &path),
        None => Ok(()),
    }
}

/// The path for staged or previous data: next to the data directory, or inside it if it is a mount
/// point.
fn auxiliary_dir(data_dir: &Path, suffix: &str) -> PathBuf {
    mount_point::inner_path(data_dir, suffix).unwrap_or_else(|| sibling(data_dir, suffix))
}

/// Where data that predates pgha is kept after a clone replaces it, if the name is free.
pub fn before_pgha_dir(data_dir: &Path) -> PathBuf {
    auxiliary_dir(data_dir, "before-pgha-1")
}

/// The directory in which a new data directory is built. The next job deletes whatever an
/// interrupted one left there, unless it can resume.
pub fn staging_dir(data_dir: &Path) -> PathBuf {
    auxiliary_dir(data_dir, "staging")
}

/// Makes an empty staging directory.
pub fn clear_staging(data_dir: &Path) -> Result<PathBuf, FileError> {
    let staging = staging_dir(data_dir);
    remove_tree(&staging)?;
    remove_tree(&mount_point::incoming_dir(data_dir))?;
    if let Some(parent) = staging.parent() {
        fs::create_dir_all(parent).at("create", parent)?;
    }
    Ok(staging)
}

/// Frees the space of data that a failed clone in place has overwritten. Returns false, and removes
/// nothing, unless the marker shows that. The links to other disks stay for the next clone.
pub fn discard_overwritten(layout: &Layout, major: u32) -> Result<bool, FileError> {
    let marker = Marker::read(&layout.run_dir).ok().flatten();
    if !marker.is_some_and(|marker| marker.in_place) {
        return Ok(false);
    }
    let (base, wal) = (layout.data_dir.join("base"), layout.data_dir.join("pg_wal"));
    remove_durably(&layout.data_dir.join(COPIED_FILE))?;
    tablespaces::remove_files(&layout.data_dir, major)?;
    if base.exists() {
        fs::remove_dir_all(&base).at("remove", &base)?;
    }
    for path in names_in(&wal)?.into_iter().map(|name| wal.join(name)) {
        if path.is_file() {
            fs::remove_file(&path).at("remove", &path)?;
        }
    }
    Ok(true)
}

/// Moves `data_dir` aside and the staged directory into its place. The marker must exist meanwhile,
/// because there is no data directory between the two renames. It must be gone before the old
/// directory is deleted: that can be slow or fail, and the new one is already complete.
pub fn swap_in(data_dir: &Path) -> Result<Option<PathBuf>, FileError> {
    if let Some(staging) = mount_point::inner_path(data_dir, "staging") {
        let aside = |former: &Path| next_aside_path(data_dir, former);
        return mount_point::exchange(data_dir, &staging, aside);
    }
    let aside = move_aside(data_dir)?;
    let staging = staging_dir(data_dir);
    fs::rename(&staging, data_dir).at("rename staging directory to", data_dir)?;
    sync_parent(data_dir)?;
    Ok(aside)
}

/// Completes a swap that a dead sidecar had begun. If the job were rerun instead, `initdb` would
/// find its own cluster in the way, and a clone would displace an equally good one and thereby the
/// retained older directory. Returns false if no swap was begun, or if a job of another `kind`
/// began it. For example, if the sidecar died after `initdb` and the cluster formed with another
/// member's data, a clone must fetch that data instead of using the local `initdb` result.
pub fn finish_swap(layout: &Layout, kind: JobKind) -> Result<bool, FileError> {
    let marker = Marker::read(&layout.run_dir).ok().flatten();
    if !marker.is_some_and(|marker| marker.staged && marker.kind == kind) {
        return Ok(false);
    }
    if staging_dir(&layout.data_dir).exists()
        || mount_point::incoming_dir(&layout.data_dir).exists()
    {
        swap_in(&layout.data_dir)?;
    }
    // PostgreSQL has not started on the new directory yet, so a clone still has its backup label
    // or its mark. If those are missing, an operator may have deleted the staged directory.
    let signs: &[&str] = match kind {
        JobKind::Clone => &["backup_label", COPIED_FILE],
        JobKind::Initdb | JobKind::Rewind => &["PG_VERSION"],
    };
    if !signs.iter().any(|name| layout.data_dir.join(name).exists()) {
        return Ok(false);
    }
    clear_rewound(&layout.run_dir)?;
    Marker::remove(&layout.run_dir)?;
    Ok(true)
}

fn move_aside(data_dir: &Path) -> Result<Option<PathBuf>, FileError> {
    let nothing_there = match fs::read_dir(data_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => true,
        entries => entries.at("list", data_dir)?.next().is_none(),
    };
    // A rename replaces an empty directory.
    if nothing_there {
        return Ok(None);
    }
    let aside = next_aside_path(data_dir, data_dir)?;
    let moved = fs::rename(data_dir, &aside).map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy | io::ErrorKind::CrossesDevices => {
            io::Error::other(MOUNT_POINT_ERROR)
        }
        _ => error,
    });
    moved.map(|()| Some(aside)).at("move aside", data_dir)
}

/// Returns an unused path to which the data in `former` can be moved.
pub(crate) fn next_aside_path(data_dir: &Path, former: &Path) -> Result<PathBuf, FileError> {
    if former.join(ADOPTED_FILE).exists() {
        let mut names =
            (1_u32..).map(|number| auxiliary_dir(data_dir, &format!("before-pgha-{number}")));
        let free = names.find(|name| !name.exists());
        return Ok(free.unwrap_or_else(|| auxiliary_dir(data_dir, "before-pgha")));
    }
    let number = list_asides(data_dir)?
        .last()
        .map_or(1, |(number, _)| number + 1);
    Ok(auxiliary_dir(data_dir, &format!("aside-{number}")))
}

/// Deletes the directories that were moved aside (`<dir>.aside-<n>`), except the newest `keep`. A
/// failed deletion only wastes disk space.
pub fn discard_asides(data_dir: &Path, keep: usize) {
    let asides = list_asides(data_dir).unwrap_or_else(|error| {
        tracing::warn!(%error, "could not list old data directories (.aside-N)");
        Vec::new()
    });
    let excess = asides.len().saturating_sub(keep);
    for (_, path) in asides.iter().take(excess) {
        discard_aside(path);
    }
}

/// Deletes one such directory.
pub fn discard_aside(path: &Path) {
    if let Err(error) = remove_tree(path) {
        tracing::warn!(%error, "could not remove an old data directory; delete it manually to free disk space");
    }
}

/// Directories moved aside earlier, oldest first.
pub fn list_asides(data_dir: &Path) -> Result<Vec<(u64, PathBuf)>, FileError> {
    let prefix = auxiliary_dir(data_dir, "aside-");
    let (Some(parent), Some(prefix)) = (prefix.parent(), prefix.file_name()) else {
        return Ok(Vec::new());
    };
    let numbered = names_in(parent)?.into_iter().filter_map(|name| {
        let number = name.to_str()?.strip_prefix(prefix.to_str()?)?;
        Some((number.parse().ok()?, parent.join(&name)))
    });
    let mut found: Vec<_> = numbered.collect();
    found.sort();
    Ok(found)
}

/// Removes a data directory with its WAL and tablespaces on other disks.
pub(crate) fn remove_tree(path: &Path) -> Result<(), FileError> {
    tablespaces::remove(path)?;
    wal_directory::remove(path)?;
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.at("remove", path),
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::Epoch;

    use super::*;

    fn stage(data_dir: &Path, content: &str) {
        let staging = clear_staging(data_dir).unwrap();
        fs::create_dir(&staging).unwrap();
        fs::write(staging.join("PG_VERSION"), content).unwrap();
    }

    #[test]
    fn interrupted_swap_is_finished_and_keeps_old_data() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("postgres");
        let layout = Layout {
            data_dir: data_dir.clone(),
            run_dir: root.path().join("run"),
            conf_dir: root.path().join("conf"),
            socket_dir: root.path().join("run"),
        };
        let staging = staging_dir(&data_dir);
        fs::create_dir(&data_dir).unwrap();
        fs::write(data_dir.join("PG_VERSION"), "old").unwrap();
        let begun = |staged: bool| {
            stage(&data_dir, "new");
            fs::write(staging.join("backup_label"), "x").unwrap();
            let mut marker = Marker::begin(&layout.run_dir, JobKind::Clone, Epoch(1)).unwrap();
            if staged {
                marker.mark_staged().unwrap();
            }
        };
        begun(false);
        assert!(!finish_swap(&layout, JobKind::Clone).unwrap());
        begun(true);
        assert!(!finish_swap(&layout, JobKind::Initdb).unwrap());
        assert_eq!(content(&data_dir), "old");
        // The sidecar died before the first rename, between the two, or after the second.
        for step in 0..3 {
            begun(true);
            if step > 0 {
                move_aside(&data_dir).unwrap();
            }
            if step > 1 {
                fs::rename(&staging, &data_dir).unwrap();
            }
            assert!(finish_swap(&layout, JobKind::Clone).unwrap(), "step {step}");
            assert_eq!(content(&data_dir), "new");
            assert!(!Marker::exists(&layout.run_dir).unwrap());
            let aside = &list_asides(&data_dir).unwrap()[0].1;
            assert_eq!(content(aside), "old");
        }
        assert!(!finish_swap(&layout, JobKind::Clone).unwrap());
        // The staged clone was deleted, so the directory in place is not that clone.
        begun(true);
        remove_tree(&staging).unwrap();
        fs::remove_file(data_dir.join("backup_label")).unwrap();
        assert!(!finish_swap(&layout, JobKind::Clone).unwrap());
        assert!(Marker::exists(&layout.run_dir).unwrap());
    }

    #[test]
    fn only_overwritten_data_is_discarded() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout {
            data_dir: root.path().join("postgres"),
            run_dir: root.path().join("run"),
            conf_dir: root.path().join("conf"),
            socket_dir: root.path().join("run"),
        };
        let (base, wal) = (layout.data_dir.join("base"), root.path().join("pgha-wal-1"));
        fs::create_dir_all(&base).unwrap();
        fs::create_dir(&wal).unwrap();
        fs::write(wal.join("segment"), "x").unwrap();
        std::os::unix::fs::symlink(&wal, layout.data_dir.join("pg_wal")).unwrap();
        let mut marker = Marker::begin(&layout.run_dir, JobKind::Clone, Epoch(1)).unwrap();
        assert!(!discard_overwritten(&layout, 15).unwrap() && base.exists());
        marker.mark_in_place().unwrap();
        assert!(discard_overwritten(&layout, 15).unwrap());
        assert!(!base.exists() && !wal.join("segment").exists());
        let next = wal_directory::create_for_clone(&layout.data_dir).unwrap();
        assert_eq!(next, Some(root.path().join("pgha-wal-2")));
    }

    fn content(dir: &Path) -> String {
        fs::read_to_string(dir.join("PG_VERSION")).unwrap()
    }

    #[test]
    fn keeps_the_newest_displaced_directory() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("postgres");
        stage(&data_dir, "first");
        assert_eq!(swap_in(&data_dir).unwrap(), None);
        for (next, displaced) in [("second", "first"), ("third", "second")] {
            stage(&data_dir, next);
            let aside = swap_in(&data_dir).unwrap().unwrap();
            discard_asides(&data_dir, 1);
            assert_eq!(
                (content(&data_dir).as_str(), content(&aside).as_str()),
                (next, displaced)
            );
        }
        assert_eq!(list_asides(&data_dir).unwrap().len(), 1);
        assert_eq!(list_asides(&data_dir).unwrap()[0].0, 2);
    }

    #[test]
    fn data_from_before_pgha_is_never_deleted() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("postgres");
        stage(&data_dir, "theirs");
        swap_in(&data_dir).unwrap();
        let mut kept = Vec::new();
        for _ in 0..2 {
            fs::write(data_dir.join(ADOPTED_FILE), "").unwrap();
            stage(&data_dir, "theirs");
            kept.extend(swap_in(&data_dir).unwrap());
            discard_asides(&data_dir, 0);
        }
        let names: Vec<_> = kept.iter().filter_map(|path| path.file_name()).collect();
        assert_eq!(names, ["postgres.before-pgha-1", "postgres.before-pgha-2"]);
        assert!(kept.iter().all(|path| content(path) == "theirs"));
    }

    #[test]
    fn deletes_old_data_when_keep_is_zero() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("postgres");
        fs::create_dir(&data_dir).unwrap();
        fs::write(data_dir.join("PG_VERSION"), "old").unwrap();
        stage(&data_dir, "new");
        swap_in(&data_dir).unwrap();
        discard_asides(&data_dir, 0);
        assert!(list_asides(&data_dir).unwrap().is_empty());
        assert_eq!(content(&data_dir), "new");
    }
}
