//! One clone at a time.

use std::time::Duration;

use super::fixtures::{begun_jobs, name, report_of, serving_primary};
use super::primary::{serving_with, slot};
use super::scene::{NOW, Scene};
use crate::decide::timers::ELECTION_TIMEOUT;
use crate::decide::*;
use crate::report::{MemberReport, MemberState};
use crate::{Lsn, Reason, TimelineId};

/// n2 is the primary, and these members want to clone.
fn primary(waiting: &[u64]) -> Scene {
    let slots = vec![slot(&name(1), false), slot(&name(3), false)];
    let mut scene = serving_with(slots);
    scene.local.run.probe.as_mut().expect("it answers").received = Lsn(1 << 30);
    for id in [1, 3] {
        scene.receive(MemberReport {
            wants_clone: waiting.contains(&id),
            ..report_of(id)
        });
    }
    scene
}

/// Applies the primary's decision, and returns whose turn it is.
fn turn(scene: &mut Scene) -> Option<u64> {
    for action in scene.decide().actions {
        if let Action::GiveTurn(member) = action {
            scene.local.set_clone_turn(member, NOW);
        }
    }
    let reported = scene.own_report().clone_turn;
    (1..=3).find(|id| reported == Some(name(*id)))
}

#[test]
fn the_next_member_gets_the_turn_after_a_clone() {
    let mut scene = primary(&[3]);
    assert_eq!(turn(&mut scene), Some(3));
    // n1 sorts first by name, but must still wait.
    scene.receive(MemberReport {
        wants_clone: true,
        ..report_of(1)
    });
    assert_eq!(turn(&mut scene), Some(3));
    // n3 stops its PostgreSQL before it clones.
    scene.receive(MemberReport {
        state: MemberState::Stopped,
        ..report_of(3)
    });
    assert_eq!(turn(&mut scene), Some(3));
    scene.receive(report_of(3));
    assert_eq!(turn(&mut scene), Some(1));
    scene.receive(report_of(1));
    assert_eq!(turn(&mut scene), None);
}

#[test]
fn a_member_that_is_away_or_stays_stopped_does_not_keep_the_turn() {
    let mut silent = primary(&[1, 3]);
    assert_eq!(turn(&mut silent), Some(1));
    silent.peers.get_mut(&name(1)).expect("heard").at = NOW - Duration::from_secs(5);
    assert_eq!(turn(&mut silent), Some(3));

    let mut stopped = primary(&[1, 3]);
    stopped
        .local
        .set_clone_turn(Some(name(1)), NOW - Duration::from_secs(5));
    stopped.receive(MemberReport {
        state: MemberState::Stopped,
        ..report_of(1)
    });
    assert_eq!(turn(&mut stopped), Some(3));
}

#[test]
fn a_member_that_does_not_begin_lets_others_go_first() {
    let mut scene = primary(&[1, 3]);
    scene
        .local
        .set_clone_turn(Some(name(1)), NOW - Duration::from_secs(10));
    assert_eq!(turn(&mut scene), Some(3));
    scene
        .local
        .set_clone_turn(Some(name(3)), NOW - Duration::from_secs(10));
    assert_eq!(turn(&mut scene), Some(1));
    scene.receive(report_of(1));
    assert_eq!(turn(&mut scene), Some(3), "n1 wants no copy any more");
}

/// An earlier primary may have allowed the clone.
#[test]
fn a_running_clone_has_the_turn() {
    let mut scene = primary(&[1, 3]);
    scene.receive(MemberReport {
        wants_clone: true,
        clones_from: Some(name(2)),
        ..report_of(3)
    });
    assert_eq!(turn(&mut scene), Some(3));
}

#[test]
fn a_waiting_member_reports_who_is_cloning() {
    let mut scene = Scene::new();
    scene.raft.leads = false;
    scene.local.data = Data::Missing;
    scene.local.tree = Tree::Empty;
    let serving_primary = || MemberReport {
        received: Some(Lsn(1 << 30)),
        ..serving_primary()
    };
    scene.receive(MemberReport {
        clone_turn: Some(name(3)),
        ..serving_primary()
    });
    let waits = scene.decide();
    assert_eq!(begun_jobs(&waits), []);
    assert_eq!(waits.why.reason, Some(Reason::WaitingToClone));
    assert_eq!(
        waits.why.detail.as_deref(),
        Some("waiting for n3 to finish cloning")
    );
    assert!(waits.why.wants_clone);
    scene.receive(MemberReport {
        clone_turn: Some(name(1)),
        ..serving_primary()
    });
    assert_eq!(begun_jobs(&scene.decide()).len(), 1);
    // Its clone has just failed, so others may take the turn meanwhile.
    scene
        .local
        .begin_job(begun_jobs(&scene.decide()).remove(0), NOW);
    scene
        .local
        .fail_job("no space left on device".to_owned(), NOW);
    let pauses = scene.decide();
    assert_eq!(begun_jobs(&pauses), []);
    assert!(!pauses.why.wants_clone);
}

#[test]
fn a_clone_from_the_repository_yields_only_to_a_stuck_election() {
    for from_repository in [false, true] {
        let mut scene = Scene::new();
        let cancels = |scene: &Scene| scene.decide().actions.contains(&Action::CancelJob);
        scene.local.tree = Tree::Empty;
        scene.local.begin_job(
            JobKind::Clone {
                from: name(2),
                epoch: scene.state.epoch,
            },
            NOW,
        );
        scene.local.job.as_mut().expect("it runs").from_repository = from_repository;
        assert_eq!(scene.own_report().clones_from.is_none(), from_repository);
        scene.promote_n3(true);
        assert_eq!(cancels(&scene), !from_repository);
        scene.revoke(super::fixtures::expired());
        scene.since.phase = NOW;
        assert!(!cancels(&scene));
        scene.since.phase = NOW - ELECTION_TIMEOUT;
        assert_eq!(cancels(&scene), from_repository);
    }
}

#[test]
fn a_source_in_the_same_site_comes_first() {
    // n1 clones, n2 is the primary, and n3 streams.
    for (sites, source) in [("aaa", 3), ("aba", 3), ("abb", 3), ("aab", 2)] {
        let mut scene = Scene::new();
        for (member, site) in scene.state.members.values_mut().zip(sites.chars()) {
            member.tags.site = site.to_string();
        }
        (scene.local.tree, scene.local.data) = (Tree::Empty, Data::Missing);
        scene.receive(MemberReport {
            clone_turn: Some(name(1)),
            ..serving_primary()
        });
        scene.receive(MemberReport {
            state: MemberState::Streaming,
            timeline: Some(TimelineId(1)),
            ..report_of(3)
        });
        let clone = JobKind::Clone {
            from: name(source),
            epoch: scene.state.epoch,
        };
        assert!(
            scene.decide().actions.contains(&Action::Begin(clone)),
            "{sites}"
        );
    }
}
