//! The Raft store: a member's durable vote, log and adopted epoch, and the cluster that they belong
//! to.
//!
//! Reads come from memory. One thread makes all writes, and acknowledges them once they are
//! durable. A store that may have lost an acknowledged write is quarantined: a lost vote could
//! elect a second leader (Raft paper, 5.2), and a lost entry could lose acknowledged data.

mod adapter;
mod disk;
mod error;
mod flush_positions;
mod image;
mod log;
mod membership;
mod open;
mod panics;
mod pieces;
mod quarantine;
pub(crate) mod record;
mod sled_disk;
mod slot_file;
mod snapshot_file;
mod times;

#[cfg(test)]
pub(crate) mod tests;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pgha_core::{Epoch, StoreId};
use tokio::sync::{oneshot, watch};

use crate::clock;
use crate::store::log::{Durable, Job, Writer};
use crate::types::{Binding, LogId};
use image::Image;

pub use error::{StoreError, StoreFailure};
pub use membership::LogMembership;
pub use record::RecordError;

pub(crate) use disk::Disk;
pub(crate) use snapshot_file::SnapshotFile;
pub(crate) use times::DiskTimes;

/// An open store. Clones share it; dropping the last one stops its thread and releases the lock.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Mutex<Shared>,
    durable: Arc<Durable>,
    times: Arc<DiskTimes>,
    opened_sequence: u64,
    failure: watch::Receiver<Option<StoreFailure>>,
    flush_positions: flush_positions::FlushPositionWriter,
    store_dir: PathBuf,
    snapshot_writer: Mutex<()>,
    /// The last entry that the snapshot on disk covers.
    snapshot_last_log_id: watch::Sender<Option<LogId>>,
    writer: Option<JoinHandle<()>>,
    _lock: File,
}

/// The lock is held while the image changes and the change is queued, so that changes are written
/// in the order in which readers saw them.
struct Shared {
    image: Image,
    /// The queue stays short: openraft awaits each write before the next, and so does the code that
    /// adopts an epoch. `None` once the store closes.
    jobs: Option<mpsc::Sender<Job>>,
    snapshot: Option<Arc<SnapshotFile>>,
    membership: watch::Sender<Arc<LogMembership>>,
    membership_watch: Option<membership::Observer>,
}

impl Store {
    /// Opens the store in `dir`, and creates one if there never was any. Waits up to two seconds
    /// for another process to release it.
    pub fn open(dir: &Path) -> Result<Self, StoreError> {
        Self::open_with(dir, |disk| disk)
    }

    /// Opens the store with a wrapper around its database.
    pub(crate) fn open_with(
        dir: &Path,
        wrap: impl FnOnce(Box<dyn Disk>) -> Box<dyn Disk>,
    ) -> Result<Self, StoreError> {
        let opened = open::open(dir)?;
        let host = |error| StoreError::host(dir, "starting a writer thread", &error);
        let (jobs, inbox) = mpsc::channel();
        let (failure, failed) = watch::channel(None);
        let times = Arc::new(DiskTimes::default());
        let flush_positions = flush_positions::FlushPositionWriter::start(
            opened.reported,
            failure.clone(),
            times.clone(),
        );
        let flush_positions = flush_positions.map_err(host)?;
        let opened_sequence = opened.image.head.sequence;
        let durable = Arc::new(Durable {
            epoch: opened.image.head.adopted_epoch.0.into(),
            sequence: opened_sequence.into(),
            size_bytes: opened.disk.size_bytes().unwrap_or(0).into(),
        });
        let writer = Writer {
            disk: wrap(opened.disk),
            tip: opened.tip,
            sequence: opened_sequence,
            jobs: inbox,
            failure,
            durable: durable.clone(),
            times: times.clone(),
        };
        let writer = thread::Builder::new()
            .name("raft-store".to_owned())
            .spawn(move || writer.run())
            .map_err(host)?;
        let membership = membership::effective(&opened.image, opened.snapshot.as_ref());
        let snapshot = opened.snapshot.as_ref();
        let snapshot_last_log_id = snapshot.and_then(|snapshot| snapshot.meta.last_log_id);
        Ok(Self {
            inner: Arc::new(Inner {
                shared: Mutex::new(Shared {
                    image: opened.image,
                    jobs: Some(jobs),
                    snapshot: opened.snapshot.map(Arc::new),
                    membership: watch::Sender::new(Arc::new(membership)),
                    membership_watch: None,
                }),
                durable,
                times,
                opened_sequence,
                failure: failed,
                flush_positions,
                store_dir: opened.store_dir,
                snapshot_writer: Mutex::new(()),
                snapshot_last_log_id: watch::Sender::new(snapshot_last_log_id),
                writer: Some(writer),
                _lock: opened.lock,
            }),
        })
    }

    /// The number of durable writes. If another member remembers a higher number, a stale copy of
    /// this store was restored.
    pub fn sequence(&self) -> u64 {
        self.inner.durable.sequence.load(Ordering::SeqCst)
    }

    /// The write sequence number when the store was opened. Earlier processes never reported a
    /// higher one, unless a stale copy was restored.
    pub fn opened_sequence(&self) -> u64 {
        self.inner.opened_sequence
    }

    /// The store's id, generated randomly at its creation.
    pub fn store_id(&self) -> StoreId {
        self.shared().image.head.store_id.clone()
    }

    /// The cluster that the store belongs to.
    pub fn binding(&self) -> Option<Binding> {
        self.shared().image.head.binding.clone()
    }

    /// Whether Raft has written to this store: a vote, an entry or a mark.
    pub fn has_entries(&self) -> bool {
        let shared = self.shared();
        shared.image.has_entries() || shared.snapshot.is_some()
    }

    /// Whether any entry is known to be committed.
    pub fn has_committed(&self) -> bool {
        let shared = self.shared();
        shared.image.head.committed.is_some() || shared.snapshot.is_some()
    }

    /// Holds the write that failed, if any. After it nothing is acknowledged, and the process has
    /// to exit.
    pub fn failure(&self) -> watch::Receiver<Option<StoreFailure>> {
        self.inner.failure.clone()
    }

    /// Bytes that the database takes on disk.
    pub fn size_bytes(&self) -> u64 {
        self.inner.durable.size_bytes.load(Ordering::Relaxed)
    }

    /// The typical duration of recent fsyncs, or that of a running one if it has lasted longer.
    /// [`Self::probe_fsync`] refreshes it.
    pub fn fsync_time(&self) -> Option<Duration> {
        self.inner.times.typical(clock::now())
    }

    pub(crate) fn times(&self) -> &Arc<DiskTimes> {
        &self.inner.times
    }

    /// Binds the store to a cluster; durable when it returns. A bound store accepts only a binding
    /// to the same cluster and Raft id, in the same generation or a later one.
    pub async fn bind(&self, binding: Binding) -> Result<(), StoreError> {
        self.try_update_durably(|image| {
            if let Some(bound) = &image.head.binding {
                let same =
                    bound.cluster_id == binding.cluster_id && bound.raft_id == binding.raft_id;
                if !same || bound.generation > binding.generation {
                    let (bound, wanted) = (bound.cluster_id.clone(), binding.cluster_id);
                    return Err(StoreError::BoundElsewhere(bound, wanted));
                }
            }
            image.head.binding = Some(binding);
            // Reject an oversized head record here: the writer assumes that it fits.
            image.head.encode()?;
            Ok(Vec::new())
        })
        .await
    }

    /// Forgets a cluster that was never formed, with all its votes and entries. Refused once an
    /// entry is committed.
    pub async fn unbind(&self) -> Result<(), StoreError> {
        let has_snapshot = self.shared().snapshot.is_some();
        self.try_update_durably(|image| match &image.head.binding {
            Some(bound) if has_snapshot || image.head.committed.is_some() => {
                Err(StoreError::NotPristine(bound.cluster_id.clone()))
            }
            _ => Ok(image.unbind()),
        })
        .await
    }

    /// The highest epoch that this member has durably adopted.
    pub fn adopted_epoch(&self) -> Epoch {
        Epoch(self.inner.durable.epoch.load(Ordering::SeqCst))
    }

    /// Adopts an epoch; durable when it returns. An epoch below the adopted one changes nothing.
    pub async fn adopt_epoch(&self, epoch: Epoch) -> Result<(), StoreError> {
        if epoch <= self.adopted_epoch() {
            return Ok(());
        }
        let (done, result) = oneshot::channel();
        self.submit(
            |image| {
                image.head.adopted_epoch = image.head.adopted_epoch.max(epoch);
                Vec::new()
            },
            // The caller may have gone away.
            Some(Box::new(|outcome| drop(done.send(outcome)))),
        );
        let outcome = result.await.map_err(|_| log::closed())?;
        outcome.map_err(StoreError::Failed)
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.inner.shared.lock()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.shared.get_mut().jobs = None;
        if let Some(writer) = self.writer.take() {
            // Hold the lock until the writer has drained its queue and exited. It has already
            // reported any failed write.
            let _ = writer.join();
        }
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("store_dir", &self.inner.store_dir)
            .finish_non_exhaustive()
    }
}
