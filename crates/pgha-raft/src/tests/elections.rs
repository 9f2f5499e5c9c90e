//! Elections when the leader is dead, isolated, slow, or without a quorum.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use pgha_core::RaftId;

use crate::clock::LEASE;
use crate::tests::harness::{BROKEN, Cluster, PATIENCE, command};
use crate::{Fatal, ProposeError};

#[test]
fn a_killed_leader_is_replaced_before_its_lease_is_over() {
    let mut cluster = Cluster::formed(3);
    let mut gaps = Vec::new();
    for _ in 0..5 {
        let old = cluster.wait_for_leader();
        let term = cluster.role(old).term;
        cluster.kill(old);
        let killed = Instant::now();
        let new = cluster.wait_for_other_leader(old);
        cluster.commits();
        gaps.push(killed.elapsed());
        assert!(cluster.role(new).term > term);
        cluster.start(old);
        cluster.wait_follows(old, new);
    }
    println!("leader killed, to the first commit of the next one: {gaps:?}");
    let worst = gaps.iter().max().unwrap();
    assert!(*worst < Duration::from_secs(3), "{gaps:?}");
}

/// The hint cuts short only its receiver's election timeout. The others probe the leader's port
/// themselves, find it open, and keep the leader.
#[test]
fn a_wrong_hint_does_not_depose_a_leader_that_is_there() {
    let (cluster, leader) = Cluster::led();
    let term = cluster.role(leader).term;
    let follower = leader % 3 + 1;
    cluster.node(follower).leader_gone(RaftId(leader));
    cluster.assert_stays(leader, term, Duration::from_millis(1500));
}

#[test]
fn a_follower_that_was_cut_off_does_not_depose_the_leader() {
    let (cluster, leader) = Cluster::led();
    let term = cluster.role(leader).term;
    let follower = leader % 3 + 1;
    cluster.isolate(follower);
    cluster.wait_role(follower, "hears nobody", |role| !role.quorum_fresh);
    cluster.assert_stays(leader, term, Duration::from_millis(1500));
    cluster.heal();
    cluster.wait_role(follower, "hears the leader", |role| role.quorum_fresh);
    cluster.assert_stays(leader, term, Duration::from_millis(1500));
    cluster.commits();
}

/// A one-way partition: the follower can send, but receives nothing from the leader.
#[test]
fn a_deaf_follower_does_not_depose_the_leader() {
    let (cluster, leader) = Cluster::led();
    let term = cluster.role(leader).term;
    cluster.cut(leader, leader % 3 + 1);
    cluster.assert_stays(leader, term, Duration::from_secs(3));
}

/// The leader's messages arrive but the replies do not. It must not prevent the others from
/// electing a reachable leader.
#[test]
fn a_leader_that_nobody_can_answer_lets_the_others_elect() {
    let (cluster, old) = Cluster::led();
    for other in (1..=3).filter(|&id| id != old) {
        cluster.cut(other, old);
    }
    let cut = Instant::now();
    let new = cluster.wait_for_other_leader(old);
    println!(
        "leader without answers, to the next one: {:?}",
        cut.elapsed()
    );
    cluster.commits();
    cluster.heal();
    let term = cluster.role(new).term;
    cluster.wait_role(old, "steps down", |role| {
        !role.is_leader && role.term >= term
    });
    cluster.wait_for_leader();
    cluster.commits();
}

#[test]
fn a_silent_leader_is_replaced_and_follows_when_it_is_heard_again() {
    let (cluster, old) = Cluster::led();
    cluster.isolate(old);
    let cut = Instant::now();
    let new = cluster.wait_for_other_leader(old);
    println!("silent leader, to the next one: {:?}", cut.elapsed());
    cluster.commits();
    cluster.wait_role(old, "knows that it is alone", |role| !role.quorum_fresh);
    let term = cluster.role(new).term;
    cluster.heal();
    cluster.wait_follows(old, new);
    cluster.assert_stays(new, term, Duration::from_millis(1000));
}

#[test]
fn refuses_commands_and_reads_until_a_quorum_is_back() {
    let (mut cluster, leader) = Cluster::led();
    let others: Vec<u64> = (1..=3).filter(|&id| id != leader).collect();
    cluster
        .on(leader, async |node| {
            node.confirm_quorum(Duration::from_secs(5)).await
        })
        .unwrap();
    others.iter().for_each(|&id| cluster.kill(id));

    cluster.wait_role(leader, "misses its quorum", |role| !role.quorum_fresh);
    let begun = Instant::now();
    let refused = cluster.propose(leader).unwrap_err();
    assert!(
        matches!(refused, ProposeError::NoQuorum { silent: Some(_) }),
        "{refused}"
    );
    assert!(!refused.outcome_is_unknown());
    assert!(
        begun.elapsed() < Duration::from_millis(200),
        "{:?}",
        begun.elapsed()
    );
    let read = cluster.on(leader, async |node| {
        node.confirm_quorum(Duration::from_secs(2)).await
    });
    assert!(read.is_err(), "{read:?}");
    assert!(cluster.node(leader).quorum_age().unwrap() > LEASE);

    cluster.start(others[0]);
    cluster.wait_for_leader();
    cluster.commits();
}

/// Within its lease the leader does not know that it is isolated, so it writes the command and the
/// outcome is unknown.
#[test]
fn a_command_without_an_answer_has_an_unknown_outcome() {
    let (cluster, leader) = Cluster::led();
    cluster.isolate(leader);
    let waited = Duration::from_millis(300);
    let outcome = cluster.command(leader, command("x"), waited);
    assert_eq!(outcome, Err(ProposeError::TimedOut(waited)));
    assert!(outcome.unwrap_err().outcome_is_unknown());
}

#[test]
fn a_stalled_disk_of_a_follower_does_not_depose_the_leader() {
    let (cluster, leader) = Cluster::led();
    let term = cluster.role(leader).term;
    let follower = leader % 3 + 1;
    cluster.members[&follower]
        .delay_ms
        .store(5000, Ordering::SeqCst);
    // Without an entry there is nothing to stall on.
    cluster.commits();
    cluster.members[&follower]
        .delay_ms
        .store(0, Ordering::SeqCst);
    let begun = Instant::now();
    cluster.assert_stays(leader, term, Duration::from_millis(5500));
    cluster.commits();
    let applied = cluster.role(leader).applied;
    cluster.wait_applied(follower, applied);
    assert!(begun.elapsed() > Duration::from_secs(5));
    cluster.assert_stays(leader, term, Duration::from_secs(1));
}

/// openraft blocks on its own disk, so heartbeats stop and the others hold an election. That is
/// intended, as a leader must be able to write. The outcome of the accepted command stays unknown
/// to its proposer.
#[test]
fn a_leader_with_a_stalled_disk_is_replaced() {
    let (cluster, old) = Cluster::led();
    cluster.members[&old].delay_ms.store(3000, Ordering::SeqCst);
    let begun = Instant::now();
    let waited = Duration::from_millis(100);
    let outcome = cluster.command(old, command("x"), waited);
    assert!(outcome.is_err_and(|error| error.outcome_is_unknown()));
    cluster.members[&old].delay_ms.store(0, Ordering::SeqCst);
    let new = cluster.wait_for_other_leader(old);
    let gap = begun.elapsed();
    println!("leader's disk stalled, to the next leader: {gap:?}");
    assert!(gap < Duration::from_secs(3), "{gap:?}");
    cluster.commits();
    let term = cluster.role(new).term;
    cluster.wait_role(old, "steps down", |role| {
        !role.is_leader && role.term == term
    });
}

#[test]
fn a_broken_disk_ends_the_member_and_not_the_cluster() {
    let (cluster, old) = Cluster::led();
    cluster.members[&old]
        .delay_ms
        .store(BROKEN, Ordering::SeqCst);
    let outcome = cluster.propose(old);
    assert!(outcome.is_err_and(|error| error.outcome_is_unknown()));
    let fatal = cluster.on(old, async |node| {
        let mut fatal = node.fatal();
        let ended = tokio::time::timeout(PATIENCE, fatal.wait_for(Option::is_some)).await;
        ended.unwrap().unwrap().clone()
    });
    assert!(matches!(fatal, Some(Fatal::Store(_))), "{fatal:?}");
    let refused = cluster.propose(old).unwrap_err();
    let refused_or_ended = matches!(
        refused,
        ProposeError::Fatal(_) | ProposeError::NoQuorum { .. }
    );
    assert!(refused_or_ended, "{refused:?}");
    cluster.wait_for_other_leader(old);
    cluster.commits();
}
