//! The traced child of the power loss test. It makes every kind of write, and prints what the store
//! acknowledged as durable.

use std::io::Write;
use std::path::Path;

use openraft::EntryPayload;
use pgha_core::{Command, Epoch};
use tokio::sync::oneshot;

use super::super::recovering::recover;
use super::super::{CHILD_DIR, binding, blank, log_id, save_snapshot};
use crate::store::{Store, StoreError, StoreFailure};
use crate::types::{Entry, Vote};

/// The variable with the size of an entry's text. Large entries make the database create and reuse
/// segments.
pub(super) const ENTRY_BYTES: &str = "PGHA_TEST_POWER_ENTRY_BYTES";

/// Summarises everything that a store must preserve, except the commit index, which may lag.
pub(super) fn digest(store: &Store) -> String {
    let entries = serde_json::to_vec(&store.entries(0..=u64::MAX)).unwrap();
    let snapshot = store.snapshot().map(|file| file.meta.last_log_id);
    let head = store.shared().image.head.clone();
    format!(
        "store {} bound {:?} vote {:?} epoch {} ends {:?} entries {:08x} snapshot {snapshot:?}",
        head.store_id,
        head.binding.map(|binding| binding.generation),
        head.vote,
        head.adopted_epoch,
        (head.purged, head.last),
        crc32fast::hash(&entries),
    )
}

/// Numbers and prints the store's states: `state` when one is requested, `acked` when it is
/// durable.
struct StateLog(usize);

impl StateLog {
    fn state(&mut self, store: &Store) {
        self.0 += 1;
        print_line(&format!("state {} {}", self.0, digest(store)));
    }

    fn acked(&self, behind: usize) {
        print_line(&format!("acked {}", self.0 - behind));
    }

    fn durable(&mut self, store: &Store) {
        self.state(store);
        self.acked(0);
    }
}

/// Prints with a single write, so that the line appears at the right point in the trace.
fn print_line(text: &str) {
    let mut out = std::io::stdout().lock();
    out.write_all(format!("\n{text}\n").as_bytes()).unwrap();
    out.flush().unwrap();
}

fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    if bytes == 0 {
        return blank(term, index);
    }
    let why = format!("{index:06}").repeat(bytes / 6);
    let epoch = Epoch(term);
    Entry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(Command::HandoverEnd { epoch, why }),
    }
}

fn append(store: &Store, entries: Vec<Entry>) -> oneshot::Receiver<Result<(), StoreFailure>> {
    let (done, result) = oneshot::channel();
    store.append(entries, Box::new(|outcome| done.send(outcome).unwrap()));
    result
}

#[tokio::test]
#[ignore = "child process of the test of power loss"]
async fn child() {
    let dir = std::env::var(CHILD_DIR).unwrap();
    let bytes = std::env::var(ENTRY_BYTES).unwrap().parse().unwrap();
    let mut states = StateLog(0);
    for _opening in 0..2 {
        let store = Store::open(Path::new(&dir)).unwrap();
        states.durable(&store);
        write(&store, &mut states, bytes).await.unwrap();
        let generation = store.binding().map_or(0, |binding| binding.generation.0);
        recover(&store, generation + 1).await.unwrap();
        states.durable(&store);
    }
}

async fn write(store: &Store, states: &mut StateLog, bytes: usize) -> Result<(), StoreError> {
    if store.binding().is_none() {
        store.bind(binding("c1", 1)).await?;
        states.durable(store);
    }
    let term = store.vote().map_or(1, |vote| vote.leader_id.term + 1);
    store.save_vote(Vote::new(term, 1)).await?;
    states.durable(store);
    store.adopt_epoch(Epoch(2 * term)).await?;
    states.durable(store);
    let mut next = store.log_bounds().1.map_or(0, |last| last.index + 1);
    for round in 0..8 {
        append(store, vec![entry(term, next, bytes), blank(term, next + 1)])
            .await
            .unwrap()
            .unwrap();
        states.durable(store);
        store.save_committed(Some(log_id(term, next)));

        // Three writes that are under way together.
        let first = append(store, vec![entry(term, next + 2, bytes)]);
        states.state(store);
        let adopting = store.clone();
        let epoch = Epoch(2 * term + round);
        let epoch = tokio::spawn(async move { adopting.adopt_epoch(epoch).await });
        // The write is only requested once the task has run.
        tokio::task::yield_now().await;
        states.state(store);
        let last = append(store, vec![entry(term, next + 3, bytes)]);
        states.state(store);
        first.await.unwrap().unwrap();
        states.acked(2);
        epoch.await.unwrap().unwrap();
        states.acked(1);
        last.await.unwrap().unwrap();
        states.acked(0);
        next += 4;
    }
    store.truncate(next - 2).await?;
    states.durable(store);
    save_snapshot(store, log_id(term, next - 4), &[b' '; 10_000]).await;
    states.durable(store);
    store.purge(log_id(term, next - 5)).await?;
    states.durable(store);
    Ok(())
}
