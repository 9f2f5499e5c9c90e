//! Formation, the log, restarts.

use std::time::Duration;

use pgha_core::RaftId;

use super::harness::{Cluster, command};
use super::recovery::create;
use crate::{InitializeError, ProposeError, RaftNode, RaftService, StartError, Store};

#[test]
fn three_members_form_and_agree() {
    let (cluster, leader) = Cluster::with_leader();
    let outcome = cluster.command(leader, create(&cluster), Duration::from_secs(5));
    assert_eq!(outcome, Ok(Ok(())));
    // A second create command is committed too, but the state machine rejects it.
    let again = cluster.command(leader, create(&cluster), Duration::from_secs(5));
    assert!(matches!(again, Ok(Err(_))), "{again:?}");

    let applied = cluster.applied(leader);
    for id in 1..=3 {
        cluster.wait_applied(id, applied);
        let role = cluster.wait_role(id, "caught up", |role| {
            role.is_caught_up() && role.quorum_fresh
        });
        assert_eq!(role.leader.as_ref().unwrap().raft_id, RaftId(leader));
        assert_eq!(role.leader.as_ref().unwrap().name.0, format!("n{leader}"));
        assert_eq!(role.voters.len(), 3);
        assert!(role.learners.is_empty() && role.voters.contains(&RaftId(id)));
        assert_eq!(role.effective_voters, role.committed_voters);
        let state = cluster.node(id).state().borrow().clone();
        assert_eq!(state.state.cluster_id.0, "c-test");
        assert_eq!(state.membership, role.effective_membership);
    }

    let follower = leader % 3 + 1;
    match cluster.propose(follower) {
        Err(ProposeError::NotLeader {
            leader: Some(known),
        }) => {
            assert_eq!(known.raft_id, RaftId(leader));
        }
        other => panic!("{other:?}"),
    }
    let members = cluster.binding.members.clone();
    let twice = cluster.run_on(leader, async move |node| node.initialize(&members).await);
    assert!(
        matches!(twice, Err(InitializeError::NotPristine(_))),
        "{twice:?}"
    );
}

#[test]
fn below_level_12_a_large_command_is_refused_before_it_is_written() {
    let cluster = Cluster::formed(1);
    let applied = cluster.applied(1);
    let large = command(&"x".repeat(17_000));
    let refused = cluster.command(1, large, Duration::from_secs(5));
    assert!(
        matches!(refused, Err(ProposeError::TooLarge(_))),
        "{refused:?}"
    );
    assert!(!refused.unwrap_err().is_outcome_unknown());
    let fits = command(&"x".repeat(16_000));
    let taken = cluster.command(1, fits, Duration::from_secs(5));
    assert!(taken.is_ok(), "{taken:?}");
    let state = cluster.node(1).state().borrow().clone();
    assert_eq!(state.applied_index(), applied + 1);
}

#[test]
fn state_survives_restart_of_all_members() {
    let (mut cluster, leader) = Cluster::with_leader();
    cluster
        .command(leader, create(&cluster), Duration::from_secs(5))
        .unwrap()
        .unwrap();
    for _ in 0..5 {
        cluster.assert_commits();
    }
    let applied = cluster.applied(leader);
    (1..=3).for_each(|id| cluster.wait_applied(id, applied));
    let term = cluster.role(leader).term;
    (1..=3).for_each(|id| cluster.kill(id));
    cluster.start_all();
    let leader = cluster.wait_for_leader();
    assert!(cluster.role(leader).term >= term);
    cluster.assert_commits();
    for id in 1..=3 {
        cluster.wait_applied(id, applied + 1);
        assert!(cluster.node(id).state().borrow().state.is_created());
    }
}

#[test]
fn single_member_regains_leadership_immediately() {
    let mut cluster = Cluster::formed(1);
    cluster.propose(1).unwrap().unwrap_err();
    cluster.kill(1);
    let begun = std::time::Instant::now();
    cluster.start(1);
    cluster.wait_for_leader();
    cluster.propose(1).unwrap().unwrap_err();
    assert!(
        begun.elapsed() < Duration::from_secs(2),
        "{:?}",
        begun.elapsed()
    );
}

#[tokio::test]
async fn a_store_without_a_cluster_does_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(&dir.path().join("raft")).unwrap();
    let outcome = RaftNode::start(store, false, &RaftService::new()).await;
    assert!(matches!(outcome.err(), Some(StartError::Unbound)));
}
