//! Raft leadership transfers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use pgha_core::RaftId;

use super::harness::{Cluster, WAIT_TIMEOUT, command};
use crate::{MembershipChange, ProposeError, TransferError};

fn transfer_repeatedly(size: u64, rounds: u64) {
    let cluster = Cluster::formed(size);
    let mut leader = cluster.wait_for_leader();
    let mut times = Vec::new();
    for round in 0..rounds {
        let to = (leader + round % (size - 1)) % size + 1;
        if to == leader {
            continue;
        }
        let begun = Instant::now();
        let moved = cluster.transfer(leader, to, Duration::from_secs(5));
        moved.unwrap_or_else(|error| panic!("round {round}: {error}"));
        times.push(begun.elapsed());
        cluster.wait_role(to, "leads", |role| role.is_leader && role.quorum_fresh);
        cluster.assert_commits();
        leader = to;
    }
    println!("lead moved among {size}: {times:?}");
}

#[test]
fn transfers_among_three() {
    transfer_repeatedly(3, 10);
}

#[test]
fn transfers_among_five() {
    transfer_repeatedly(5, 6);
}

#[test]
fn rejects_invalid_transfers() {
    let (cluster, leader) = Cluster::with_leader();
    let to = |id, from| cluster.transfer(from, id, Duration::from_secs(2));
    assert_eq!(to(9, leader), Err(TransferError::NotVoter(RaftId(9))));
    assert_eq!(to(leader, leader), Ok(()));
    let follower = leader % 3 + 1;
    assert!(matches!(
        to(leader, follower),
        Err(TransferError::NotLeader(ProposeError::NotLeader { .. }))
    ));
}

#[test]
fn transfer_to_dead_target_times_out_and_keeps_leader() {
    let (mut cluster, leader) = Cluster::with_leader();
    let target = leader % 3 + 1;
    cluster.kill(target);
    let outcome = cluster.transfer(leader, target, Duration::from_secs(1));
    assert!(
        matches!(outcome, Err(TransferError::TimedOut { .. })),
        "{outcome:?}"
    );
    assert_eq!(cluster.wait_for_leader(), leader);
    cluster.assert_commits();
}

/// A membership change is a log entry like any command.
#[test]
fn membership_change_waits_during_transfer() {
    let (mut cluster, leader) = Cluster::with_leader();
    cluster.add(4);
    let peer = cluster.peer(4);
    let change = MembershipChange::AddLearner(RaftId(4), peer);
    let deadline = Duration::from_secs(10);
    let (before, meanwhile) = cluster.run_on(leader, async move |node| {
        let transfer_lock = node.core.proposals.write().await;
        let before = node.core.store.log_bounds().1;
        let changed = node.change_membership(change.clone(), deadline);
        tokio::pin!(changed);
        let early = tokio::time::timeout(Duration::from_millis(300), &mut changed).await;
        assert!(early.is_err(), "{early:?}");
        let meanwhile = node.core.store.log_bounds().1;
        drop(transfer_lock);
        changed.await.unwrap();
        (before, meanwhile)
    });
    assert_eq!(before, meanwhile, "an entry was written");
}

/// A target that lacks an entry loses the votes of the members that have it. The old leader has
/// stepped down by then, so there would be no leader until the next election.
#[test]
fn concurrent_commands_do_not_break_transfer() {
    let (cluster, mut leader) = Cluster::with_leader();
    let mut moved = 0;
    let ended = AtomicBool::new(false);
    let rounds = 20;
    let propose = || {
        let mut taken = 0;
        while !ended.load(Ordering::SeqCst) {
            let leader = cluster.wait_for_leader();
            taken += u64::from(cluster.propose(leader).is_ok());
        }
        taken
    };
    let taken: u64 = std::thread::scope(|scope| {
        let threads = [(); 3].map(|()| scope.spawn(propose));
        for _ in 0..rounds {
            let to = leader % 3 + 1;
            let outcome = cluster.transfer(leader, to, Duration::from_secs(5));
            if outcome.is_err() {
                break;
            }
            cluster.wait_role(to, "leads", |role| role.is_leader && role.quorum_fresh);
            moved += 1;
            leader = to;
        }
        ended.store(true, Ordering::SeqCst);
        let taken = threads.into_iter().map(|thread| thread.join().unwrap());
        taken.sum()
    });
    assert!(taken > rounds, "only {taken} commands were taken");
    // A busy machine may cause an extra election; a failed transfer ends the loop early.
    assert_eq!(moved, rounds, "the lead went elsewhere");
}

#[test]
fn a_stalled_proposer_does_not_block_a_transfer() {
    let (cluster, leader) = Cluster::with_leader();
    let mut stalled = Box::pin(cluster.node(leader).propose(command("x"), WAIT_TIMEOUT));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let entered = runtime.enter();
    let _ = stalled
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()));
    drop(entered);
    let moved = cluster.transfer(leader, leader % 3 + 1, Duration::from_secs(5));
    assert!(moved.is_ok(), "{moved:?}");
}
