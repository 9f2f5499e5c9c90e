//! The database, on sled 0.34. Only this module uses sled.
//!
//! These properties of sled shape this file:
//!
//! - Its `flush` ends in `sync_file_range`. That survives a killed process, but neither a loss of
//!   power nor the growth of a file, so this module fsyncs the data file through a handle of its
//!   own.
//! - It moves large pages to files that it never syncs, so values are kept in
//!   [pieces](super::pieces).
//! - On a corrupt file it may panic instead of returning an error. That aborts the sidecar, so
//!   recovery is left to the next start.
//! - It cannot always rebuild its index. It then takes the data for a torn write, and erases it.
//! - Its iterators continue after an error.
//! - After a database is dropped, sled's own threads close it a while later.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;
use std::thread;
use std::time::Duration;

use super::disk::{Disk, DiskError, KeyChange, Record, ignore_not_found, rename};
use super::pieces::Pieces;
use crate::clock;

/// The store has about 3 MiB, and is hardly read after a start. A larger cache would only make a
/// sidecar grow for months.
const CACHE_BYTES: u64 = 4 * 1024 * 1024;
const DATA_FILE: &str = "db";
const CONFIG_FILE: &str = "conf";
const BLOB_DIR: &str = "blobs";
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The prefix of sled's index files. It writes one at each start.
const INDEX_FILE_PREFIX: &str = "snap.";
const UNFINISHED_SUFFIX: &str = ".generating";
/// A broken index is kept under a name with this prefix, and not read again.
const SET_ASIDE_PREFIX: &str = "broken-";

/// A sled database whose commits are durable.
pub(crate) struct SledDisk {
    database: sled::Db,
    data_file: File,
    pieces: Pieces,
}

impl SledDisk {
    /// Opens the database in `dir`, and creates it if there is none.
    pub(crate) fn open(dir: &Path) -> Result<Self, DiskError> {
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(None);
        await_closed(&dir.join(DATA_FILE))?;
        remove_unfinished_index(dir).map_err(DiskError::from_io)?;
        // sled takes a failed read for a torn write, so find an unreadable disk first.
        ignore_not_found(fs::read(dir.join(DATA_FILE)).map(drop)).map_err(DiskError::from_io)?;
        let database = config.open().map_err(classify_error)?;
        let data_file = File::open(dir.join(DATA_FILE)).map_err(DiskError::from_io)?;
        // A killed process may have written data without syncing it. This process reads that data
        // and relies on it, so sync it first. sled syncs when it opens, unless the log ends where a
        // segment does.
        data_file.sync_data().map_err(DiskError::from_io)?;
        Ok(Self {
            database,
            data_file,
            pieces: Pieces::default(),
        })
    }

    /// Copies the database in `dir` to the new directory `to`, without its index.
    pub(crate) fn copy_without_index(dir: &Path, to: &Path) -> io::Result<()> {
        fs::create_dir_all(to.join(BLOB_DIR))?;
        let blobs = file_names(&dir.join(BLOB_DIR))?.into_iter();
        let mut names = Vec::from_iter(blobs.map(|name| format!("{BLOB_DIR}/{name}")));
        names.extend([DATA_FILE, CONFIG_FILE].map(str::to_owned));
        names
            .iter()
            .try_for_each(|name| fs::copy(dir.join(name), to.join(name)).map(drop))
    }

    /// Renames the index files, so that the next open scans the whole data file.
    pub(crate) fn set_index_aside(dir: &Path) -> io::Result<()> {
        // Oldest first, so that an interruption does not leave sled an outdated one.
        for name in file_names(dir)? {
            if name.starts_with(INDEX_FILE_PREFIX) {
                rename(
                    &dir.join(&name),
                    &dir.join(format!("{SET_ASIDE_PREFIX}{name}")),
                )?;
            }
        }
        Ok(())
    }
}

/// The names in `dir`, sorted. None if it does not exist.
fn file_names(dir: &Path) -> io::Result<BTreeSet<String>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
        entries => entries?
            .map(|it| Ok(it?.file_name().to_string_lossy().into_owned()))
            .collect(),
    }
}

/// Deletes an index that an interrupted start has only partly written, because sled would prefer it
/// to the intact one. A complete one stays: a power loss may have undone only its renaming.
fn remove_unfinished_index(dir: &Path) -> io::Result<()> {
    for name in file_names(dir)?
        .iter()
        .filter(|it| it.ends_with(UNFINISHED_SUFFIX))
    {
        let path = dir.join(name);
        // An index ends with its length in 8 bytes, and its checksum.
        let bytes = fs::read(&path)?;
        let parts = bytes
            .split_last_chunk::<12>()
            .filter(|(index, _)| !index.is_empty());
        match parts.is_some_and(|(index, end)| end[8..] == crc32fast::hash(index).to_le_bytes()) {
            true => File::open(&path)?.sync_all()?,
            false => fs::remove_file(&path)?,
        }
    }
    Ok(())
}

impl Disk for SledDisk {
    fn read_all(&mut self) -> Result<Vec<Record>, DiskError> {
        let stored = self
            .database
            .iter()
            .map(|item| item.map(|(key, value)| (key.to_vec(), value.to_vec())))
            .collect::<Result<Vec<_>, _>>()
            .map_err(classify_error)?;
        Ok(self.pieces.join(stored))
    }

    fn commit(&mut self, changes: Vec<KeyChange>) -> io::Result<()> {
        let mut batch = sled::Batch::default();
        for change in changes
            .into_iter()
            .flat_map(|change| self.pieces.split(change))
        {
            match change {
                KeyChange::Put(key, value) => batch.insert(key, value),
                KeyChange::Remove(key) => batch.remove(key),
            }
        }
        self.database.apply_batch(batch)?;
        self.database.flush()?;
        self.data_file.sync_data()
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.database.size_on_disk()?)
    }
}

/// Waits until the data file is unlocked, so that a locking failure in sled is not mistaken for
/// corruption. Only this process can hold that lock, because the store's own lock is taken first.
fn await_closed(data_file: &Path) -> Result<(), DiskError> {
    let deadline = clock::now() + CLOSE_TIMEOUT;
    loop {
        let file = match File::open(data_file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            other => other.map_err(DiskError::from_io)?,
        };
        match file.try_lock() {
            // Unlock explicitly: a child that is being spawned may briefly inherit the descriptor.
            Ok(()) => return file.unlock().map_err(DiskError::Host),
            Err(TryLockError::WouldBlock) if clock::now() < deadline => {
                thread::sleep(CLOSE_POLL_INTERVAL);
            }
            Err(error) => return Err(DiskError::Host(error.into())),
        }
    }
}

fn classify_error(error: sled::Error) -> DiskError {
    match error {
        sled::Error::Io(error) => DiskError::from_io(error),
        sled::Error::CollectionNotFound(_)
        | sled::Error::Unsupported(_)
        | sled::Error::ReportableBug(_)
        | sled::Error::Corruption { .. } => DiskError::Corruption(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_that_is_still_being_closed_is_waited_for() {
        let dir = tempfile::tempdir().expect("made");
        drop(SledDisk::open(dir.path()).expect("new"));
        await_closed(&dir.path().join(DATA_FILE)).expect("closed");
        let held = File::open(dir.path().join(DATA_FILE)).expect("there");
        held.lock().expect("free");
        let closing = thread::spawn(move || {
            thread::sleep(Duration::from_millis(100));
            drop(held);
        });
        SledDisk::open(dir.path()).expect("opened once it is free");
        closing.join().expect("closed");
    }
}
