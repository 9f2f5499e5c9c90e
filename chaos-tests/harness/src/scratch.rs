//! Test directories: a scratch directory per cluster that the daemons' account can enter,
//! size-limited file systems for disk-full tests, and directory snapshots that show whether a
//! refused start touched anything.

use std::collections::BTreeMap;
use std::fs::File;
use std::fs::Metadata;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::Context;
use nix::sys::statvfs::statvfs;
use tempfile::TempDir;

use crate::account::Account;
use crate::{process, sweep};

/// A temporary directory that is kept on failure and removed otherwise.
#[derive(Debug)]
pub struct Scratch {
    directory: Option<TempDir>,
    path: PathBuf,
}

impl Scratch {
    /// An empty directory that belongs to the account.
    pub fn new(account: &Account) -> anyhow::Result<Self> {
        sweep::once();
        let directory = tempfile::Builder::new()
            .prefix(&sweep::prefix())
            .tempdir_in(sweep::home())
            .with_context(|| format!("cannot make a directory in {}", sweep::home().display()))?;
        let path = directory.path().to_owned();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
        account.chown(&path)?;
        Ok(Self {
            directory: Some(directory),
            path,
        })
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps the directory for debugging.
    pub fn keep(&mut self) {
        if let Some(directory) = self.directory.take() {
            let _marked = std::fs::write(directory.path().join(sweep::KEEP_MARKER), "");
            let _kept = directory.keep();
        }
    }
}

/// Why no file system can be mounted here, if so.
pub fn mount_unavailable_reason() -> Option<String> {
    static FOUND: OnceLock<Option<String>> = OnceLock::new();
    let mounted = || -> anyhow::Result<()> {
        anyhow::ensure!(nix::unistd::Uid::effective().is_root(), "mounts need root");
        // The sweep finds it by this name.
        let directory = tempfile::Builder::new()
            .prefix(&sweep::prefix())
            .tempdir_in(sweep::home())?;
        SmallDisk::mount_tmpfs(directory.path(), 1).map(drop)
    };
    FOUND
        .get_or_init(|| mounted().err().map(|error| format!("{error:#}")))
        .clone()
}

const FILLER: &str = "filler";

/// A tmpfs or XFS over a directory; unmounted when dropped. Needs root.
pub struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    /// Mounts a tmpfs of `mebibytes` over `path`.
    pub fn mount_tmpfs(path: &Path, mebibytes: u32) -> anyhow::Result<Self> {
        process::run_ok(
            Command::new("mount")
                .args([
                    "-t",
                    "tmpfs",
                    "-o",
                    &format!("size={mebibytes}m"),
                    "pgha-chaos",
                ])
                .arg(path),
        )?;
        Ok(Self {
            path: path.to_owned(),
        })
    }

    /// Mounts an XFS of `mebibytes` over `path`. Its sparse image lies beside it, and it cannot be
    /// resized.
    pub fn mount_xfs(path: &Path, mebibytes: u32) -> anyhow::Result<Self> {
        let image = path.with_extension("img");
        File::create(&image)?.set_len(u64::from(mebibytes) << 20)?;
        process::run_ok(Command::new("mkfs.xfs").arg("-q").arg(&image))?;
        process::run_ok(
            Command::new("mount")
                .args(["-o", "loop"])
                .args([&image, path]),
        )?;
        Ok(Self {
            path: path.to_owned(),
        })
    }

    /// Uses up all free space, as another application would. [`SmallDisk::free`] releases it.
    pub fn fill(&self) -> anyhow::Result<()> {
        // The filler uses memory, so shrink the disk first. Below this size pgha would lower its
        // reserve.
        const MIN_SIZE: u64 = 512 << 20;
        let seen = statvfs(&self.path)?;
        let used = (seen.blocks() - seen.blocks_free()) * seen.fragment_size();
        let size = format!("remount,size={}", (used + MIN_SIZE / 8).max(MIN_SIZE));
        if seen.blocks() * seen.fragment_size() > 2 * MIN_SIZE {
            process::run_ok(Command::new("mount").args(["-o", &size]).arg(&self.path))?;
        }
        let mut file = File::options()
            .append(true)
            .create(true)
            .open(self.path.join(FILLER))?;
        let chunk = vec![0; 1 << 20];
        loop {
            match file.write_all(&chunk) {
                Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
                written => written?,
            }
        }
    }

    /// Deletes what [`SmallDisk::fill`] wrote.
    pub fn free(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_file(self.path.join(FILLER))?)
    }

    /// Enlarges the file system while it is in use.
    pub fn grow(&self, mebibytes: u32) -> anyhow::Result<()> {
        let size = format!("remount,size={mebibytes}m");
        process::run_ok(Command::new("mount").args(["-o", &size]).arg(&self.path)).map(drop)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily, because a process that is exiting may still use it.
        let _best_effort = process::run_ok(Command::new("umount").arg("--lazy").arg(&self.path));
    }
}

/// The name, owner, size and times of every file below a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirSnapshot(BTreeMap<PathBuf, Entry>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    inode: u64,
    owner: u32,
    bytes: u64,
    modified: (i64, i64),
}

impl DirSnapshot {
    /// Takes a snapshot of the directory and everything below it.
    pub fn of(directory: &Path) -> anyhow::Result<Self> {
        Self::of_filtered(&[directory.to_owned()], |_, _| true)
    }

    /// Takes a snapshot of the entries in these directory trees that `counts` accepts.
    pub fn of_filtered(
        directories: &[PathBuf],
        counts: impl Fn(&Path, &Metadata) -> bool,
    ) -> anyhow::Result<Self> {
        let mut entries = BTreeMap::new();
        let mut pending = directories.to_vec();
        while let Some(path) = pending.pop() {
            let metadata = path.symlink_metadata();
            let metadata =
                metadata.with_context(|| format!("cannot look at {}", path.display()))?;
            if metadata.is_dir() {
                for entry in std::fs::read_dir(&path)? {
                    pending.push(entry?.path());
                }
            }
            if counts(&path, &metadata) {
                let entry = Entry {
                    inode: metadata.ino(),
                    owner: metadata.uid(),
                    bytes: metadata.len(),
                    modified: (metadata.mtime(), metadata.mtime_nsec()),
                };
                entries.insert(path, entry);
            }
        }
        Ok(Self(entries))
    }

    /// Fails with the files that were created, changed or removed since the snapshot.
    pub fn assert_unchanged(&self, directory: &Path) -> anyhow::Result<()> {
        self.assert_same_as(&Self::of(directory)?)
    }

    /// Fails with the files that differ in a later snapshot.
    pub fn assert_same_as(&self, now: &Self) -> anyhow::Result<()> {
        let differing: Vec<&PathBuf> = (self.0.keys())
            .chain(now.0.keys().filter(|path| !self.0.contains_key(*path)))
            .filter(|path| self.0.get(*path) != now.0.get(*path))
            .collect();
        anyhow::ensure!(differing.is_empty(), "touched: {differing:?}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn created_changed_and_removed_files_are_detected() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let below = directory.path().join("below");
        std::fs::create_dir(&below)?;
        std::fs::write(below.join("kept"), "1")?;
        let before = DirSnapshot::of(directory.path())?;
        before.assert_unchanged(directory.path())?;
        std::fs::write(below.join("kept"), "12")?;
        assert!(before.assert_unchanged(directory.path()).is_err());
        let before = DirSnapshot::of(directory.path())?;
        std::fs::write(below.join("made"), "")?;
        assert!(before.assert_unchanged(directory.path()).is_err());
        std::fs::remove_file(below.join("kept"))?;
        assert!(before.assert_unchanged(directory.path()).is_err());
        Ok(())
    }
}
