//! Tests every refusal of `quorum recover` and their precedence. The operator sees only the first.

use std::collections::BTreeMap;

use pgha_core::report::MemberState;
use pgha_core::state::PrimaryRecord;
use pgha_core::{Epoch, Generation, Lsn, Nonce, RaftId, StartKind, SystemIdentifier, TimelineId};
use pgha_raft::{Leader, Peer};

use super::*;
use crate::initial_report;

const CLUSTER: SystemIdentifier = SystemIdentifier(7);

fn peer(id: u64) -> Peer {
    Peer {
        name: format!("n{id}").into(),
        store_id: format!("s{id}").into(),
        address: format!("10.0.0.{id}:7400"),
    }
}

fn reply(id: u64) -> v1::HelloReply {
    v1::HelloReply {
        store_id: format!("s{id}"),
        cluster_id: "c-1".into(),
        generation: 2,
        state: State::Member.into(),
        ..v1::HelloReply::default()
    }
}

fn primary() -> PrimaryRecord {
    PrimaryRecord {
        epoch: Epoch(3),
        node: "n2".into(),
        nonce: Nonce(1),
        kind: StartKind::Promotion,
        timeline: TimelineId(2),
        parent: TimelineId(1),
        lsn: Lsn(100),
        known_end: Lsn(100),
        opened: true,
        index: 9,
    }
}

/// The view of `n1` while the others are unreachable. By default it may recover.
struct Scene {
    is_witness: bool,
    state: ClusterState,
    role: RoleView,
    answers: HelloReplies,
    report: Option<MemberReport>,
    fitness: Option<Fitness>,
}

impl Scene {
    fn of(voters: u64) -> Self {
        let report = MemberReport {
            state: MemberState::Fenced,
            reason: Some(Reason::NoQuorum),
            system_identifier: Some(CLUSTER),
            received: Some(Lsn(100)),
            ..initial_report("n1")
        };
        Self {
            is_witness: false,
            state: ClusterState {
                cluster_id: "c-1".into(),
                generation: Generation(2),
                system_identifier: Some(CLUSTER),
                phase: Phase::Primary(primary()),
                ..ClusterState::default()
            },
            role: RoleView {
                members: (1..=voters).map(|id| (RaftId(id), peer(id))).collect(),
                voters: (1..=voters).map(RaftId).collect(),
                ..RoleView::default()
            },
            answers: (2..=voters).map(|id| (peer(id).name, None)).collect(),
            report: Some(report),
            fitness: Some(Fitness::OnHistory),
        }
    }

    fn add_reply(&mut self, id: u64, reply: v1::HelloReply) {
        self.answers.insert(peer(id).name, Some(reply));
    }

    fn obstacle(&self) -> Option<String> {
        let facts = Facts {
            me: &"n1".into(),
            is_witness: self.is_witness,
            state: &self.state,
            role: &self.role,
            answers: &self.answers,
            report: self.report.clone(),
            fitness: self.fitness.clone(),
        };
        facts.obstacle()
    }

    fn assert_refused(&self, words: &str) {
        let refusal = self.obstacle().unwrap_or_default();
        assert!(refusal.contains(words), "{words}: {refusal:?}");
    }
}

#[test]
fn the_last_surviving_voter_may_recover() {
    for voters in 2..=7 {
        assert_eq!(Scene::of(voters).obstacle(), None, "{voters}");
    }
    let mut diverged = Scene::of(3);
    diverged.fitness = Some(Fitness::Diverged { at: Lsn(90) });
    assert_eq!(diverged.obstacle(), None);
}

#[test]
fn a_witness_may_not_recover() {
    let mut scene = Scene::of(3);
    scene.is_witness = true;
    scene.assert_refused("n1 is a witness and has no data");
}

#[test]
fn where_a_quorum_answers_there_is_nothing_to_recover() {
    let mut scene = Scene::of(3);
    scene.role.quorum_fresh = true;
    scene.assert_refused("the Raft leader is not known yet");
    scene.role.leader = Some(Leader {
        raft_id: RaftId(3),
        name: "n3".into(),
        address: String::new(),
    });
    scene.assert_refused("the Raft leader is n3");
}

#[test]
fn a_cluster_that_was_recovered_elsewhere_is_not_recovered_again() {
    let mut scene = Scene::of(3);
    let recovered = v1::HelloReply {
        generation: 3,
        ..reply(2)
    };
    scene.add_reply(2, recovered.clone());
    scene.assert_refused("n2 is at generation 3 and this member is at generation 2");
    // That address now belongs to another cluster, whose generations are unrelated.
    let foreign = v1::HelloReply {
        cluster_id: "c-2".into(),
        store_id: "s-other".into(),
        ..recovered
    };
    scene.add_reply(2, foreign);
    assert_eq!(scene.obstacle(), None);
    scene.add_reply(
        2,
        v1::HelloReply {
            store_id: "s-other".into(),
            ..reply(2)
        },
    );
    assert_eq!(scene.obstacle(), None, "the same generation");
}

#[test]
fn recovery_is_refused_if_reachable_voters_form_a_quorum() {
    for (voters, too_few) in [(2, 1), (3, 1), (4, 2), (5, 2), (6, 3), (7, 3)] {
        let mut scene = Scene::of(voters);
        for id in 2..=too_few {
            scene.add_reply(id, reply(id));
        }
        assert_eq!(scene.obstacle(), None, "{too_few} of {voters}");
        let enough = too_few + 1;
        scene.add_reply(enough, reply(enough));
        scene.assert_refused(&format!(
            "{enough} of {voters} voters are reachable (n1, n2"
        ));
    }
}

#[test]
fn a_member_without_a_vote_does_not_count_towards_a_quorum() {
    let blank = v1::HelloReply {
        store_id: "s-new".into(),
        ..reply(2)
    };
    let corrupt = v1::HelloReply {
        state: State::Damaged.into(),
        ..reply(2)
    };
    for without_vote in [blank, corrupt] {
        let mut scene = Scene::of(3);
        scene.add_reply(2, without_vote);
        assert_eq!(scene.obstacle(), None);
    }
    let mut learner = Scene::of(3);
    learner.role.members = BTreeMap::from([1, 2, 3, 4].map(|id| (RaftId(id), peer(id))));
    learner.add_reply(4, reply(4));
    assert_eq!(learner.obstacle(), None);
}

#[test]
fn recovery_requires_usable_data_of_this_cluster() {
    let mut scene = Scene::of(3);
    scene.report.as_mut().unwrap().received = None;
    scene.assert_refused("the WAL position of n1 is unknown (fenced no_quorum)");
    scene.fitness = Some(Fitness::Unfit {
        why: "promoted by hand".to_owned(),
    });
    scene.assert_refused("the data on n1 cannot be used for a primary: promoted by hand");
    for other in [None, Some(SystemIdentifier(8))] {
        scene.report.as_mut().unwrap().system_identifier = other;
        scene.assert_refused("n1 has no data from this cluster (fenced no_quorum)");
    }
    scene.report = None;
    scene.assert_refused("n1 is starting");
    for phase in [
        Phase::Empty,
        Phase::Bootstrap {
            node: "n2".into(),
            adopted: None,
        },
    ] {
        scene.state.phase = phase;
        scene.assert_refused("never had a primary");
    }
}
