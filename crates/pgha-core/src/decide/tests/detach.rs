//! Standbys whose end of WAL is hard to determine: they ignore a reload, were left running by an
//! earlier sidecar, or have a reader blocking replay.

use std::time::Duration;

use super::fixtures::{at, begun_jobs, expired, name, report_of};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::lineage::Position;
use crate::{Epoch, Lsn, TimelineId};

fn failing_to_detach(failures: u32) -> Scene {
    let mut scene = Scene::new();
    scene.run_detached_standby(at(1, 0x1500, &[]));
    scene.local.tree = Tree::Standby {
        since: NOW - Duration::from_secs(60),
        pinned: None,
    };
    scene.local.wal.settled = None;
    scene.local.run.upstream = Some(Upstream {
        node: name(2),
        epoch: Epoch(1),
        slot: "pgha_t1_n1".to_owned(),
        address: String::new(),
    });
    scene.local.faults.job = Some(JobFailure {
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
fn a_standby_is_restarted_after_failing_to_detach() {
    let first = failing_to_detach(1).decide();
    assert!(!stops(&first));
    assert_eq!(begun_jobs(&first), [JobKind::DetachAndReadEnd]);
    let second = failing_to_detach(2).decide();
    assert!(stops(&second));
    assert_eq!(begun_jobs(&second), []);
}

#[test]
fn detaching_costs_at_most_one_restart() {
    let mut scene = failing_to_detach(2);
    scene.local.run.upstream = None;
    let decision = scene.decide();
    assert!(!stops(&decision), "it follows nothing any more");
    assert_eq!(begun_jobs(&decision), [JobKind::DetachAndReadEnd]);
    let mut scene = failing_to_detach(2);
    scene.raft.quorum = false;
    assert!(!stops(&scene.decide()), "it goes on serving reads");
}

/// n2 serves, and PostgreSQL runs here with a receiver that streams from a member.
fn adopted() -> Scene {
    let mut scene = Scene::new();
    scene.raft.leads = false;
    let mut serving = report_of(2);
    serving.gate_open = Some(scene.state.epoch);
    scene.receive(serving);
    scene.local.adopt_standby(NOW);
    scene.local.record_probe(Probe {
        at: NOW,
        in_recovery: true,
        streaming: true,
        ..Probe::default()
    });
    scene
}

fn finish_detach(scene: &mut Scene) {
    scene.local.begin_job(JobKind::DetachAndReadEnd, NOW);
    scene.local.finish_job(JobDone::Settled {
        position: at(1, 0x900, &[]),
        newest_history: None,
        unreplayed: None,
        is_standby: true,
    });
}

#[test]
fn an_adopted_standby_is_detached_and_checked_before_it_follows() {
    let mut scene = adopted();
    assert_eq!(begun_jobs(&scene.decide()), [JobKind::DetachAndReadEnd]);
    finish_detach(&mut scene);
    let decision = scene.decide();
    let follows =
        |action: &Action| matches!(action, Action::Follow(upstream) if upstream.node.0 == "n2");
    assert!(decision.actions.iter().any(follows), "{decision:?}");
}

#[test]
fn an_adopted_standby_answers_a_revoke_only_once_detached() {
    let mut scene = adopted();
    scene.revoke(expired());
    assert_eq!(scene.own_report().wal_position, None);
    assert_eq!(begun_jobs(&scene.decide()), [JobKind::DetachAndReadEnd]);
    finish_detach(&mut scene);
    let position = scene.own_report().wal_position.expect("an answer");
    assert_eq!(position.position, at(1, 0x900, &[]));
}

/// Nothing that was known about the data before the adoption still applies.
#[test]
fn adoption_invalidates_the_settled_position() {
    let mut scene = Scene::new();
    scene.run_detached_standby(at(1, 0x900, &[]));
    scene.local.adopt_standby(NOW);
    assert_eq!(
        (&scene.local.wal.settled, &scene.local.run.probe),
        (&None, &None)
    );
    assert!(!scene.local.run.starting, "it can be stopped at once");
}

/// n1 followed n3 to timeline 2, which leaves the one before at 0/1000.
fn with_unreplayed_wal(position: Position) -> Scene {
    let mut scene = Scene::new();
    scene.promote_n3(true);
    let history_ahead = position.timeline < TimelineId(2);
    scene.run_detached_standby(position);
    scene.local.wal.unreplayed = Some(Unreplayed {
        at: NOW,
        history_ahead,
    });
    scene
}

/// Replay is before the first record of the timeline, or before the row that proves it.
fn uncertain() -> [Scene; 2] {
    [at(1, 0x1500, &[]), at(2, 0x1500, &[])].map(with_unreplayed_wal)
}

#[test]
fn an_uncertain_position_is_withheld_and_read_again() {
    for mut scene in uncertain() {
        scene.revoke(expired());
        assert_eq!(scene.own_report().wal_position, None);
        let waits = scene.decide();
        assert_eq!(begun_jobs(&waits), []);
        assert!(waits.why.detail.is_some());
        let unreplayed = scene.local.wal.unreplayed.as_mut().expect("it is");
        unreplayed.at = NOW - Duration::from_secs(1);
        assert_eq!(begun_jobs(&scene.decide()), [JobKind::DetachAndReadEnd]);
        scene.local.wal.unreplayed = None;
        scene.run_detached_standby(at(2, 0x1500, &[2]));
        let position = scene.own_report().wal_position.expect("it answers");
        assert_eq!(position.position.end, Lsn(0x1500));
    }
}

#[test]
fn a_reader_does_not_hold_up_an_answer_that_is_certain() {
    let mut scene = with_unreplayed_wal(at(2, 0x1500, &[2]));
    scene.revoke(expired());
    assert!(scene.own_report().wal_position.is_some());
    assert_eq!(begun_jobs(&scene.decide()), []);
}

#[test]
fn data_is_not_discarded_before_replay_finishes() {
    for mut scene in uncertain() {
        let mut serving = report_of(3);
        serving.gate_open = Some(scene.state.epoch);
        serving.checkpointed = Some(TimelineId(2));
        scene.receive(serving);
        scene.raft.leads = false;
        assert_eq!(scene.own_report().lost, None);
        assert_eq!(scene.decide().actions, []);
    }
}

/// The replayed part is on the cluster's history, but the received WAL may come from a manually
/// promoted member.
#[test]
fn a_newer_history_file_makes_the_position_uncertain() {
    let mut scene = with_unreplayed_wal(at(1, 0x900, &[]));
    scene.revoke(expired());
    assert_eq!(scene.own_report().wal_position, None);
    let unreplayed = scene.local.wal.unreplayed.as_mut().expect("it is");
    unreplayed.history_ahead = false;
    assert!(scene.own_report().wal_position.is_some());
}

#[test]
fn a_receiver_that_does_not_stop_is_killed_before_the_position_is_reported() {
    let mut scene = failing_to_detach(2);
    // As for a standby that an earlier sidecar started.
    scene.local.run.upstream = None;
    scene.local.run.receiver_stuck_since = Some(NOW - Duration::from_secs(31));
    assert!(!stops(&scene.decide()), "it was last seen after a second");
    scene.local.run.receiver_stuck_since = Some(NOW - Duration::from_secs(32));
    assert_eq!(scene.decide().actions, [Action::Stop(StopMode::Kill)]);
    assert_eq!(scene.own_report().wal_position, None);
}
