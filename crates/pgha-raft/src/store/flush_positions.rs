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
use super::disk::ignore_not_found;
use super::error::StoreFailure;
use super::slot_file::SlotFile;
use super::times::{DiskTimes, Lane};

const MAGIC: [u8; 8] = *b"pgha-tld";

type FlushPosition = (Epoch, Lsn);

/// The open file.
pub(super) struct FlushPositionsFile {
    /// The write sequence number, the epoch and the position.
    slots: SlotFile<3>,
    number: u64,
    initial: Option<FlushPosition>,
}

impl FlushPositionsFile {
    /// Opens the file. If it is missing or corrupt, creates it as if no position had been reported
    /// yet.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        if let Ok((slots, Some([number, epoch, lsn]))) = SlotFile::open(path, MAGIC) {
            let initial = Some((Epoch(epoch), Lsn(lsn)));
            return Ok(Self {
                slots,
                number,
                initial: initial.filter(|(epoch, _)| *epoch > Epoch::NONE),
            });
        }
        ignore_not_found(fs::remove_file(path))?;
        Ok(Self {
            slots: SlotFile::create(path, MAGIC, [0; 3])?,
            number: 0,
            initial: None,
        })
    }

    fn write(&mut self, (epoch, lsn): FlushPosition) -> io::Result<()> {
        self.slots.write([self.number + 1, epoch.0, lsn.0])?;
        self.number += 1;
        Ok(())
    }
}

/// Forwards positions to a dedicated thread, which writes the latest.
pub(super) struct FlushPositionWriter {
    initial: Option<FlushPosition>,
    /// The latest position sent to the thread. An idle primary repeats it with each renewal, which
    /// need not wake the thread.
    last_queued: Mutex<Option<FlushPosition>>,
    /// `None` once the store closes. A message without a position is a probe.
    reports: Option<Sender<Option<FlushPosition>>>,
    thread: Option<JoinHandle<()>>,
}

impl FlushPositionWriter {
    pub(super) fn start(
        file: FlushPositionsFile,
        failure: watch::Sender<Option<StoreFailure>>,
        times: Arc<DiskTimes>,
    ) -> io::Result<Self> {
        let initial = file.initial;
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
            initial,
            last_queued: Mutex::new(initial),
            reports: Some(reports),
            thread: Some(thread.spawn(write)?),
        })
    }
}

/// Runs until the channel is closed and everything is written.
fn write_newest(
    mut file: FlushPositionsFile,
    inbox: &Receiver<Option<FlushPosition>>,
    times: &DiskTimes,
) -> io::Result<()> {
    let mut newest = file.initial.unwrap_or((Epoch::NONE, Lsn(0)));
    while let Ok(first) = inbox.recv() {
        let update = inbox.try_iter().fold(first, Option::max);
        newest = update.unwrap_or(newest);
        let written = times.fsync(Lane::FlushPositions, || file.write(newest));
        // A probe repeats the stored position, so nothing is lost if it fails.
        if update.is_some() {
            written?;
        }
    }
    Ok(())
}

impl Drop for FlushPositionWriter {
    fn drop(&mut self) {
        self.reports = None;
        if let Some(thread) = self.thread.take() {
            // The thread has reported a failed write already.
            let _ = thread.join();
        }
    }
}

impl Store {
    /// The position from [`Self::save_flush_position`] that was on disk when the store was opened.
    pub fn stored_flush_position(&self) -> Option<(Epoch, Lsn)> {
        self.inner.flush_positions.initial
    }

    /// Starts an fsync only to measure it, unless one is running. Does not wait for the disk.
    pub fn probe_fsync(&self) {
        if let Some(reports) = &self.inner.flush_positions.reports
            && !self.inner.times.is_syncing()
        {
            let _ = reports.send(None);
        }
    }

    /// Stores the flushed WAL position that the holder of `epoch` reported. Does not wait for the
    /// disk. A position older than the newest one changes nothing.
    pub fn save_flush_position(&self, epoch: Epoch, lsn: Lsn) {
        let writer = &self.inner.flush_positions;
        let mut last_queued = writer.last_queued.lock();
        if let Some(reports) = writer
            .reports
            .as_ref()
            .filter(|_| *last_queued < Some((epoch, lsn)))
        {
            *last_queued = Some((epoch, lsn));
            // The thread exits early only after a failed write.
            let _ = reports.send(Some((epoch, lsn)));
        }
    }
}
