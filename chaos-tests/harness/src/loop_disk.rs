//! A host's own disk, which can hang: ext4 on a loop device. Needs root.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use crate::account::Account;
use crate::process;
use crate::scratch::Scratch;

/// The image is sparse, and large enough for PostgreSQL's default `max_wal_size`.
const BYTES: u64 = 4 << 30;

/// A mounted disk; unmounted when dropped.
#[derive(Debug)]
pub struct LoopDisk {
    path: PathBuf,
}

/// A disk on which every write blocks, unkillably, until this is dropped.
#[derive(Debug)]
pub struct FrozenDisk {
    path: PathBuf,
}

impl LoopDisk {
    /// Returns the reason why there can be no such disk here, if any.
    pub fn unavailable_reason() -> Option<String> {
        static FOUND: OnceLock<Option<String>> = OnceLock::new();
        let attempt = || -> anyhow::Result<()> {
            let account = Account::detect()?;
            let scratch = Scratch::new(&account)?;
            let path = scratch.path().join("probe");
            account.create_dir(&path, 0o700)?;
            Self::mount(&path, &account)?.hang().map(drop)
        };
        FOUND
            .get_or_init(|| attempt().err().map(|error| format!("{error:#}")))
            .clone()
    }

    /// Mounts an empty disk, owned by the account, on the directory `path`. The image lies beside
    /// it.
    pub fn mount(path: &Path, account: &Account) -> anyhow::Result<Self> {
        Self::mount_sized(path, account, BYTES)
    }

    /// Like [`Self::mount`], for a disk of this size.
    pub fn mount_sized(path: &Path, account: &Account, bytes: u64) -> anyhow::Result<Self> {
        let image = path.with_extension("img");
        std::fs::File::create(&image)?.set_len(bytes)?;
        let lazy = ["-q", "-E", "lazy_journal_init=1"];
        process::run_ok(Command::new("mkfs.ext4").args(lazy).arg(&image))?;
        let options = ["-o", "loop,noinit_itable"];
        process::run_ok(Command::new("mount").args(options).args([&image, path]))?;
        let disk = Self {
            path: path.to_owned(),
        };
        std::fs::remove_dir(path.join("lost+found"))?;
        std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
        account.chown(path)?;
        Ok(disk)
    }

    /// Freezes the file system.
    pub fn hang(&self) -> anyhow::Result<FrozenDisk> {
        process::run_ok(Command::new("fsfreeze").arg("--freeze").arg(&self.path))?;
        Ok(FrozenDisk {
            path: self.path.clone(),
        })
    }
}

impl Drop for FrozenDisk {
    fn drop(&mut self) {
        let _best_effort = process::run_ok(Command::new("fsfreeze").arg("-u").arg(&self.path));
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // Lazily, because a process that is exiting may still use it.
        let _best_effort = process::run_ok(Command::new("umount").arg("--lazy").arg(&self.path));
    }
}
