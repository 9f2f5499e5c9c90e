//! The reserve file: the half of the free-space reserve that the sidecar allocates so that other
//! processes cannot take it.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use nix::fcntl::{FallocateFlags, fallocate};
use pgha_config::Config;
use pgha_node::postgres::free_space;

/// A running sidecar keeps this much for the next one, which has to open the Raft store.
const STARTUP_RESERVE_BYTES: u64 = 8 << 20;
/// Smaller allocations are not worth a system call.
const STEP_MIN: u64 = 1 << 20;

/// A file that exists only to occupy disk space.
#[derive(Debug)]
pub(crate) enum ReserveFile {
    /// On the disk of the sidecar. It outlives the process, so that the next one can start on a
    /// full disk.
    Named(PathBuf),
    /// On a disk of PostgreSQL, where a backup would copy a named file.
    Anonymous(Option<File>),
}

/// Releases enough of the reserve for a sidecar to start on a full disk.
pub fn release_space_for_startup(config: &Config) {
    if free_space(&config.run_dir()).is_some_and(|free| free < STARTUP_RESERVE_BYTES / 2) {
        let reserve_file = ReserveFile::of_sidecar(config);
        reserve_file.shrink_to(
            reserve_file
                .bytes()
                .saturating_sub(STARTUP_RESERVE_BYTES / 2),
        );
    }
}

impl ReserveFile {
    pub(crate) fn of_sidecar(config: &Config) -> Self {
        Self::Named(config.run_dir().join("reserve"))
    }

    /// The file's size. Not cached, because operators may have deleted the file.
    pub(crate) fn bytes(&self) -> u64 {
        let file = match self {
            Self::Named(path) => path.metadata().ok(),
            Self::Anonymous(file) => file.as_ref().and_then(|file| file.metadata().ok()),
        };
        file.map_or(0, |file| file.len())
    }

    pub(crate) fn releasable(&self) -> u64 {
        self.bytes().saturating_sub(STARTUP_RESERVE_BYTES)
    }

    fn open(&self) -> Option<File> {
        match self {
            Self::Named(path) => {
                let mut options = OpenOptions::new();
                options
                    .append(true)
                    .create(true)
                    .mode(0o600)
                    .open(path)
                    .ok()
            }
            Self::Anonymous(file) => file.as_ref()?.try_clone().ok(),
        }
    }

    /// Truncates the file. Returns the number of bytes freed.
    pub(crate) fn shrink_to(&self, bytes: u64) -> u64 {
        let less = self.bytes().saturating_sub(bytes);
        let is_done = less > 0 && self.open().is_some_and(|file| file.set_len(bytes).is_ok());
        if is_done { less } else { 0 }
    }

    /// Releases up to `needed` bytes. Returns the number released.
    pub(crate) fn release(&self, needed: u64) -> u64 {
        self.shrink_to(
            self.bytes()
                .saturating_sub(needed)
                .max(STARTUP_RESERVE_BYTES),
        )
    }

    /// Grows the file on the disk of `directory` towards `wanted` bytes, by at most `spare`.
    /// Returns the number of bytes added.
    pub(crate) fn fill(&mut self, directory: &Path, wanted: u64, spare: u64) -> nix::Result<u64> {
        let held = self.bytes();
        let more = wanted.saturating_sub(held).min(spare);
        if more < STEP_MIN {
            return Ok(0);
        }
        if let Self::Anonymous(file @ None) = self {
            *file = tempfile::tempfile_in(directory).ok();
        }
        let Some(file) = self.open() else {
            return Ok(0);
        };
        let (from, length) = (held.cast_signed(), more.cast_signed());
        if let Err(error) = fallocate(&file, FallocateFlags::empty(), from, length) {
            // A failed call may leave a partial allocation.
            let _ = file.set_len(held);
            return Err(error);
        }
        Ok(more)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn it_allocates_blocks_and_keeps_the_startup_reserve() {
        let directory = tempfile::tempdir().expect("a directory");
        let named = ReserveFile::Named(directory.path().join("reserve"));
        for (mut reserve_file, names) in [(ReserveFile::Anonymous(None), 0), (named, 1)] {
            assert_eq!(
                reserve_file
                    .fill(directory.path(), 16 << 20, 6 << 20)
                    .unwrap(),
                6 << 20
            );
            assert_eq!(
                reserve_file
                    .fill(directory.path(), 16 << 20, 1 << 30)
                    .unwrap(),
                10 << 20
            );
            let file = reserve_file.open().expect("a file");
            assert!(file.metadata().expect("there").blocks() * 512 >= 16 << 20);
            assert_eq!(directory.path().read_dir().expect("listed").count(), names);
            assert_eq!(reserve_file.release(1 << 30), 8 << 20);
            assert_eq!(
                (reserve_file.release(1 << 30), reserve_file.bytes()),
                (0, STARTUP_RESERVE_BYTES)
            );
        }
    }
}
