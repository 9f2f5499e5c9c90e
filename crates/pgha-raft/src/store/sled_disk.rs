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
//! - Its iterators continue after an error.
//! - After a database is dropped, sled's own threads close it a while later.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::thread;
use std::time::Duration;

use super::disk::{Disk, DiskError, KeyChange, Record};
use super::pieces::Pieces;
use crate::clock;

/// The store has about 3 MiB, and is hardly read after a start. A larger cache would only make a
/// sidecar grow for months.
const CACHE_BYTES: u64 = 4 * 1024 * 1024;
const DATA_FILE: &str = "db";
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The prefix of sled's index files, which can usually be rebuilt from the data file.
const INDEX_FILE_PREFIX: &str = "snap.";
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

    /// Renames the index files, so that the next open scans the whole data file. A killed process
    /// can leave a broken index with intact data; the data is verified afterwards as usual. Returns
    /// true if there was an index.
    pub(crate) fn set_index_aside(dir: &Path) -> io::Result<bool> {
        let mut found = false;
        for file in std::fs::read_dir(dir)? {
            let name = file?.file_name().to_string_lossy().into_owned();
            if name.starts_with(INDEX_FILE_PREFIX) {
                std::fs::rename(
                    dir.join(&name),
                    dir.join(format!("{SET_ASIDE_PREFIX}{name}")),
                )?;
                found = true;
            }
        }
        Ok(found)
    }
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
