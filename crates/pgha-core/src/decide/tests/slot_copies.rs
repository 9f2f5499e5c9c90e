//! Copies of the primary's logical slots on its replicas.

use std::time::Duration;

use super::declared_slots::{declare, kept, replica, user_slot};
use super::fixtures::{name, report_of, serving_primary};
use super::primary::serving_with;
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::report::{MemberReport, MemberState, SlotReport};
use crate::{Lsn, Mono, Reason, TimelineId};

const PRIMARY_SLOT_LSN: u64 = 1 << 30;

/// n1 streams from n2, whose logical slot `changes` is at 1 GiB. n3 streams as well.
fn scene(own: Option<UserSlot>, turn: bool) -> Scene {
    let near = user_slot("backup", PRIMARY_SLOT_LSN);
    let mut scene = replica(own.into_iter().chain([near]).collect());
    let at = |slot: &str| SlotReport {
        name: slot.to_owned(),
        restart_lsn: Some(Lsn(PRIMARY_SLOT_LSN)),
        lost: false,
    };
    scene.receive(MemberReport {
        declared: vec![at("backup"), at("changes")],
        clone_turn: turn.then(|| name(1)),
        ..serving_primary()
    });
    scene.receive(MemberReport {
        state: MemberState::Streaming,
        ..report_of(3)
    });
    scene
}

fn copy(restart: u64) -> UserSlot {
    UserSlot {
        logical: true,
        database: "shop".to_owned(),
        plugin: "pgoutput".to_owned(),
        ..user_slot("changes", restart)
    }
}

/// How many copies are advanced, and how many are loaded for the next start.
fn compared(scene: &Scene) -> Option<(usize, usize)> {
    let mut actions = scene.decide().actions.into_iter();
    actions.find_map(|action| match action {
        Action::CompareCopies { copies, load, .. } => Some((copies.len(), load.len())),
        _ => None,
    })
}

#[test]
fn a_physical_slot_keeps_the_wal_until_the_copy_is_there() {
    let missing = scene(None, false);
    let place = vec![("changes".to_owned(), Some(Lsn(PRIMARY_SLOT_LSN)))];
    assert_eq!(kept(&missing), Some((place, vec![])));
    assert_eq!(compared(&missing), None);
    let kept_enough = scene(Some(user_slot("changes", PRIMARY_SLOT_LSN)), false);
    assert_eq!(compared(&kept_enough), Some((0, 1)));
    let began_too_late = scene(Some(user_slot("changes", PRIMARY_SLOT_LSN + 1)), false);
    assert_eq!(compared(&began_too_late), None);
    let there = scene(Some(copy(0x10)), false);
    assert_eq!((kept(&there), compared(&there)), (None, Some((1, 0))));
}

#[test]
fn a_replica_reports_the_restart_that_a_copy_needs() {
    let expects_restart = |own| {
        let mut scene = scene(Some(own), false);
        scene.local.tree = Tree::Standby {
            since: Mono::from_millis(0),
            pinned: None,
        };
        scene.own_report().evidence.expects_restart
    };
    assert!(expects_restart(user_slot("changes", PRIMARY_SLOT_LSN)));
    assert!(!expects_restart(copy(PRIMARY_SLOT_LSN)));
    // The consumer may never read far enough.
    assert!(!expects_restart(user_slot("changes", PRIMARY_SLOT_LSN + 1)));
}

/// `ALTER DATABASE shop RENAME TO stock`: the setting still names the shop.
#[test]
fn a_copy_survives_a_database_rename() {
    let renamed = UserSlot {
        database: "stock".to_owned(),
        ..copy(PRIMARY_SLOT_LSN)
    };
    let mut scene = scene(Some(renamed), false);
    let drops = |scene: &Scene| kept(scene).map(|(_, drop)| drop);
    assert_eq!(drops(&scene), Some(vec!["changes".to_owned()]));
    let primary = scene.peers[&name(2)].report.clone();
    let there = (0, "pgoutput".to_owned());
    scene.receive(MemberReport {
        logical: [("changes".to_owned(), there)].into(),
        ..primary
    });
    assert_eq!(drops(&scene), None);
}

#[test]
fn only_promotable_replicas_with_feedback_have_copies() {
    let drops = |scene: &Scene| kept(scene).map(|(_, drop)| drop);
    let stale = Some(vec!["changes".to_owned()]);
    let mut synced = scene(Some(copy(PRIMARY_SLOT_LSN)), false);
    synced
        .local
        .run
        .probe
        .as_mut()
        .expect("it answers")
        .syncs_slots = true;
    assert_eq!((drops(&synced), compared(&synced)), (stale.clone(), None));
    let mut silent = scene(Some(copy(PRIMARY_SLOT_LSN)), false);
    declare(
        &mut silent,
        "postgres.parameters.hot_standby_feedback",
        "FALSE",
    );
    assert_eq!((drops(&silent), compared(&silent)), (stale.clone(), None));
    let mut last = scene(Some(copy(PRIMARY_SLOT_LSN)), false);
    last.state
        .members
        .get_mut(&name(1))
        .expect("a member")
        .priority = 0;
    assert_eq!((drops(&last), compared(&last)), (stale, None));
}

#[test]
fn a_replica_restarts_for_a_copy_in_its_turn_and_once() {
    let ready = |turn| {
        let mut scene = scene(Some(user_slot("changes", PRIMARY_SLOT_LSN)), turn);
        scene.local.slots.copies.ready.insert("changes".to_owned());
        scene
    };
    let stops = |scene: &Scene| {
        let decision = scene.decide();
        let stops = decision.actions.contains(&Action::Stop(StopMode::Fast));
        assert_eq!(stops, decision.why.reason == Some(Reason::TakesSlots));
        (decision.why.wants_restart, stops)
    };
    assert_eq!(stops(&ready(false)), (true, false));
    assert_eq!(stops(&ready(true)), (true, true));

    let mut another_is_away = ready(true);
    another_is_away.receive(MemberReport {
        state: MemberState::Starting,
        ..report_of(3)
    });
    assert_eq!(stops(&another_is_away), (false, false));
    let mut paused = ready(true);
    paused.state.paused = true;
    assert_eq!(stops(&paused), (false, false));

    let mut tried = ready(true);
    let standby = Tree::Standby {
        since: NOW,
        pinned: None,
    };
    tried.local.tree = Tree::Empty;
    assert!(tried.own_report().expects_restart());
    tried.local.record_start(standby);
    assert!(tried.own_report().expects_restart());
    assert!(tried.local.slots.copies.ready.is_empty());
    let mut again = ready(true);
    again.local.slots.copies.restarted = tried.local.slots.copies.restarted;
    assert_eq!(stops(&again), (false, false), "it brought no copy");
    again.local.slots.copies.ready.insert("others".to_owned());
    assert_eq!(stops(&again), (true, true));
}

#[test]
fn the_primary_gives_one_replica_its_turn() {
    let mut scene = serving_with(vec![]);
    for id in [1, 3] {
        scene.receive(MemberReport {
            wants_restart: true,
            ..report_of(id)
        });
    }
    let turn = |scene: &Scene| {
        let mut actions = scene.decide().actions.into_iter();
        actions.find_map(|action| match action {
            Action::GiveTurn(name) => Some(name),
            _ => None,
        })
    };
    let given = turn(&scene).flatten().expect("a turn");
    scene.local.set_clone_turn(Some(given.clone()), NOW);
    scene.receive(MemberReport {
        state: MemberState::Starting,
        name: given,
        ..report_of(3)
    });
    assert_eq!(turn(&scene), None, "it has not come back yet");
}

#[test]
fn a_copy_is_good_for_the_primary_that_it_was_compared_with() {
    let mut scene = scene(Some(copy(PRIMARY_SLOT_LSN)), false);
    let upstream = scene.local.run.upstream.clone().expect("it follows");
    let good = || SlotComparison {
        retains_catalog_rows: true,
        safe: ["changes".to_owned()].into(),
        ..SlotComparison::default()
    };
    let (local, now) = (&mut scene.local, NOW);
    local.record_slot_comparison(upstream.clone(), good(), now);
    assert!(local.slots.copies.is_usable("changes") && !local.slots.copies.is_usable("others"));
    local.set_upstream(upstream.clone(), now + Duration::from_secs(10));
    assert!(local.slots.copies.is_usable("changes"), "after a restart");
    local.set_upstream(upstream.clone(), now + Duration::from_secs(60));
    assert!(
        !local.slots.copies.is_usable("changes"),
        "its slot may have been dropped"
    );

    local.record_slot_comparison(upstream.clone(), good(), now);
    local.record_slot_comparison(upstream.clone(), SlotComparison::default(), now);
    assert!(
        !local.slots.copies.is_usable("changes"),
        "feedback has ended"
    );

    local.record_slot_comparison(upstream.clone(), good(), now);
    let next = Upstream {
        slot: slot_name(TimelineId(2), &name(1)),
        ..upstream.clone()
    };
    local.set_upstream(next, now);
    assert!(!local.slots.copies.is_usable("changes"));
    local.record_slot_comparison(upstream, good(), now);
    assert!(!local.slots.copies.is_usable("changes"), "a late answer");
}

/// A primary that is elected again without having followed another one.
#[test]
fn the_slots_of_a_former_primary_stay_usable_until_it_follows() {
    let mut scene = scene(None, false);
    let upstream = scene.local.run.upstream.clone().expect("it followed");
    scene.local.set_data(Data::Cluster(DataCluster {
        was_primary: true,
        ..DataCluster::default()
    }));
    assert!(scene.local.slots.copies.is_usable("changes"));
    scene.local.set_upstream(upstream, NOW);
    assert!(!scene.local.slots.copies.is_usable("changes"));
}
