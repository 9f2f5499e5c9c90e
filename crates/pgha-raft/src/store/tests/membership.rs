//! Tests which membership the store publishes, and when.

use std::collections::BTreeMap;
use std::sync::mpsc::channel;

use openraft::EntryPayload;
use pgha_core::RaftId;
use tokio::sync::oneshot;

use super::{append, blank, log_id, temp_store_path};
use crate::LogMembership;
use crate::store::{SnapshotFile, Store};
use crate::types::{Entry, Membership, Peer, SnapshotMeta, StoredMembership};

fn membership(sets: &[&[u64]]) -> Membership {
    let sets = sets.iter().map(|set| set.iter().copied().collect());
    Membership::new_with_defaults(sets.collect(), [])
}

fn entry(term: u64, index: u64, sets: &[&[u64]]) -> Entry {
    Entry {
        log_id: log_id(term, index),
        payload: EntryPayload::Membership(membership(sets)),
    }
}

/// Returns the published membership's index, voters and previous voters.
fn published(store: &Store) -> (Option<u64>, Vec<Vec<u64>>, Vec<Vec<u64>>) {
    let LogMembership {
        log_id,
        voters,
        previous_voters,
        ..
    } = (**store.membership().borrow()).clone();
    let plain = |sets: Vec<std::collections::BTreeSet<RaftId>>| {
        let sets = sets.into_iter();
        sets.map(|set| set.into_iter().map(|id| id.0).collect())
            .collect()
    };
    (
        log_id.map(|id| id.index),
        plain(voters),
        plain(previous_voters),
    )
}

#[tokio::test]
async fn membership_is_published_before_entry_is_acknowledged() {
    let (_dir, path) = temp_store_path();
    let (release, go) = channel();
    let held = move || {
        // The test is over when the other end is closed.
        let _ = go.recv();
        Ok(())
    };
    let store = Store::open_hooked(&path, held).unwrap();
    let watched = store.membership();
    let (sender, receiver) = channel();
    let unpublished = store.membership();
    store.watch_membership(move |log| {
        let is_published = unpublished.has_changed().unwrap();
        sender.send((log.voters.len(), is_published)).unwrap();
    });
    let (done, mut answered) = oneshot::channel();
    store.append(
        vec![blank(1, 0), entry(1, 1, &[&[1, 2, 3]])],
        Box::new(|outcome| done.send(outcome).unwrap()),
    );
    assert!(watched.has_changed().unwrap());
    let observed: Vec<_> = receiver.try_iter().collect();
    assert_eq!(observed, [(0, false), (1, false)]);
    assert_eq!(published(&store), (Some(1), vec![vec![1, 2, 3]], vec![]));
    assert!(answered.try_recv().is_err(), "it is not on disk yet");
    release.send(()).unwrap();
    answered.await.unwrap().unwrap();
}

/// Learners do not count towards the lease.
#[tokio::test]
async fn a_learner_is_a_member_and_no_voter() {
    let (_dir, path) = temp_store_path();
    let store = Store::open(&path).unwrap();
    let peers: BTreeMap<u64, Peer> = (1..=4).map(|id| (id, Peer::default())).collect();
    let with_learner = Membership::new(vec![[1, 2, 3].into()], peers).unwrap();
    let entry = Entry {
        log_id: log_id(1, 0),
        payload: EntryPayload::Membership(with_learner),
    };
    append(&store, vec![entry]).await.unwrap();
    assert_eq!(published(&store), (Some(0), vec![vec![1, 2, 3]], vec![]));
    let members = store.membership().borrow().members.clone();
    assert!(members.contains_key(&RaftId(4)), "{members:?}");
}

#[tokio::test]
async fn truncation_reverts_membership() {
    let (_dir, path) = temp_store_path();
    let store = Store::open(&path).unwrap();
    assert_eq!(published(&store), (None, vec![], vec![]));
    let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 2, 4]];
    let entries = vec![entry(1, 0, &[&[1, 2, 3]]), entry(1, 1, joint), blank(1, 2)];
    append(&store, entries).await.unwrap();
    let old = vec![vec![1, 2, 3]];
    let both = vec![vec![1, 2, 3], vec![1, 2, 4]];
    assert_eq!(published(&store), (Some(1), both, old.clone()));
    store.truncate(1).await.unwrap();
    assert_eq!(published(&store), (Some(0), old, vec![]));
}

#[tokio::test]
async fn purged_membership_comes_from_snapshot_and_survives_restart() {
    let (_dir, path) = temp_store_path();
    let store = Store::open(&path).unwrap();
    let entries = vec![entry(1, 0, &[&[1, 2, 3]]), blank(1, 1), blank(1, 2)];
    append(&store, entries).await.unwrap();
    let of_four = StoredMembership::new(Some(log_id(1, 1)), membership(&[&[1, 2, 3, 4]]));
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(1, 1)),
        last_membership: of_four,
    };
    let state = b"{}".to_vec();
    store
        .save_snapshot(SnapshotFile { meta, state })
        .await
        .unwrap();
    let four = vec![vec![1, 2, 3, 4]];
    assert_eq!(published(&store), (Some(1), four.clone(), vec![]));
    store.purge(log_id(1, 1)).await.unwrap();
    append(&store, vec![entry(1, 3, &[&[1, 2, 4]])])
        .await
        .unwrap();
    let now = (Some(3), vec![vec![1, 2, 4]], four);
    assert_eq!(published(&store), now);
    drop(store);
    assert_eq!(published(&Store::open(&path).unwrap()), now);
}
