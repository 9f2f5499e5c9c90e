//! Tests a healthy store: persistence across restarts, and locking.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::RaftLogReader as _;
use pgha_core::{Command, Epoch, Generation, Level, Lsn};

use crate::store::tests::{append, binding, blank, log_id, save_snapshot, temp_store_path};
use crate::store::{Store, StoreError};
use crate::types::{Entry, Vote};

#[tokio::test]
async fn keeps_everything_over_a_restart() {
    let (_dir, path) = temp_store_path();
    let store = Store::open(&path).unwrap();
    let store_id = store.store_id();
    assert!(!store.has_entries() && !store.has_committed() && store.binding().is_none());
    assert_eq!(store_id.0.len(), 32);

    store.bind(binding("c1", 1)).await.unwrap();
    store.adopt_epoch(Epoch(7)).await.unwrap();
    store.adopt_epoch(Epoch(3)).await.unwrap();
    store.save_vote(Vote::new(4, 1)).await.unwrap();
    append(&store, (0..10).map(|index| blank(4, index)).collect())
        .await
        .unwrap();
    store.truncate(8).await.unwrap();
    append(&store, vec![blank(5, 8)]).await.unwrap();
    store.save_committed(Some(log_id(4, 6)));
    save_snapshot(&store, log_id(4, 5), b"{}").await;
    store.purge(log_id(4, 3)).await.unwrap();
    drop(store);

    let store = Store::open(&path).unwrap();
    assert_eq!(store.store_id(), store_id);
    assert_eq!(store.binding(), Some(binding("c1", 1)));
    assert_eq!(store.adopted_epoch(), Epoch(7));
    assert_eq!(store.vote(), Some(Vote::new(4, 1)));
    assert_eq!(store.log_bounds(), (Some(log_id(4, 3)), Some(log_id(5, 8))));
    let kept: Vec<_> = store
        .entries(0..=99)
        .iter()
        .map(|entry| entry.log_id)
        .collect();
    let expected = [(4, 4), (4, 5), (4, 6), (4, 7), (5, 8)];
    assert_eq!(kept, expected.map(|(term, index)| log_id(term, index)));
    assert_eq!(store.committed(), Some(log_id(4, 6)));
    assert!(store.has_entries() && store.has_committed());
    assert_eq!(store.snapshot().unwrap().state, b"{}");
    assert!(store.size_bytes() > 0);
}

#[tokio::test]
async fn an_older_snapshot_does_not_replace_a_newer_one() {
    let (_dir, path) = temp_store_path();
    let store = Store::open(&path).unwrap();
    save_snapshot(&store, log_id(1, 9), b"9").await;
    let current = save_snapshot(&store, log_id(1, 5), b"5").await;
    assert_eq!(current.state, b"9");
    assert_eq!(store.snapshot().unwrap().state, b"9");
}

#[tokio::test]
async fn binding_is_fixed_and_removable_only_before_first_commit() {
    let (_dir, path) = temp_store_path();
    let store = Store::open(&path).unwrap();
    let first = binding("c1", 1);
    store.bind(first.clone()).await.unwrap();
    for other in [binding("c2", 1), binding("c1", 2)] {
        let refused = store.bind(other).await.unwrap_err();
        assert!(
            matches!(refused, StoreError::BoundElsewhere { .. }),
            "{refused}"
        );
    }
    let later = Generation(2);
    let raised = crate::Binding {
        generation: later,
        ..first.clone()
    };
    store.bind(raised.clone()).await.unwrap();
    assert!(store.bind(first).await.is_err());
    assert_eq!(store.binding(), Some(raised));

    // There is a vote and an entry, but no commit: the cluster was never formed.
    store.save_vote(Vote::new(1, 1)).await.unwrap();
    append(&store, vec![blank(0, 0)]).await.unwrap();
    store.unbind().await.unwrap();
    assert!(store.binding().is_none() && !store.has_entries());
    assert!(store.entries(0..=9).is_empty());

    store.bind(binding("c2", 5)).await.unwrap();
    append(&store, vec![blank(0, 0)]).await.unwrap();
    store.save_committed(Some(log_id(0, 0)));
    let refused = store.unbind().await.unwrap_err();
    assert!(matches!(refused, StoreError::NotPristine(_)), "{refused}");
    assert_eq!(store.binding(), Some(binding("c2", 5)));
}

#[test]
fn lock_error_names_holder() {
    let (_dir, path) = temp_store_path();
    let store = Store::open(&path).unwrap();
    let text = Store::open(&path).unwrap_err().to_string();
    assert!(
        text.contains(&format!("process {}", std::process::id())),
        "{text}"
    );
    assert!(text.contains(&path.display().to_string()), "{text}");
    drop(store);
    Store::open(&path).unwrap();
}

#[test]
fn waits_for_exiting_lock_holder() {
    let (_dir, path) = temp_store_path();
    let store = Store::open(&path).unwrap();
    let leaving = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(300));
        drop(store);
    });
    Store::open(&path).unwrap();
    leaving.join().unwrap();
}

#[test]
fn quarantine_numbering_tolerates_gaps() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("raft");
    let aside = |number| dir.path().join(format!("raft.quarantined-{number}"));
    for number in 1..=10 {
        drop(Store::open(&path).unwrap());
        assert_eq!(Store::quarantine(&path).unwrap(), aside(number));
    }
    for number in (1..=8).chain([10]) {
        fs::remove_dir_all(aside(number)).unwrap();
    }
    for other in ["raft.quarantined-x", "raft2.quarantined-4", "raft.old"] {
        fs::create_dir(dir.path().join(other)).unwrap();
    }
    assert_eq!(Store::quarantined_dirs(&path), [aside(9)]);
    // The oldest stays the first.
    drop(Store::open(&path).unwrap());
    assert_eq!(Store::quarantine(&path).unwrap(), aside(10));
    assert_eq!(Store::quarantined_dirs(&path), [aside(9), aside(10)]);
    assert!(Store::quarantined_dirs(Path::new("none-of-that-name")).is_empty());
}

#[test]
fn unfinished_store_is_recreated() {
    let (_dir, path) = temp_store_path();
    fs::create_dir_all(path.join("store.new/log")).unwrap();
    fs::write(path.join("store.new/log/db"), b"half").unwrap();
    let store = Store::open(&path).unwrap();
    assert!(!store.has_entries());
    assert!(Store::quarantined_dirs(&path).is_empty());
}

/// openraft would immediately resume the leadership recorded in the store, even a stale one.
#[tokio::test]
async fn former_leader_must_be_reelected() {
    let (_dir, path) = temp_store_path();
    let mut store = Store::open(&path).unwrap();
    store.bind(binding("c1", 1)).await.unwrap();
    for (leader, is_committed) in [(1, false), (2, true)] {
        let vote = Vote::new_committed(4, leader);
        store.save_vote(vote).await.unwrap();
        let read = store.read_vote().await.unwrap().unwrap();
        assert_eq!(
            (read.leader_id, read.committed),
            (vote.leader_id, is_committed)
        );
    }
}

/// Three starts that fail on a host error, such as a full disk, must not quarantine a healthy
/// store.
#[tokio::test]
async fn host_error_does_not_count_as_crash() {
    let (_dir, path) = temp_store_path();
    let store_id = Store::open(&path).unwrap().store_id();
    // Removing a directory as a file fails even for root.
    let in_the_way = path.join("store/snapshot.new");
    fs::create_dir(&in_the_way).unwrap();
    for _ in 0..5 {
        let refused = Store::open(&path).map(drop);
        assert!(
            matches!(refused, Err(StoreError::Host { .. })),
            "{refused:?}"
        );
    }
    fs::remove_dir(&in_the_way).unwrap();
    assert_eq!(Store::open(&path).unwrap().store_id(), store_id);
}

/// One task installs the leader's snapshot while another purges the log. A kill in between must not
/// leave neither, which would count as corruption.
#[tokio::test]
async fn nothing_is_purged_before_its_snapshot_is_written() {
    let (_dir, path) = temp_store_path();
    let store = Store::open(&path).unwrap();
    append(&store, (0..10).map(|index| blank(4, index)).collect())
        .await
        .unwrap();
    let purge = store.purge(log_id(4, 20));
    tokio::pin!(purge);
    let early = tokio::time::timeout(Duration::from_millis(100), &mut purge).await;
    assert!(early.is_err(), "{early:?}");
    assert_eq!(store.log_bounds(), (None, Some(log_id(4, 9))));
    save_snapshot(&store, log_id(4, 20), b"{}").await;
    purge.await.unwrap();
    assert_eq!(store.log_bounds().0, Some(log_id(4, 20)));
}

/// An older binary would drop unknown fields, and vote based on a state that differs from the
/// cluster's.
#[tokio::test]
async fn store_with_newer_feature_level_is_left_untouched() {
    let newer = Level(Level::KNOWN.0 + 1);
    let raised = Entry {
        log_id: log_id(1, 0),
        payload: EntryPayload::Normal(Command::RaiseLevel {
            expected: Level::KNOWN,
            level: newer,
            members: BTreeMap::new(),
        }),
    };
    let snapshot = format!("[{newer},{{\"of\":\"tomorrow\"}}]");
    for (entry, snapshot) in [(raised, None), (blank(1, 0), Some(snapshot))] {
        let (_dir, path) = temp_store_path();
        let store = Store::open(&path).unwrap();
        append(&store, vec![entry]).await.unwrap();
        if let Some(snapshot) = snapshot {
            save_snapshot(&store, log_id(1, 0), snapshot.as_bytes()).await;
        }
        drop(store);
        for _ in 0..4 {
            let Err(error) = Store::open(&path) else {
                panic!("it was opened");
            };
            assert!(matches!(error, StoreError::Newer { .. }), "{error}");
            let text = error.to_string();
            assert!(text.contains(&format!("feature level {newer}")), "{text}");
        }
        assert!(Store::quarantined_dirs(&path).is_empty());
    }
}

#[test]
fn latest_flush_position_is_kept() {
    let (_dir, path) = temp_store_path();
    let store = Store::open(&path).unwrap();
    assert_eq!(store.stored_flush_position(), None);
    for lsn in 1..=100 {
        store.save_flush_position(Epoch(2), Lsn(lsn));
    }
    store.save_flush_position(Epoch(1), Lsn(500));
    store.save_flush_position(Epoch(2), Lsn(50));
    drop(store);
    let store = Store::open(&path).unwrap();
    assert_eq!(store.stored_flush_position(), Some((Epoch(2), Lsn(100))));
    store.save_flush_position(Epoch(3), Lsn(7));
    drop(store);
    assert_eq!(
        Store::open(&path).unwrap().stored_flush_position(),
        Some((Epoch(3), Lsn(7)))
    );
}

/// A store that has lost the flush position reports none and remains usable, because it never
/// guaranteed to keep it.
#[test]
fn corrupt_flush_position_file_is_ignored() {
    let (_dir, path) = temp_store_path();
    let store = Store::open(&path).unwrap();
    let id = store.store_id();
    store.save_flush_position(Epoch(2), Lsn(1));
    drop(store);
    let file = path.join("store/told");
    fs::write(&file, vec![0xA5; 8192]).unwrap();
    let store = Store::open(&path).unwrap();
    assert_eq!(
        (store.stored_flush_position(), store.store_id()),
        (None, id.clone())
    );
    store.save_flush_position(Epoch(2), Lsn(2));
    drop(store);
    let store = Store::open(&path).unwrap();
    assert_eq!(store.stored_flush_position(), Some((Epoch(2), Lsn(2))));
    drop(store);
    fs::remove_file(&file).unwrap();
    let store = Store::open(&path).unwrap();
    assert_eq!(
        (store.stored_flush_position(), store.store_id()),
        (None, id)
    );
}
