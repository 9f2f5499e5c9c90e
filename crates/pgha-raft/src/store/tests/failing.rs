//! openraft's conformance suite, failing disks and killed processes. Acknowledged writes must
//! survive.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::testing::log::{StoreBuilder, Suite};
use pgha_core::Epoch;
use tempfile::TempDir;

use crate::state_machine::StateMachine;
use crate::store::tests::{
    CHILD_DIR, append, blank, io_error, log_id, print_acked, run_and_kill, save_snapshot,
    temp_store_path,
};
use crate::store::{Store, StoreError};
use crate::types::{TypeConfig, Vote, entry_id};

#[tokio::test]
async fn acknowledges_nothing_after_a_failed_write() {
    let (_dir, path) = temp_store_path();
    let fail = Arc::new(AtomicBool::new(false));
    let switch = fail.clone();
    // Fails once and then works again, like a file system after a failed fsync.
    let fails = move || match fail.swap(false, Ordering::SeqCst) {
        true => Err(io_error()),
        false => Ok(()),
    };
    let store = Store::open_hooked(&path, fails).unwrap();
    append(&store, vec![blank(1, 0)]).await.unwrap();
    let mut failure = store.failure();
    assert!(failure.borrow_and_update().is_none());

    switch.store(true, Ordering::SeqCst);
    assert!(append(&store, vec![blank(1, 1)]).await.is_err());
    let deadline = Duration::from_secs(5);
    let seen = tokio::time::timeout(deadline, failure.wait_for(Option::is_some));
    assert!(seen.await.unwrap().unwrap().is_some());

    // The disk would work again, and must not be relied on.
    assert!(append(&store, vec![blank(1, 2)]).await.is_err());
    let refused = store.save_vote(Vote::new(2, 1)).await.unwrap_err();
    assert!(matches!(refused, StoreError::Failed(_)), "{refused}");
    assert!(store.adopt_epoch(Epoch(5)).await.is_err());
    assert_eq!(store.adopted_epoch(), Epoch::NONE);
    drop(store);

    let store = Store::open(&path).unwrap();
    assert_eq!(store.entries(0..=9), vec![blank(1, 0)]);
    assert_eq!(store.vote(), None);
}

const ROUNDS: u64 = 10;

/// Appends until it is killed and prints what was acknowledged.
#[tokio::test]
#[ignore = "child process of the test below"]
async fn child() {
    let store = Store::open(Path::new(&std::env::var(CHILD_DIR).unwrap())).unwrap();
    let mut next = store.log_bounds().1.map_or(0, |last| last.index + 1);
    loop {
        let term = store.vote().map_or(1, |vote| vote.leader_id.term + 1);
        store.save_vote(Vote::new(term, 1)).await.unwrap();
        store.adopt_epoch(Epoch(term)).await.unwrap();
        print_acked(format_args!("vote {term}"));
        for _ in 0..20 {
            append(&store, vec![blank(term, next), blank(term, next + 1)])
                .await
                .unwrap();
            next += 2;
            print_acked(format_args!("entry {term} {}", next - 1));
        }
        store.truncate(next - 1).await.unwrap();
        next -= 1;
        print_acked(format_args!("truncated {next}"));
        save_snapshot(&store, log_id(term, next - 1), b"{}").await;
        store.purge(log_id(term, next - 5)).await.unwrap();
    }
}

#[derive(Default, Debug)]
struct Acked {
    vote: u64,
    last: u64,
    entries: u64,
}

impl Acked {
    fn record(&mut self, ack: &str) {
        match ack.split(' ').collect::<Vec<_>>()[..] {
            ["vote", term] => self.vote = term.parse().unwrap(),
            ["entry", _, index] => {
                self.last = index.parse().unwrap();
                self.entries += 1;
            }
            ["truncated", next] => self.last = next.parse::<u64>().unwrap() - 1,
            _ => panic!("{ack}"),
        }
    }
}

#[test]
fn nothing_acknowledged_is_lost_when_the_process_is_killed() {
    let (_dir, path) = temp_store_path();
    let mut acked = Acked::default();
    for round in 0..ROUNDS {
        let after = Duration::from_millis(50 + 37 * round);
        run_and_kill(module_path!(), &path, after, |ack| acked.record(ack));
        let store = Store::open(&path).unwrap();
        let last = store.log_bounds().1.map_or(0, |last| last.index);
        // An acknowledgement may have been in flight, so allow for one unacknowledged truncation.
        assert!(
            last + 1 >= acked.last,
            "round {round}: {acked:?}, found {last}"
        );
        let vote = store.vote().map_or(0, |vote| vote.leader_id.term);
        assert!(
            vote >= acked.vote,
            "round {round}: {acked:?}, found vote {vote}"
        );
        assert!(store.adopted_epoch() >= Epoch(acked.vote), "round {round}");
    }
    assert!(acked.entries > 50, "the child hardly ran: {acked:?}");
}

struct OnDisk;

impl StoreBuilder<TypeConfig, Store, StateMachine, TempDir> for OnDisk {
    async fn build(
        &self,
    ) -> Result<(TempDir, Store, StateMachine), openraft::StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&dir.path().join("raft")).unwrap();
        // The suite purges without a snapshot.
        let covers_all = entry_id(u64::MAX, u64::MAX, u64::MAX);
        store
            .inner
            .snapshot_last_log_id
            .send_replace(Some(covers_all));
        let (machine, _) = StateMachine::restore(store.clone()).unwrap();
        Ok((dir, store, machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn openraft_suite() {
    Suite::test_all(OnDisk).await.unwrap();
}
