//! Elections when the leader is dead, isolated, slow, or without a quorum.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use pgha_core::RaftId;

use crate::clock::LEASE;
use crate::tests::harness::{BROKEN, Cluster, WAIT_TIMEOUT, command};
use crate::{ProposeError, RaftFailure};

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
        cluster.assert_commits();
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
fn false_exit_hint_does_not_depose_live_leader() {
    let (cluster, leader) = Cluster::with_leader();
    let term = cluster.role(leader).term;
    let follower = leader % 3 + 1;
    cluster.node(follower).mark_leader_gone(RaftId(leader));
    cluster.assert_leader_stable(leader, term, Duration::from_millis(1500));
}

#[test]
fn a_follower_that_was_cut_off_does_not_depose_the_leader() {
    let (cluster, leader) = Cluster::with_leader();
    let term = cluster.role(leader).term;
    let follower = leader % 3 + 1;
    cluster.isolate(follower);
    cluster.wait_role(follower, "hears nobody", |role| !role.quorum_fresh);
    cluster.assert_leader_stable(leader, term, Duration::from_millis(1500));
    cluster.heal();
    cluster.wait_role(follower, "hears the leader", |role| role.quorum_fresh);
    cluster.assert_leader_stable(leader, term, Duration::from_millis(1500));
    cluster.assert_commits();
}

/// A one-way partition: the follower can send, but receives nothing from the leader.
#[test]
fn follower_that_cannot_receive_does_not_depose_leader() {
    let (cluster, leader) = Cluster::with_leader();
    let term = cluster.role(leader).term;
    cluster.cut(leader, leader % 3 + 1);
    cluster.assert_leader_stable(leader, term, Duration::from_secs(3));
}

/// The leader's messages arrive but the replies do not. It must not prevent the others from
/// electing a reachable leader.
#[test]
fn leader_that_receives_no_replies_allows_election() {
    let (cluster, old) = Cluster::with_leader();
    for other in (1..=3).filter(|&id| id != old) {
        cluster.cut(other, old);
    }
    let cut = Instant::now();
    let new = cluster.wait_for_other_leader(old);
    println!(
        "leader without answers, to the next one: {:?}",
        cut.elapsed()
    );
    cluster.assert_commits();
    cluster.heal();
    let term = cluster.role(new).term;
    cluster.wait_role(old, "steps down", |role| {
        !role.is_leader && role.term >= term
    });
    cluster.wait_for_leader();
    cluster.assert_commits();
}

#[test]
fn isolated_leader_is_replaced_and_follows_after_healing() {
    let (cluster, old) = Cluster::with_leader();
    cluster.isolate(old);
    let cut = Instant::now();
    let new = cluster.wait_for_other_leader(old);
    println!("silent leader, to the next one: {:?}", cut.elapsed());
    cluster.assert_commits();
    cluster.wait_role(old, "knows that it is alone", |role| !role.quorum_fresh);
    let term = cluster.role(new).term;
    cluster.heal();
    cluster.wait_follows(old, new);
    cluster.assert_leader_stable(new, term, Duration::from_millis(1000));
}

#[test]
fn refuses_commands_and_reads_until_a_quorum_is_back() {
    let (mut cluster, leader) = Cluster::with_leader();
    let others: Vec<u64> = (1..=3).filter(|&id| id != leader).collect();
    cluster
        .run_on(leader, async |node| {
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
    assert!(!refused.is_outcome_unknown());
    assert!(
        begun.elapsed() < Duration::from_millis(200),
        "{:?}",
        begun.elapsed()
    );
    let read = cluster.run_on(leader, async |node| {
        node.confirm_quorum(Duration::from_secs(2)).await
    });
    assert!(
        matches!(read, Err(ProposeError::NoQuorum { .. })),
        "{read:?}"
    );
    assert!(cluster.node(leader).quorum_age().unwrap() > LEASE);

    cluster.start(others[0]);
    cluster.wait_for_leader();
    cluster.assert_commits();
}

/// Within its lease the leader does not know that it is isolated, so it writes the command and the
/// outcome is unknown.
#[test]
fn a_command_without_an_answer_has_an_unknown_outcome() {
    let (cluster, leader) = Cluster::with_leader();
    cluster.isolate(leader);
    let waited = Duration::from_millis(300);
    let outcome = cluster.command(leader, command("x"), waited);
    assert_eq!(outcome, Err(ProposeError::TimedOut(waited)));
    assert!(outcome.unwrap_err().is_outcome_unknown());
}

/// The lease is still running, so only the read's own heartbeats can find that the quorum is gone.
#[test]
fn a_read_without_an_answer_reports_the_lost_quorum() {
    let (cluster, leader) = Cluster::with_leader();
    cluster.isolate(leader);
    let read = cluster.run_on(leader, async |node| {
        node.confirm_quorum(Duration::from_millis(300)).await
    });
    assert!(
        matches!(read, Err(ProposeError::NoQuorum { .. })),
        "{read:?}"
    );
}

#[test]
fn a_stalled_disk_of_a_follower_does_not_depose_the_leader() {
    let (cluster, leader) = Cluster::with_leader();
    let term = cluster.role(leader).term;
    let follower = leader % 3 + 1;
    cluster.members[&follower]
        .delay_ms
        .store(5000, Ordering::SeqCst);
    // Without an entry there is nothing to stall on.
    cluster.assert_commits();
    cluster.members[&follower]
        .delay_ms
        .store(0, Ordering::SeqCst);
    let begun = Instant::now();
    cluster.assert_leader_stable(leader, term, Duration::from_millis(5500));
    cluster.assert_commits();
    let applied = cluster.applied(leader);
    cluster.wait_applied(follower, applied);
    assert!(begun.elapsed() > Duration::from_secs(5));
    cluster.assert_leader_stable(leader, term, Duration::from_secs(1));
}

/// openraft blocks on its own disk, so heartbeats stop and the others hold an election. That is
/// intended, as a leader must be able to write. The outcome of the accepted command stays unknown
/// to its proposer.
#[test]
fn a_leader_with_a_stalled_disk_is_replaced() {
    let (cluster, old) = Cluster::with_leader();
    cluster.members[&old].delay_ms.store(3000, Ordering::SeqCst);
    let begun = Instant::now();
    let waited = Duration::from_millis(100);
    let outcome = cluster.command(old, command("x"), waited);
    assert!(outcome.is_err_and(|error| error.is_outcome_unknown()));
    cluster.members[&old].delay_ms.store(0, Ordering::SeqCst);
    let new = cluster.wait_for_other_leader(old);
    let gap = begun.elapsed();
    println!("leader's disk stalled, to the next leader: {gap:?}");
    assert!(gap < Duration::from_secs(3), "{gap:?}");
    cluster.assert_commits();
    let term = cluster.role(new).term;
    cluster.wait_role(old, "steps down", |role| {
        !role.is_leader && role.term == term
    });
}

#[test]
fn disk_failure_stops_only_that_member() {
    let (cluster, old) = Cluster::with_leader();
    cluster.members[&old]
        .delay_ms
        .store(BROKEN, Ordering::SeqCst);
    let outcome = cluster.propose(old);
    assert!(outcome.is_err_and(|error| error.is_outcome_unknown()));
    let fatal = cluster.run_on(old, async |node| {
        let mut fatal = node.fatal();
        let ended = tokio::time::timeout(WAIT_TIMEOUT, fatal.wait_for(Option::is_some)).await;
        ended.unwrap().unwrap().clone()
    });
    assert!(matches!(fatal, Some(RaftFailure::Store(_))), "{fatal:?}");
    let refused = cluster.propose(old).unwrap_err();
    let refused_or_ended = matches!(
        refused,
        ProposeError::Fatal(_) | ProposeError::NoQuorum { .. }
    );
    assert!(refused_or_ended, "{refused:?}");
    cluster.wait_for_other_leader(old);
    cluster.assert_commits();
}
