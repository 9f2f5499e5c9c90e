//! The flushed WAL position that the holder of the lease last reported for its primary, stored
//! beside the log.
//!
//! Data loss is measured against this position (P3), so it must outlive the process that received
//! it. Every lease renewal carries one, and renewals must not wait for a disk. So a dedicated
//! thread always writes the latest position. A crash loses only the position that was being
//! written.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::{fs, io};

use parking_lot::Mutex;
use pgha_core::{Epoch, Lsn};
use tokio::sync::watch;

use super::Store;
use super::disk::unless_absent;
use super::error::StoreFailure;
use super::slot_file::Slots;
use super::times::{DiskTimes, Lane};

const MAGIC: [u8; 8] = *b"pgha-tld";

type Reported = (Epoch, Lsn);

/// The open file.
pub(super) struct FlushPositionsFile {
    /// The write sequence number, the epoch and the position.
    slots: Slots<3>,
    number: u64,
    found: Option<Reported>,
}

impl FlushPositionsFile {
    /// Opens the file. If it is missing or corrupt, creates it as if no position had been reported
    /// yet.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        if let Ok((slots, Some([number, epoch, lsn]))) = Slots::open(path, MAGIC) {
            let found = Some((Epoch(epoch), Lsn(lsn)));
            return Ok(Self {
                slots,
                number,
                found: found.filter(|(epoch, _)| *epoch > Epoch::NONE),
            });
        }
        unless_absent(fs::remove_file(path))?;
        Ok(Self {
            slots: Slots::create(path, MAGIC, [0; 3])?,
            number: 0,
            found: None,
        })
    }

    fn write(&mut self, (epoch, lsn): Reported) -> io::Result<()> {
        self.slots.write([self.number + 1, epoch.0, lsn.0])?;
        self.number += 1;
        Ok(())
    }
}

/// Forwards positions to a dedicated thread, which writes the latest.
pub(super) struct Keeper {
    found: Option<Reported>,
    /// The latest position sent to the thread. An idle primary repeats it with each renewal, which
    /// need not wake the thread.
    passed_on: Mutex<Option<Reported>>,
    /// `None` once the store closes. A message without a position is a probe.
    reports: Option<Sender<Option<Reported>>>,
    thread: Option<JoinHandle<()>>,
}

impl Keeper {
    pub(super) fn start(
        file: FlushPositionsFile,
        failure: watch::Sender<Option<StoreFailure>>,
        times: Arc<DiskTimes>,
    ) -> io::Result<Self> {
        let found = file.found;
        let (reports, inbox) = channel();
        let write = move || {
            if let Err(error) = write_newest(file, &inbox, &times) {
                tracing::error!(%error, "the Raft store failed");
                let failed = StoreFailure::new("writing the file `told`", &error);
                failure.send_replace(Some(failed));
            }
        };
        let thread = thread::Builder::new().name("raft-told".to_owned());
        Ok(Self {
            found,
            passed_on: Mutex::new(found),
            reports: Some(reports),
            thread: Some(thread.spawn(write)?),
        })
    }
}

/// Runs until the channel is closed and everything is written.
fn write_newest(
    mut file: FlushPositionsFile,
    inbox: &Receiver<Option<Reported>>,
    times: &DiskTimes,
) -> io::Result<()> {
    let mut newest = file.found.unwrap_or((Epoch::NONE, Lsn(0)));
    while let Ok(first) = inbox.recv() {
        let news = inbox.try_iter().fold(first, Option::max);
        newest = news.unwrap_or(newest);
        let written = times.fsync(Lane::FlushPositions, || file.write(newest));
        // A probe repeats the stored position, so nothing is lost if it fails.
        if news.is_some() {
            written?;
        }
    }
    Ok(())
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.reports = None;
        if let Some(thread) = self.thread.take() {
            // The thread has reported a failed write already.
            let _ = thread.join();
        }
    }
}

impl Store {
    /// The position from [`Self::keep_told`] that was on disk when the store was opened.
    pub fn reported(&self) -> Option<(Epoch, Lsn)> {
        self.inner.reported.found
    }

    /// Starts an fsync only to measure it, unless one is running. Does not wait for the disk.
    pub fn probe(&self) {
        if let Some(reports) = &self.inner.reported.reports
            && !self.inner.times.is_syncing()
        {
            let _ = reports.send(None);
        }
    }

    /// Stores the flushed WAL position that the holder of `epoch` reported. Does not wait for the
    /// disk. A position older than the newest one changes nothing.
    pub fn keep_told(&self, epoch: Epoch, lsn: Lsn) {
        let keeper = &self.inner.reported;
        let mut passed_on = keeper.passed_on.lock();
        if let Some(reports) = keeper
            .reports
            .as_ref()
            .filter(|_| *passed_on < Some((epoch, lsn)))
        {
            *passed_on = Some((epoch, lsn));
            // The thread exits early only after a failed write.
            let _ = reports.send(Some((epoch, lsn)));
        }
    }
}
