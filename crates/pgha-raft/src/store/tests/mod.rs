//! Tests the store on a real file system: openraft's suite, killed processes, power loss, corrupt
//! files, and full or failing disks.

mod corruption;
mod failing;
mod interrupted;
mod membership;
mod opening;
mod power;
mod recovering;
mod released;

use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use openraft::EntryPayload;
use pgha_core::{Generation, RaftId};
use tempfile::TempDir;
use tokio::sync::oneshot;

use super::disk::{Disk, DiskError, KeyChange, Record};
use super::{SnapshotFile, Store, StoreError, StoreFailure};
use crate::tests::child;
use crate::types::{Binding, Entry, FormedMember, LogId, SnapshotMeta, entry_id};

/// A disk that calls `before_commit`, which can delay or fail a commit.
struct Hooked<F> {
    disk: Box<dyn Disk>,
    before_commit: F,
}

impl<F: FnMut() -> io::Result<()> + Send> Disk for Hooked<F> {
    fn read_all(&mut self) -> Result<Vec<Record>, DiskError> {
        self.disk.read_all()
    }

    fn commit(&mut self, changes: Vec<KeyChange>) -> io::Result<()> {
        (self.before_commit)()?;
        self.disk.commit(changes)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        self.disk.size_bytes()
    }
}

impl Store {
    /// Opens the store on a disk that calls `before_commit` each time.
    pub(crate) fn open_hooked(
        dir: &Path,
        before_commit: impl FnMut() -> io::Result<()> + Send + 'static,
    ) -> Result<Self, StoreError> {
        Self::open_with(dir, |disk| {
            Box::new(Hooked {
                disk,
                before_commit,
            })
        })
    }
}

/// The error of a failed disk.
pub(crate) fn io_error() -> io::Error {
    io::Error::from_raw_os_error(nix::libc::EIO)
}

/// Returns a path for a store, valid while the temporary directory is held.
pub(super) fn temp_store_path() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("raft");
    (dir, path)
}

/// Saves a snapshot up to `last`.
pub(super) async fn save_snapshot(store: &Store, last: LogId, state: &[u8]) -> Arc<SnapshotFile> {
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        ..SnapshotMeta::default()
    };
    let state = state.to_vec();
    let saved = store.save_snapshot(SnapshotFile { meta, state }).await;
    saved.unwrap()
}

/// The directory of the store that a child process writes to.
pub(super) const CHILD_DIR: &str = "PGHA_TEST_STORE_DIR";

/// Runs a module's `child` test in a separate process, and kills it `after` its first
/// acknowledgement. `on_ack` receives what it prints with [`print_acked`].
pub(super) fn run_and_kill(
    module: &str,
    dir: &Path,
    after: Duration,
    mut on_ack: impl FnMut(&str),
) {
    let mut child = child(module)
        .env(CHILD_DIR, dir)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let (mut until, mut killed) = (None, false);
    for line in lines.map_while(Result::ok) {
        let Some(ack) = line.strip_prefix("acked ") else {
            continue;
        };
        on_ack(ack);
        // Count from the first acknowledgement, because the time to open varies.
        let until = *until.get_or_insert_with(|| Instant::now() + after);
        if !killed && Instant::now() > until {
            // Kill it at an arbitrary point in its work.
            thread::sleep(after / 10);
            child.kill().unwrap();
            killed = true;
        }
    }
    child.wait().unwrap();
}

pub(super) fn print_acked(what: impl Display) {
    let mut out = io::stdout().lock();
    writeln!(out, "\nacked {what}").unwrap();
    out.flush().unwrap();
}

pub(super) fn log_id(term: u64, index: u64) -> LogId {
    entry_id(term, 1, index)
}

pub(super) fn blank(term: u64, index: u64) -> Entry {
    Entry {
        log_id: log_id(term, index),
        payload: EntryPayload::Blank,
    }
}

/// Appends and waits until the entries are durable.
pub(super) async fn append(store: &Store, entries: Vec<Entry>) -> Result<(), StoreFailure> {
    let (done, result) = oneshot::channel();
    store.append(entries, Box::new(|outcome| done.send(outcome).unwrap()));
    result.await.unwrap()
}

pub(super) fn binding(cluster_id: &str, raft_id: u64) -> Binding {
    Binding {
        cluster: "main".to_owned(),
        cluster_id: cluster_id.into(),
        generation: Generation(1),
        raft_id: RaftId(raft_id),
        members: vec![FormedMember {
            name: "n1".into(),
            raft_id: RaftId(raft_id),
            store_id: "s1".into(),
            address: "127.0.0.1:1".to_owned(),
            witness: false,
        }],
    }
}
