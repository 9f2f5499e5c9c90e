//! Standbys whose end of WAL is hard to determine: they ignore a reload, were left running by an
//! earlier sidecar, or have a reader blocking replay.

use std::time::Duration;

use super::fixtures::{at, begins, expired, name, report_of};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::lineage::Position;
use crate::{Epoch, Lsn, TimelineId};

fn clings(failures: u32) -> Scene {
    let mut scene = Scene::new();
    scene.settled(at(1, 0x1500, &[]));
    scene.local.tree = Tree::Standby {
        since: NOW - Duration::from_secs(60),
        pinned: None,
    };
    scene.local.settled = None;
    scene.local.upstream = Some(Upstream {
        node: name(2),
        epoch: Epoch(1),
        slot: "pgha_t1_n1".to_owned(),
        address: String::new(),
    });
    scene.local.failed = Some(JobFailure {
        kind: JobKind::DetachAndReadEnd,
        at: NOW - Duration::from_secs(30),
        count: failures,
        detail: "PostgreSQL did not take the new settings".to_owned(),
    });
    scene.revoke(expired());
    scene
}

fn stops(decision: &Decision) -> bool {
    let stop = |action: &Action| matches!(action, Action::Stop(_));
    decision.actions.iter().any(stop)
}

#[test]
fn it_is_started_anew_after_it_was_told_in_vain() {
    let first = clings(1).decide();
    assert!(!stops(&first));
    assert_eq!(begins(&first), [JobKind::DetachAndReadEnd]);
    let second = clings(2).decide();
    assert!(stops(&second));
    assert_eq!(begins(&second), []);
}

#[test]
fn one_start_is_all_that_it_costs() {
    let mut scene = clings(2);
    scene.local.upstream = None;
    let decision = scene.decide();
    assert!(!stops(&decision), "it follows nothing any more");
    assert_eq!(begins(&decision), [JobKind::DetachAndReadEnd]);
    let mut scene = clings(2);
    scene.raft.quorum = false;
    assert!(!stops(&scene.decide()), "it goes on serving reads");
}

/// n2 serves, and PostgreSQL runs here with a receiver that streams from a member.
fn adopted() -> Scene {
    let mut scene = Scene::new();
    scene.raft.leads = false;
    let mut serving = report_of(2);
    serving.gate_open = Some(scene.state.epoch);
    scene.hears(serving);
    scene.local.adopts(NOW);
    scene.local.answers(Probe {
        at: NOW,
        in_recovery: true,
        streaming: true,
        ..Probe::default()
    });
    scene
}

fn settles(scene: &mut Scene) {
    scene.local.begins(JobKind::DetachAndReadEnd, NOW);
    scene.local.finishes(JobDone::Settled {
        position: at(1, 0x900, &[]),
        newest_history: None,
        unreplayed: None,
    });
}

#[test]
fn it_is_cut_and_judged_before_it_follows() {
    let mut scene = adopted();
    assert_eq!(begins(&scene.decide()), [JobKind::DetachAndReadEnd]);
    settles(&mut scene);
    let decision = scene.decide();
    let follows =
        |action: &Action| matches!(action, Action::Follow(upstream) if upstream.node.0 == "n2");
    assert!(decision.actions.iter().any(follows), "{decision:?}");
}

#[test]
fn it_answers_a_revoke_only_once_its_receiver_is_cut() {
    let mut scene = adopted();
    scene.revoke(expired());
    assert_eq!(scene.tells().standing, None);
    assert_eq!(begins(&scene.decide()), [JobKind::DetachAndReadEnd]);
    settles(&mut scene);
    let standing = scene.tells().standing.expect("an answer");
    assert_eq!(standing.position, at(1, 0x900, &[]));
}

/// Nothing that was known about the data before the adoption still applies.
#[test]
fn what_was_settled_before_is_void() {
    let mut scene = Scene::new();
    scene.settled(at(1, 0x900, &[]));
    scene.local.adopts(NOW);
    assert_eq!((&scene.local.settled, &scene.local.probe), (&None, &None));
    assert!(!scene.local.starting, "it can be stopped at once");
}

/// n1 followed n3 to timeline 2, which leaves the one before at 0/1000.
fn shows(position: Position) -> Scene {
    let mut scene = Scene::new();
    scene.promote_n3(true);
    let history_ahead = position.timeline < TimelineId(2);
    scene.settled(position);
    scene.local.unreplayed = Some(Unreplayed {
        at: NOW,
        history_ahead,
    });
    scene
}

/// Replay is before the first record of the timeline, or before the row that proves it.
fn uncertain() -> [Scene; 2] {
    [at(1, 0x1500, &[]), at(2, 0x1500, &[])].map(shows)
}

#[test]
fn what_may_not_be_replayed_yet_is_no_answer_and_is_looked_at_again() {
    for mut scene in uncertain() {
        scene.revoke(expired());
        assert_eq!(scene.tells().standing, None);
        let waits = scene.decide();
        assert_eq!(begins(&waits), []);
        assert!(waits.why.detail.is_some());
        let unreplayed = scene.local.unreplayed.as_mut().expect("it is");
        unreplayed.at = NOW - Duration::from_secs(1);
        assert_eq!(begins(&scene.decide()), [JobKind::DetachAndReadEnd]);
        scene.local.unreplayed = None;
        scene.settled(at(2, 0x1500, &[2]));
        let standing = scene.tells().standing.expect("it answers");
        assert_eq!(standing.position.end, Lsn(0x1500));
    }
}

#[test]
fn a_reader_does_not_hold_up_an_answer_that_is_certain() {
    let mut scene = shows(at(2, 0x1500, &[2]));
    scene.revoke(expired());
    assert!(scene.tells().standing.is_some());
    assert_eq!(begins(&scene.decide()), []);
}

#[test]
fn data_is_not_given_up_for_what_is_not_replayed_yet() {
    for mut scene in uncertain() {
        let mut serving = report_of(3);
        serving.gate_open = Some(scene.state.epoch);
        serving.checkpointed = Some(TimelineId(2));
        scene.hears(serving);
        scene.raft.leads = false;
        assert_eq!(scene.tells().lost, None);
        assert_eq!(scene.decide().actions, []);
    }
}

/// The replayed part is on the cluster's history, but the received WAL may come from a manually
/// promoted member.
#[test]
fn a_history_that_is_ahead_makes_what_is_shown_uncertain() {
    let mut scene = shows(at(1, 0x900, &[]));
    scene.revoke(expired());
    assert_eq!(scene.tells().standing, None);
    let unreplayed = scene.local.unreplayed.as_mut().expect("it is");
    unreplayed.history_ahead = false;
    assert!(scene.tells().standing.is_some());
}
