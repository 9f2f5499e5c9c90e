//! Adding, promoting, replacing and removing members, including after the log was purged.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::EntryPayload;
use pgha_core::RaftId;

use crate::clock::LEASE;
use crate::tests::copy;
use crate::tests::harness::Cluster;
use crate::types::voter_sets;
use crate::{MembershipChange, MembershipError, Peer, ProposeError};

fn ids(ids: &[u64]) -> BTreeSet<RaftId> {
    ids.iter().copied().map(RaftId).collect()
}

#[test]
fn a_learner_follows_then_votes_then_leaves() {
    let (mut cluster, leader) = Cluster::with_leader();
    for _ in 0..20 {
        cluster.assert_commits();
    }
    cluster.add(4);
    cluster.start(4);
    let new = cluster.peer(4);
    cluster
        .change(leader, MembershipChange::AddLearner(RaftId(4), new.clone()))
        .unwrap();
    // Repeat the request, as after a lost reply.
    cluster
        .change(leader, MembershipChange::AddLearner(RaftId(4), new.clone()))
        .unwrap();
    let role = cluster.wait_role(4, "learns", |role| {
        role.learners == ids(&[4]) && role.is_caught_up()
    });
    assert!(!role.voters.contains(&RaftId(4)));
    let stranger = Peer {
        store_id: "another".into(),
        ..new
    };
    let taken = cluster.change(leader, MembershipChange::AddLearner(RaftId(4), stranger));
    assert_eq!(taken, Err(MembershipError::IdTaken(RaftId(4))));

    cluster
        .change(leader, MembershipChange::Promote(RaftId(4)))
        .unwrap();
    let all = vec![ids(&[1, 2, 3, 4])];
    cluster.wait_role(4, "votes", |role| {
        role.effective_voters == all && role.committed_voters == all
    });
    let stranger = cluster.change(leader, MembershipChange::Promote(RaftId(9)));
    assert_eq!(stranger, Err(MembershipError::NotMember(RaftId(9))));

    cluster
        .change(leader, MembershipChange::Remove(RaftId(4)))
        .unwrap();
    let role = cluster.wait_role(leader, "three again", |role| {
        role.effective_voters == vec![ids(&[1, 2, 3])]
    });
    assert!(role.learners.is_empty() && role.members.len() == 3);
    let own = cluster.change(leader, MembershipChange::Remove(RaftId(leader)));
    assert_eq!(own, Err(MembershipError::IsLeader(RaftId(leader))));
    let follower = leader % 3 + 1;
    let elsewhere = cluster.change(follower, MembershipChange::Remove(RaftId(leader)));
    assert!(matches!(
        elsewhere,
        Err(MembershipError::Propose(ProposeError::NotLeader { .. }))
    ));
}

/// Raft needs no joint step to add or remove one voter, but the primary's lease does (P1).
#[test]
fn every_change_of_the_voters_has_a_joint_step() {
    let (mut cluster, leader) = Cluster::with_leader();
    cluster.add(4);
    cluster.start(4);
    for change in [
        MembershipChange::AddLearner(RaftId(4), cluster.peer(4)),
        MembershipChange::Promote(RaftId(4)),
        MembershipChange::Remove(RaftId(4)),
    ] {
        cluster.change(leader, change).unwrap();
    }
    let log = cluster.node(leader).store().entries(0..=u64::MAX);
    let mut steps = Vec::from_iter(log.iter().filter_map(|entry| match &entry.payload {
        EntryPayload::Membership(membership) => Some(voter_sets(membership)),
        _ => None,
    }));
    steps.dedup();
    let (three, four) = (|| ids(&[1, 2, 3]), || ids(&[1, 2, 3, 4]));
    let expected = [
        vec![three()],
        vec![three(), four()],
        vec![four()],
        vec![four(), three()],
        vec![three()],
    ];
    assert_eq!(steps, expected);
}

#[test]
fn member_with_new_store_replaces_its_old_raft_id() {
    let (mut cluster, leader) = Cluster::with_leader();
    let lost = leader % 3 + 1;
    cluster.kill(lost);
    cluster.add(4);
    cluster.start(4);
    let replace = MembershipChange::Replace {
        old: RaftId(lost),
        new: RaftId(4),
        peer: cluster.peer(4),
    };
    cluster.change(leader, replace.clone()).unwrap();
    let role = cluster.wait_role(4, "votes, and nothing is joint any more", |role| {
        role.voters.contains(&RaftId(4)) && role.effective_voters.len() == 1
    });
    assert!(!role.members.contains_key(&RaftId(lost)));
    assert_eq!(role.voters.len(), 3);
    // Repeat the request, as after a lost reply.
    cluster.change(leader, replace).unwrap();
    cluster.assert_commits();

    // With two of three voters alive, neither may be removed.
    let third = (1..=3).find(|&id| id != leader && id != lost).unwrap();
    cluster.kill(third);
    std::thread::sleep(LEASE);
    let refused = cluster.change(leader, MembershipChange::Remove(RaftId(4)));
    match refused {
        Err(MembershipError::LosesQuorum { voters, alive }) => {
            assert_eq!(voters, ids(&[leader, third]));
            assert_eq!(alive, ids(&[leader]));
        }
        other => panic!("{other:?}"),
    }
}

/// openraft's assertions would consider the follower's reply impossible, and abort the leader.
#[test]
fn stale_follower_store_does_not_crash_leader() {
    let (mut cluster, leader) = Cluster::with_leader();
    let term = cluster.role(leader).term;
    let follower = leader % 3 + 1;
    cluster.kill(follower);
    let store = cluster.members[&follower].dir.clone();
    let old = store.with_extension("old");
    copy(&store, &old);
    cluster.start(follower);
    cluster.assert_commits();
    let newest = cluster.applied(leader);
    cluster.wait_applied(follower, newest);

    cluster.kill(follower);
    std::fs::remove_dir_all(&store).unwrap();
    std::fs::rename(&old, &store).unwrap();
    cluster.start(follower);
    cluster.wait_role(follower, "hears the leader", |role| role.leader.is_some());
    cluster.assert_leader_stable(leader, term, Duration::from_secs(1));
    cluster.assert_commits();
    let behind = cluster.applied(follower);
    assert!(
        behind < newest,
        "{behind} of {newest}: it must lose its store first"
    );
}

#[test]
fn unreachable_learner_is_not_promoted() {
    let (mut cluster, leader) = Cluster::with_leader();
    cluster.add(4);
    let absent = cluster.peer(4);
    cluster
        .change(leader, MembershipChange::AddLearner(RaftId(4), absent))
        .unwrap();
    let deadline = Duration::from_secs(2);
    let outcome = cluster.run_on(leader, async move |node| {
        node.change_membership(MembershipChange::Promote(RaftId(4)), deadline)
            .await
    });
    assert!(
        matches!(outcome, Err(MembershipError::Behind { .. })),
        "{outcome:?}"
    );
    assert_eq!(cluster.role(leader).voters, ids(&[1, 2, 3]));
    cluster
        .change(leader, MembershipChange::Remove(RaftId(4)))
        .unwrap();
    assert_eq!(cluster.role(leader).members.len(), 3);
}

#[test]
fn a_member_that_was_away_and_a_new_one_get_a_snapshot() {
    let (mut cluster, leader) = Cluster::with_leader();
    let away = leader % 3 + 1;
    cluster.assert_commits();
    cluster.kill(away);
    for _ in 0..600 {
        cluster.assert_commits();
    }
    let applied = cluster.applied(leader);
    let purged = cluster.node(leader).store().log_bounds().0.unwrap();
    assert!(purged.index > 100, "nothing was purged: {purged}");

    cluster.start(away);
    cluster.wait_applied(away, applied);
    let first = cluster.node(away).store().log_bounds().0.unwrap().index;
    assert!(first > 1, "it got the log entry by entry");

    cluster.add(4);
    cluster.start(4);
    let peer = cluster.peer(4);
    let change = MembershipChange::AddLearner(RaftId(4), peer);
    cluster.change(leader, change).unwrap();
    cluster.wait_applied(4, applied);
    let theirs = cluster.node(4).state().borrow().clone();
    let ours = cluster.node(leader).state().borrow().clone();
    assert_eq!(theirs.state, ours.state);

    // From the file, after a restart.
    cluster.kill(4);
    cluster.start(4);
    cluster.wait_applied(4, applied);
}
