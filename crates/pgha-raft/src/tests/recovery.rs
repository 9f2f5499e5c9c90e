//! Quorum recovery with one member after the others are permanently lost, and what happens if they
//! return.

use std::time::Duration;

use pgha_core::command::{Create, Primary, Recover, Revoke};
use pgha_core::journal::Cause;
use pgha_core::{
    Addresses, Command, Epoch, Generation, Member, MemberKind, Nonce, Phase, RaftId, Secret,
    Settings, SystemIdentifier,
};
use pgha_proto::v1;
use tonic::Code;

use super::harness::{Cluster, WAIT_TIMEOUT};
use crate::{IdentityError, ProposeError, RecoverError, Store};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// The command that creates the cluster with its members.
pub(super) fn create(cluster: &Cluster) -> Command {
    let listed = cluster.binding.members.iter().map(|formed| {
        let (id, store) = (formed.raft_id, formed.store_id.clone());
        let member = Member::new(MemberKind::Data, id, store, Addresses::default());
        (formed.name.clone(), member)
    });
    Command::Create(Create {
        cluster: "main".to_owned(),
        cluster_id: cluster.binding.cluster_id.clone(),
        generation: Generation(1),
        members: listed.collect(),
        settings: Settings::default(),
        replication_secret: Secret::new("secret".to_owned()),
        adopted: None,
        source: None,
    })
}

/// A cluster of three whose log names n1 as primary of epoch 1.
fn cluster() -> Cluster {
    let cluster = Cluster::formed(3);
    let bootstrap = Command::Bootstrap {
        expected: Epoch::NONE,
        node: "n1".into(),
    };
    let made = SystemIdentifier(7);
    let primary = Primary::initial(Epoch(1), "n1".into(), Nonce(1), made, String::new());
    for command in [create(&cluster), bootstrap, Command::Primary(primary)] {
        apply(&cluster, &command);
    }
    for id in 1..=3 {
        let node = cluster.node(id).clone();
        cluster.run_on(id, async move |_| {
            let mut state = node.state();
            let named = state.wait_for(|view| view.state.primary().is_some());
            tokio::time::timeout(WAIT_TIMEOUT, named)
                .await
                .unwrap()
                .unwrap();
        });
    }
    cluster
}

/// Has the leader commit a command.
fn apply(cluster: &Cluster, command: &Command) {
    let leader = cluster.wait_for_leader();
    let outcome = cluster.command(leader, command.clone(), COMMAND_TIMEOUT);
    outcome.unwrap().unwrap();
}

fn revoke(expected: u64) -> Command {
    Command::Revoke(Revoke {
        expected: Epoch(expected),
        cause: Cause::HolderRestarted,
        leader: "n1".into(),
        at: String::new(),
        steps: Vec::new(),
    })
}

fn recover(cluster: &Cluster, id: u64) -> Result<Recover, RecoverError> {
    cluster.run_on(id, async move |node| {
        node.recover(String::new(), "2026-11-21T00:00:00Z".to_owned(), None)
            .await
    })
}

#[test]
fn survivor_continues_alone_with_its_state() {
    let mut cluster = cluster();
    cluster.kill(2);
    cluster.kill(3);
    let adopted = cluster.node(1).store().clone();
    cluster.run_on(1, async move |_| {
        adopted.adopt_epoch(Epoch(6)).await.unwrap();
    });

    let recovered = recover(&cluster, 1).unwrap();
    // The new epoch exceeds the adopted one, not just those in the log.
    let begun = (recovered.generation, recovered.epoch);
    assert_eq!(begun, (Generation(2), Epoch(7)));
    // The old generation can adopt nothing from now on.
    let store = cluster.node(1).store().clone();
    let late = cluster.run_on(1, async move |_| store.adopt_epoch(Epoch(9)).await);
    assert!(late.is_err());

    cluster.kill(1);
    cluster.start(1);
    assert_eq!(cluster.wait_for_leader(), 1);
    let role = cluster.wait_role(1, "alone", |role| role.voters.len() == 1);
    assert_eq!(role.members.len(), 1);
    cluster.assert_commits();
    let view = cluster.node(1).state().borrow().clone();
    assert_eq!(
        (view.state.generation, view.state.epoch),
        (Generation(2), Epoch(7))
    );
    assert_eq!(view.state.members.len(), 3, "the others can come back");
    assert_eq!(view.state.ruled_out, [RaftId(2), RaftId(3)].into());
    assert_eq!(cluster.node(1).store().adopted_epoch(), Epoch(7));
    assert_eq!(
        cluster.node(1).store().binding().unwrap().generation,
        Generation(2)
    );
    // Messages from excluded ids are rejected even if they claim this generation.
    let node = cluster.node(1);
    let check_sender = |id| {
        let identity = v1::Identity {
            from_raft_id: id,
            ..node.identity_to(RaftId(1), None)
        };
        node.check_identity(Some(&identity))
            .map(|parties| parties.from)
    };
    for id in [2, 3] {
        assert_eq!(check_sender(id), Err(IdentityError::RuledOut(RaftId(id))));
    }
    assert_eq!(check_sender(4), Ok(RaftId(4)));
}

#[test]
fn an_entry_that_may_have_been_committed_counts() {
    let mut cluster = cluster();
    let leader = cluster.wait_for_leader();
    for other in (1..=3).filter(|&id| id != leader) {
        cluster.kill(other);
    }
    // The entry is appended although no member answers.
    let before = cluster.node(leader).log_extent();
    let unknown = cluster.command(leader, revoke(1), Duration::from_millis(300));
    assert!(
        matches!(unknown, Err(ProposeError::TimedOut(_))),
        "{unknown:?}"
    );
    let extent = cluster.node(leader).log_extent();
    assert!(
        extent.last > before.last && extent.committed <= before.last,
        "{extent:?}"
    );
    let recovered = recover(&cluster, leader).unwrap();
    assert_eq!(
        recovered.epoch,
        Epoch(3),
        "epoch 2 may have been somebody's"
    );
    cluster.kill(leader);
    cluster.start(leader);
    cluster.assert_commits();
    let view = cluster.node(leader).state().borrow().clone();
    assert_eq!(view.state.epoch, Epoch(3));
    let causes: Vec<&str> = view.state.journal.iter().map(|e| e.cause.code()).collect();
    assert_eq!(
        causes,
        ["formation", "holder_restarted", "quorum_recovered"]
    );
    assert!(matches!(&view.state.phase, Phase::Revoked(r) if r.target.is_some()));
}

#[test]
fn old_members_learn_new_generation_in_both_directions() {
    let mut cluster = cluster();
    cluster.kill(2);
    cluster.kill(3);
    recover(&cluster, 1).unwrap();
    cluster.kill(1);
    // The old members keep their generation until they reach the survivor.
    cluster.start(2);
    cluster.start(3);
    cluster.assert_commits();
    assert_eq!(*cluster.node(2).generation_seen().borrow(), Generation(1));
    cluster.start(1);
    cluster.wait_role(1, "leads", |role| role.is_leader);

    // The survivor rejects their requests, and the error carries its generation.
    for id in [2, 3] {
        let status = cluster.pre_vote(id, 1, 1000, |_| {}).unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition);
        cluster.node(id).observe_refusal(&status);
        assert_eq!(*cluster.node(id).generation_seen().borrow(), Generation(2));
    }
    assert_eq!(*cluster.node(1).generation_seen().borrow(), Generation(2));
    // Their leader learns the generation automatically, because it still sends to the survivor.
    let old = if cluster.role(2).is_leader { 2 } else { 3 };
    cluster.kill(old);
    cluster.kill(5 - old);
    cluster.start(2);
    cluster.start(3);
    let knows_new_generation =
        |id: u64| *cluster.node(id).generation_seen().borrow() == Generation(2);
    let end = std::time::Instant::now() + WAIT_TIMEOUT;
    while !knows_new_generation(2) && !knows_new_generation(3) {
        assert!(
            std::time::Instant::now() < end,
            "the process noticed nothing"
        );
        std::thread::sleep(Duration::from_millis(5));
    }
    // The survivor sends to the old members.
    for id in [2, 3] {
        let status = cluster.pre_vote(1, id, 1000, |_| {}).unwrap_err();
        assert!(
            status.message().contains("the sender is at generation 2"),
            "{status}"
        );
        assert!(knows_new_generation(id));
    }
    // The survivor is unaffected.
    let role = cluster.role(1);
    assert!(role.is_leader && role.voters.len() == 1, "{role:#?}");
}

#[test]
fn separately_recovered_members_reject_each_other() {
    let mut cluster = cluster();
    for id in 1..=3 {
        cluster.kill(id);
    }
    for id in [1, 2] {
        cluster.start(id);
        recover(&cluster, id).unwrap();
        cluster.kill(id);
    }
    for id in [1, 2] {
        cluster.start(id);
        cluster.wait_role(id, "leads", |role| role.is_leader);
    }
    for (from, to) in [(1, 2), (2, 1)] {
        let status = cluster.pre_vote(from, to, 1000, |_| {}).unwrap_err();
        assert!(
            status.message().contains("there are now two clusters"),
            "{status}"
        );
    }
}

#[test]
fn a_refused_recovery_changes_nothing() {
    // No primary was ever named.
    let cluster = Cluster::formed(1);
    let refused = recover(&cluster, 1).unwrap_err();
    assert!(refused.is_refusal(), "{refused}");
    cluster.assert_commits();
    assert_eq!(
        cluster.node(1).store().binding().unwrap().generation,
        Generation(1)
    );
}

#[test]
fn a_store_that_was_ruled_out_is_never_opened_again() {
    let mut cluster = Cluster::formed(1);
    let dir = cluster.members[&1].dir.clone();
    let id = cluster.node(1).store().store_id();
    assert_eq!(Store::ruled_out_by(&dir), None);
    // Rule out the open store, as its own process does before it exits.
    let moved_to = Store::rule_out(&dir, Generation(4)).unwrap();
    cluster.kill(1);
    assert!(!dir.exists() && moved_to.join("store").exists());
    let store = Store::open(&dir).unwrap();
    assert_ne!(store.store_id(), id);
    assert_eq!(store.binding(), None);
    assert_eq!(Store::quarantined_dirs(&dir), [moved_to]);
    assert_eq!(Store::ruled_out_by(&dir), Some(Generation(4)));
}
