//! Quorum recovery updates the store atomically, whenever the process is killed.

use std::path::Path;
use std::sync::mpsc::channel;
use std::time::Duration;

use openraft::EntryPayload;
use pgha_core::command::Recover;
use pgha_core::{Command, Epoch, Generation};

use super::{
    CHILD_DIR, append, binding, blank, io_error, print_acked, run_and_kill, temp_store_path,
};
use crate::store::{Store, StoreError};
use crate::types::{Peer, Vote};

const ROUNDS: u64 = 12;

fn me() -> Peer {
    Peer {
        name: "n1".into(),
        store_id: "s1".into(),
        address: "127.0.0.1:1".to_owned(),
    }
}

fn recover_command(generation: u64, adopted: Epoch) -> Recover {
    Recover {
        by: String::new(),
        generation: Generation(generation),
        epoch: adopted.next(),
        survivor: "n1".into(),
        reported_flush: None,
        at: String::new(),
    }
}

pub(super) async fn recover(store: &Store, generation: u64) -> Result<Recover, StoreError> {
    store
        .recover(me(), |adopted| recover_command(generation, adopted))
        .await
}

fn generation(store: &Store) -> u64 {
    store.binding().map_or(0, |binding| binding.generation.0)
}

/// Asserts that the store is consistent with its generation, and returns that generation.
fn assert_consistent(store: &Store) -> u64 {
    let generation = generation(store);
    let (_, last) = store.log_bounds();
    let last = last.expect("never empty");
    let newest = store.entries(0..=last.index);
    let mut recoveries = newest.iter().filter_map(|entry| match &entry.payload {
        EntryPayload::Normal(Command::Recover(command)) => Some((entry.log_id, command.clone())),
        EntryPayload::Blank | EntryPayload::Normal(_) | EntryPayload::Membership(_) => None,
    });
    let Some((at, command)) = recoveries.next_back() else {
        assert_eq!(generation, 1);
        return 1;
    };
    assert_eq!(command.generation.0, generation);
    assert!(store.adopted_epoch() >= command.epoch);
    assert!(store.committed() >= Some(at));
    let vote = store.vote().expect("voted");
    assert!(vote.leader_id.term >= at.leader_id.term && !vote.committed);
    let membership = store.membership().borrow().clone();
    assert_eq!(membership.log_id.expect("one").index + 1, at.index);
    assert_eq!(membership.voters, [[pgha_core::RaftId(1)].into()]);
    generation
}

async fn pristine(dir: &Path) -> Store {
    let store = Store::open(dir).unwrap();
    if store.binding().is_none() {
        store.bind(binding("c", 1)).await.unwrap();
        store.save_vote(Vote::new_committed(3, 2)).await.unwrap();
        append(&store, vec![blank(3, 0), blank(3, 1)])
            .await
            .unwrap();
    }
    store
}

#[tokio::test]
async fn keeps_the_log_and_adds_to_it_in_one_write() {
    let (_dir, path) = temp_store_path();
    let store = pristine(&path).await;
    store.adopt_epoch(Epoch(8)).await.unwrap();
    let before = store.entries(0..=9);
    recover(&store, 2).await.unwrap();
    // The store rejects all further writes from this process.
    assert!(store.adopt_epoch(Epoch(20)).await.is_err());
    assert!(append(&store, vec![blank(9, 4)]).await.is_err());
    assert!(recover(&store, 3).await.is_err());
    let writes_seen = store.inner.shared.lock().image.head.sequence;
    drop(store);

    let store = Store::open(&path).unwrap();
    assert_eq!(assert_consistent(&store), 2);
    assert_eq!(store.entries(0..=9)[..2], before[..]);
    assert_eq!(store.log_bounds().1.map(|last| last.index), Some(3));
    assert_eq!(store.adopted_epoch(), Epoch(9));
    assert!(store.has_committed());
    let head = store.inner.shared.lock().image.head.clone();
    assert!(head.sequence > writes_seen);
    // The reopened store belongs to the new generation, and accepts writes.
    append(&store, vec![blank(5, 4)]).await.unwrap();
}

#[tokio::test]
async fn returns_once_durable_and_failed_write_keeps_old_store() {
    for works in [false, true] {
        let (_dir, path) = temp_store_path();
        drop(pristine(&path).await);
        let (release, go) = channel();
        let held = move || match go.recv() {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(io_error()),
        };
        let store = Store::open_hooked(&path, held).unwrap();
        let asked = store.clone();
        let answer = tokio::spawn(async move { recover(&asked, 2).await });
        tokio::task::yield_now().await;
        assert!(!answer.is_finished(), "nothing is on disk yet");
        release.send(works).unwrap();
        assert_eq!(answer.await.unwrap().is_ok(), works);
        drop(store);
        let expected = if works { 2 } else { 1 };
        assert_eq!(assert_consistent(&Store::open(&path).unwrap()), expected);
    }
}

/// Recovers again and again until it is killed, and prints what was acknowledged.
#[tokio::test]
#[ignore = "child process of the test below"]
async fn child() {
    let dir = std::env::var(CHILD_DIR).unwrap();
    loop {
        let store = pristine(Path::new(&dir)).await;
        let next = generation(&store) + 1;
        recover(&store, next).await.unwrap();
        print_acked(next);
    }
}

#[test]
fn a_kill_leaves_the_old_generation_or_the_new_one() {
    let (_dir, path) = temp_store_path();
    let mut before = 1;
    for round in 0..ROUNDS {
        let (mut acked, after) = (1, Duration::from_millis(20 + 13 * round));
        run_and_kill(module_path!(), &path, after, |generation| {
            acked = generation.parse().unwrap();
        });
        let store = Store::open(&path).unwrap();
        let found = assert_consistent(&store);
        assert!(
            found == acked || found == acked + 1,
            "round {round}: {acked} was acknowledged, {found} found"
        );
        assert!(found > before, "round {round}: nothing happened");
        before = found;
    }
}

#[test]
fn store_is_quarantined_even_if_marker_write_fails() {
    let (_dir, path) = temp_store_path();
    let store = Store::open(&path).unwrap();
    // As on a full disk, the mark cannot be written.
    std::fs::create_dir(path.join("ruled-out.new")).unwrap();
    let aside = Store::rule_out(&path, Generation(3)).unwrap();
    assert!(aside.join("store").exists() && !path.exists());
    let old = store.store_id();
    drop(store);
    assert_eq!(Store::quarantined_dirs(&path), [aside]);
    assert_eq!(Store::ruled_out_by(&path), None);
    assert_ne!(Store::open(&path).unwrap().store_id(), old);
}

#[test]
fn a_mark_alone_rules_a_store_out() {
    let (_dir, path) = temp_store_path();
    drop(Store::open(&path).unwrap());
    // A crash after the mark and before the move.
    std::fs::write(path.join("ruled-out"), "3").unwrap();
    let error = Store::open(&path).unwrap_err();
    let StoreError::RuledOut { generation, .. } = error else {
        panic!("{error}");
    };
    assert_eq!(generation, Generation(3));
    assert_eq!(Store::ruled_out_by(&path), Some(Generation(3)));
    Store::open(&path).unwrap();
}
