//! Log operations for the openraft adapter and the state machine, and the writer thread.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use openraft::EntryPayload;
use pgha_core::Epoch;
use tokio::sync::{oneshot, watch};

use crate::clock;
use crate::store::disk::{Disk, KeyChange};
use crate::store::error::{StoreError, StoreFailure};
use crate::store::image::{HEAD_KEY, Head, Image};
use crate::store::slot_file::SlotFile;
use crate::store::snapshot_file::{self, SnapshotFile};
use crate::store::times::{DiskTimes, Lane};
use crate::store::{Shared, Store};
use crate::types::{Entry, LogId, Vote};

/// Timeout for writing a snapshot. Exceeding it stops Raft on this member, like any failed write.
const SNAPSHOT_WRITE_TIMEOUT: Duration = Duration::from_secs(30);

impl Store {
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.shared().image.head.vote
    }

    pub(crate) fn committed(&self) -> Option<LogId> {
        self.shared().image.head.committed
    }

    /// Returns the ids of the last purged entry and of the last entry.
    pub(crate) fn log_bounds(&self) -> (Option<LogId>, Option<LogId>) {
        let head = &self.shared().image.head;
        (head.purged, head.last)
    }

    pub(crate) fn entries(&self, indexes: RangeInclusive<u64>) -> Vec<Entry> {
        self.shared().image.range(indexes)
    }

    /// The entries are readable when the call returns. `done` is called once they are durable.
    pub(crate) fn append(&self, entries: Vec<Entry>, done: WriteCallback) {
        let unsent = {
            let mut shared = self.shared();
            let changes_membership = entries
                .iter()
                .any(|entry| matches!(entry.payload, EntryPayload::Membership(_)));
            match shared.image.append(entries) {
                Ok(changes) => {
                    if changes_membership {
                        shared.publish_membership();
                    }
                    shared.queue(changes, Some(done))
                }
                Err(error) => Some((done, StoreFailure::new("encoding an entry", &error))),
            }
        };
        fail_unsent(unsent);
    }

    pub(crate) async fn save_vote(&self, vote: Vote) -> Result<(), StoreError> {
        self.update_durably(|image| {
            image.head.vote = Some(vote);
            Vec::new()
        })
        .await
    }

    /// Records that the stored vote has won its election. Not awaited: the vote itself is already
    /// on disk, and a member that restarts without the mark merely rediscovers its leader.
    pub(crate) fn save_elected(&self, vote: Vote) {
        self.submit(
            |image| {
                image.head.vote = Some(vote);
                Vec::new()
            },
            None,
        );
    }

    /// Saves the commit index. Not awaited: if the index on disk lags, a restarted member merely
    /// replays some entries.
    pub(crate) fn save_committed(&self, committed: Option<LogId>) {
        self.submit(
            |image| {
                image.head.committed = committed;
                Vec::new()
            },
            None,
        );
    }

    pub(crate) async fn truncate(&self, since: u64) -> Result<(), StoreError> {
        self.update_durably(|image| image.truncate(since)).await
    }

    /// Purges entries once a snapshot covers them. The wait is needed because another task installs
    /// the leader's snapshots, and a store with neither snapshot nor entries is corrupt.
    pub(crate) async fn purge(&self, upto: LogId) -> Result<(), StoreError> {
        let mut covered = self.inner.snapshot_last_log_id.subscribe();
        let covers = |covered: &Option<LogId>| *covered >= Some(upto);
        let replaced = tokio::time::timeout(SNAPSHOT_WRITE_TIMEOUT, covered.wait_for(covers));
        if !matches!(replaced.await, Ok(Ok(_))) {
            return Err(StoreError::Failed(StoreFailure {
                action: "waiting for a snapshot before the log is purged",
                reason: format!(
                    "no snapshot up to {upto} was written within {SNAPSHOT_WRITE_TIMEOUT:?}"
                ),
            }));
        }
        self.update_durably(|image| image.purge(upto)).await
    }

    pub(crate) fn snapshot(&self) -> Option<Arc<SnapshotFile>> {
        self.shared().snapshot.clone()
    }

    /// Stores the snapshot durably and returns it. If the store has a newer snapshot already, keeps
    /// and returns that one.
    pub(crate) async fn save_snapshot(
        &self,
        snapshot: SnapshotFile,
    ) -> Result<Arc<SnapshotFile>, io::Error> {
        let store = self.clone();
        tokio::task::spawn_blocking(move || store.replace_snapshot(snapshot))
            .await
            .map_err(io::Error::other)?
    }

    fn replace_snapshot(&self, snapshot: SnapshotFile) -> Result<Arc<SnapshotFile>, io::Error> {
        let _one_at_a_time = self.inner.snapshot_writer.lock();
        // While this snapshot was being built, a newer one may have come from the leader. Keep the
        // newer one: the log up to it is gone by then.
        if let Some(current) = self.snapshot()
            && current.meta.last_log_id > snapshot.meta.last_log_id
        {
            return Ok(current);
        }
        let snapshot = Arc::new(snapshot);
        snapshot_file::write(&self.inner.store_dir, &snapshot)?;
        let mut shared = self.shared();
        shared.snapshot = Some(snapshot.clone());
        shared.publish_membership();
        drop(shared);
        self.inner
            .snapshot_last_log_id
            .send_modify(|covered| *covered = snapshot.meta.last_log_id.max(*covered));
        Ok(snapshot)
    }

    /// Changes the image and queues the write; `done` is called when it is durable.
    pub(super) fn submit(
        &self,
        change: impl FnOnce(&mut Image) -> Vec<KeyChange>,
        done: Option<WriteCallback>,
    ) {
        let unsent = {
            let mut shared = self.shared();
            let changes = change(&mut shared.image);
            shared.queue(changes, done)
        };
        fail_unsent(unsent);
    }

    async fn update_durably(
        &self,
        change: impl FnOnce(&mut Image) -> Vec<KeyChange>,
    ) -> Result<(), StoreError> {
        self.try_update_durably(|image| Ok(change(image))).await
    }

    /// Like `submit`, but waits for the write. A refused change leaves the image as it was.
    pub(super) async fn try_update_durably(
        &self,
        change: impl FnOnce(&mut Image) -> Result<Vec<KeyChange>, StoreError>,
    ) -> Result<(), StoreError> {
        let (done, result) = oneshot::channel();
        let unsent = {
            let mut shared = self.shared();
            let head = shared.image.head.clone();
            match change(&mut shared.image) {
                // The caller may have gone away.
                Ok(changes) => {
                    shared.publish_membership();
                    shared.queue(changes, Some(Box::new(|outcome| drop(done.send(outcome)))))
                }
                Err(refused) => {
                    shared.image.head = head;
                    return Err(refused);
                }
            }
        };
        fail_unsent(unsent);
        result.await.map_or_else(
            |_| Err(closed()),
            |outcome| outcome.map_err(StoreError::Failed),
        )
    }
}

impl Shared {
    /// Queues the change for the writer. On failure, returns the callback and its error, which the
    /// caller must deliver after releasing the lock.
    fn queue(
        &self,
        changes: Vec<KeyChange>,
        done: Option<WriteCallback>,
    ) -> Option<(WriteCallback, StoreFailure)> {
        let job = Job {
            changes,
            head: self.image.head.clone(),
            done,
        };
        let refused = match &self.jobs {
            Some(jobs) => jobs.send(job).err()?.0,
            None => job,
        };
        refused.done.map(|done| (done, writer_stopped()))
    }
}

fn fail_unsent(unsent: Option<(WriteCallback, StoreFailure)>) {
    if let Some((done, failure)) = unsent {
        done(Err(failure));
    }
}

fn writer_stopped() -> StoreFailure {
    StoreFailure {
        action: "sending to the writer thread",
        reason: "the thread has exited".to_owned(),
    }
}

pub(super) fn closed() -> StoreError {
    StoreError::Failed(writer_stopped())
}

/// Called once, when the write is durable or has failed.
pub(crate) type WriteCallback = Box<dyn FnOnce(Result<(), StoreFailure>) + Send>;

/// One change of the store.
pub(crate) struct Job {
    pub changes: Vec<KeyChange>,
    /// The head after this change.
    pub head: Head,
    pub done: Option<WriteCallback>,
}

/// The maximum number of changes in one batch.
const BATCH_MAX: usize = 256;
/// If fsync takes longer than this, an unawaited change is deferred until an awaited one arrives.
/// Written alone, it would delay that one by a whole write.
const SLOW_FSYNC: Duration = Duration::from_millis(20);
const DEFER_MAX: Duration = Duration::from_secs(5);

/// What has become durable.
pub(crate) struct Durable {
    pub epoch: AtomicU64,
    pub sequence: AtomicU64,
    pub size_bytes: AtomicU64,
}

/// The writer thread. It uses group commit for the changes that queue up during a write: one
/// database commit and fsync, one fsync of the file `tip`, then all callbacks.
pub(crate) struct Writer {
    pub disk: Box<dyn Disk>,
    pub tip: SlotFile<1>,
    pub sequence: u64,
    pub jobs: Receiver<Job>,
    pub failure: watch::Sender<Option<StoreFailure>>,
    pub durable: Arc<Durable>,
    pub times: Arc<DiskTimes>,
}

impl Writer {
    /// Runs until all senders are gone. After a failed write it writes nothing more and refuses
    /// every change: what the disk holds is unknown from there on.
    pub(crate) fn run(mut self) {
        let mut failed = None;
        while let Ok(first) = self.jobs.recv() {
            let mut batch = self.collect_batch(first);
            let result = match &failed {
                Some(failure) => Err(StoreFailure::clone(failure)),
                None => self.times.clone().write(|| self.write(&mut batch)),
            };
            if let (Err(failure), None) = (&result, &failed) {
                tracing::error!(%failure, "the Raft store failed");
                self.failure.send_replace(Some(failure.clone()));
                failed = Some(failure.clone());
            }
            for done in batch.into_iter().filter_map(|job| job.done) {
                done(result.clone());
            }
        }
    }

    /// Collects the changes that are written together with `first`.
    fn collect_batch(&self, first: Job) -> Vec<Job> {
        let mut batch = vec![first];
        let fsync = self.times.latest(clock::now());
        let until = clock::now() + (fsync * 4).min(DEFER_MAX);
        while fsync > SLOW_FSYNC
            && batch.iter().all(|job| job.done.is_none())
            && let Ok(next) = self.jobs.recv_timeout(until.since(clock::now()))
        {
            batch.push(next);
        }
        batch.extend(self.jobs.try_iter().take(BATCH_MAX - 1));
        batch
    }

    fn write(&mut self, batch: &mut [Job]) -> Result<(), StoreFailure> {
        let sequence = self.sequence + 1;
        let mut changes = Vec::new();
        for job in batch.iter_mut() {
            changes.append(&mut job.changes);
        }
        let Some(newest) = batch.last_mut() else {
            return Ok(());
        };
        newest.head.sequence = sequence;
        let head = newest
            .head
            .encode()
            .map_err(|error| StoreFailure::new("encoding the head record", &error))?;
        changes.push(KeyChange::Put(HEAD_KEY.to_vec(), head));

        self.times
            .fsync(Lane::Log, || self.disk.commit(changes))
            .map_err(|error| StoreFailure::new("writing the log", &error))?;
        self.times
            .fsync(Lane::Log, || self.tip.write([sequence]))
            .map_err(|error| StoreFailure::new("writing the file `tip`", &error))?;
        self.sequence = sequence;
        let Epoch(epoch) = newest.head.adopted_epoch;
        self.durable.epoch.store(epoch, Ordering::SeqCst);
        self.durable.sequence.store(sequence, Ordering::SeqCst);
        if let Ok(bytes) = self.disk.size_bytes() {
            self.durable.size_bytes.store(bytes, Ordering::Relaxed);
        }
        Ok(())
    }
}
