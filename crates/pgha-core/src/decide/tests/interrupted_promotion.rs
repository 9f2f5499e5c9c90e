//! Data that has the switch to timeline 2, but not its fork id (P7).

use super::fixtures::{at, begun_jobs, expired, followed, name, opened, primary, report_of};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::lineage::Position;
use crate::{Lsn, StartKind, TimelineId};

/// Data that left timeline 1 at `switch`, and ends at `end` on timeline 2.
fn without_fork_id(switch: u64, end: u64) -> Position {
    Position {
        left: [(TimelineId(1), Lsn(switch))].into(),
        ..at(2, end, &[])
    }
}

#[test]
fn an_unproven_timeline_is_rewound_unless_the_primary_descends_from_it() {
    let job = |parent: u32, position: Position| {
        let mut scene = Scene::new();
        scene.promote_n3(false);
        scene.revoke(expired());
        let (epoch, fork) = (scene.state.epoch, 0x1000 + u64::from(parent - 1) * 0x200);
        scene.apply(primary(epoch.0, 2, StartKind::Promotion, 3, parent, fork));
        scene.apply(opened(epoch.0, 3, Some(fork)));
        let mut serving = report_of(2);
        (serving.gate_open, serving.checkpointed) = (Some(epoch), Some(TimelineId(3)));
        serving.clone_turn = Some(name(1));
        scene.receive(serving);
        scene.raft.leads = false;
        scene.local.tree = Tree::Empty;
        scene.local.wal.settled = Some(position);
        if let Some((epoch, range)) = scene.own_report().lost {
            let by = name(1);
            scene.apply(crate::Command::Lost { epoch, range, by });
        }
        begun_jobs(&scene.decide()).pop().expect("it is replaced")
    };
    let is_rewound = |parent, position| matches!(job(parent, position), JobKind::Rewind { .. });
    assert!(is_rewound(1, without_fork_id(0x1000, 0x1060)));
    assert!(!is_rewound(2, without_fork_id(0x1000, 0x1060)));
    assert!(!is_rewound(1, at(2, 0x1060, &[])), "no history file");
}

/// Executes the decision to follow an upstream.
fn attach(scene: &mut Scene) {
    let decision = scene.decide();
    let upstream = followed(&decision).expect("it follows");
    scene.local.set_upstream(upstream, NOW);
    for action in &decision.actions {
        if let Action::ExpectTimeline(timeline, fork) = action {
            scene.local.expect_timeline(*timeline, fork);
        }
    }
}

fn detach(scene: &mut Scene, position: Position, is_standby: bool) {
    scene.run_detached_standby(position.clone());
    scene.local.finish_job(JobDone::Settled {
        position,
        newest_history: None,
        unreplayed: None,
        is_standby,
    });
}

/// n1 follows n3 on timeline 2, whose fork row ends at 0/1100. Then n3 fails.
fn lost_its_primary() -> Scene {
    let mut scene = Scene::new();
    scene.promote_n3(true);
    let mut serving = report_of(3);
    serving.gate_open = Some(scene.state.epoch);
    scene.receive(serving);
    scene.run_detached_standby(at(1, 0x800, &[]));
    attach(&mut scene);
    scene.peers.clear();
    scene.revoke(expired());
    scene.set_reported_flush(2, 0x1100);
    scene.receive_position(2, at(1, 0x800, &[]), false);
    let peer = &mut scene.peers.get_mut(&name(2)).expect("heard").report;
    peer.adopted = scene.state.epoch;
    (peer.grant.epoch, peer.grant.remembers) = (crate::Epoch(2), true);
    scene
}

#[test]
fn a_replica_that_streamed_the_switch_from_the_primary_is_promoted() {
    let mut scene = lost_its_primary();
    detach(&mut scene, without_fork_id(0x1000, 0x1060), true);
    assert_eq!(scene.elected(), Some((name(1), StartKind::Promotion)));

    scene.apply(primary(3, 1, StartKind::Promotion, 3, 2, 0x1060));
    let promoted = at(3, 0x2000, &[3]);
    let verdict = scene.state.lineage.check_promotable(&promoted);
    assert_eq!(verdict, crate::lineage::Verdict::OnHistory);
}

#[test]
fn a_switch_that_may_come_from_a_manual_promotion_proves_nothing() {
    let elected = |mut scene: Scene, position, is_standby| {
        detach(&mut scene, position, is_standby);
        scene.elected().expect("n2 is within the lag limit").0
    };
    let (scene, cut) = (lost_its_primary, || without_fork_id(0x1000, 0x1060));
    let mut restarted = scene();
    restarted.local.record_exit();
    restarted
        .local
        .set_data(Data::Cluster(super::fixtures::cluster()));
    restarted.local.adopt_standby(NOW);
    for (scene, position, is_standby) in [
        (restarted, cut(), true),
        (scene(), cut(), false),
        (scene(), without_fork_id(0x900, 0x1060), true),
        (scene(), without_fork_id(0x1000, 0x1100), true),
    ] {
        assert_eq!(elected(scene, position, is_standby), name(2));
    }
}

#[test]
fn wal_before_the_switch_is_fetched_from_an_interrupted_promotion() {
    let requested = |source: u64, own_end: u64| {
        let mut scene = Scene::new();
        scene.promote_n3(false);
        let member = scene.state.members.get_mut(&name(source));
        member.expect("there").priority = 0;
        scene.revoke(expired());
        scene.set_reported_flush(2, 0);
        scene.run_detached_standby(at(1, own_end, &[]));
        scene.receive_position(source, without_fork_id(0x1000, 0x1060), false);
        let peer = &mut scene.peers.get_mut(&name(source)).expect("heard").report;
        peer.wal_position.as_mut().expect("answered").running = true;
        let mut actions = scene.decide().actions.into_iter();
        let fetch = actions.find_map(|action| match action {
            Action::RequestFetch(fetch) => Some(fetch),
            _ => None,
        });
        fetch.map(|fetch| (fetch, scene))
    };
    assert!(requested(2, 0x800).is_none(), "timeline 2 belongs to n3");
    assert!(requested(3, 0x1000).is_none(), "nothing to gain");
    let (fetch, mut scene) = requested(3, 0x800).expect("n1 lacks commits");
    scene.local.request_fetch(fetch, NOW);
    attach(&mut scene);
    detach(&mut scene, without_fork_id(0x1000, 0x1060), true);
    let primary = scene.proposed_primary().expect("n1 has everything");
    assert_eq!((primary.node, primary.lost), (name(1), None));
}
