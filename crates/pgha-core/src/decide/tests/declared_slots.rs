//! Slots that the users declared.

use super::fixtures::{name, report_of, serving_primary};
use super::primary::{serving_with, slot};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::operation::{Change, SlotMade};
use crate::report::{MemberReport, SlotReport};
use crate::{Command, Epoch, Level, Lsn, TimelineId};

pub(super) fn user_slot(name: &str, restart: u64) -> UserSlot {
    UserSlot {
        name: name.to_owned(),
        restart_lsn: Some(Lsn(restart)),
        ..UserSlot::default()
    }
}

pub(super) fn declare(scene: &mut Scene, key: &str, value: &str) {
    scene.state.settings.set(key, value).expect("valid");
}

pub(super) type SlotTarget = (String, Option<Lsn>);

/// What is kept and dropped of the users' slots.
pub(super) fn kept(scene: &Scene) -> Option<(Vec<SlotTarget>, Vec<String>)> {
    let keeps = |action| match action {
        Action::KeepDeclared { keep, drop } => Some((keep.into_iter().collect(), drop)),
        _ => None,
    };
    scene.decide().actions.into_iter().find_map(keeps)
}

#[test]
fn the_primary_creates_missing_slots_and_ignores_undeclared_ones() {
    let mut scene = serving_with(vec![slot(&name(1), false), slot(&name(3), false)]);
    let has = |scene: &mut Scene, slots: Vec<UserSlot>| {
        scene
            .local
            .run
            .probe
            .as_mut()
            .expect("it answers")
            .user_slots = slots;
    };
    has(&mut scene, vec![user_slot("by_hand", 0x10)]);
    assert_eq!(kept(&scene), None);
    declare(&mut scene, "slots.backup", "physical");
    declare(&mut scene, "slots.changes", "logical:shop:pgoutput");
    let both = || vec![("backup".to_owned(), None), ("changes".to_owned(), None)];
    assert_eq!(kept(&scene), Some((both(), vec![])));
    let lost = UserSlot {
        lost: true,
        ..user_slot("backup", 0x10)
    };
    has(&mut scene, vec![lost, user_slot("changes", 0x10)]);
    let recreated = vec![("backup".to_owned(), None)];
    assert_eq!(kept(&scene), Some((recreated, vec!["backup".to_owned()])));
    has(
        &mut scene,
        vec![user_slot("backup", 0x10), user_slot("changes", 0x10)],
    );
    assert_eq!(kept(&scene), None);
    // On the primary, a slot that is no longer declared belongs to the users.
    scene
        .state
        .settings
        .unset("slots.backup")
        .expect("declared");
    assert_eq!(kept(&scene), None);
}

/// n1 streams from n2, which has the slot `backup` at 1 GiB.
pub(super) fn replica(slots: Vec<UserSlot>) -> Scene {
    let mut scene = Scene::new();
    scene.raft.leads = false;
    declare(&mut scene, "slots.backup", "physical");
    declare(&mut scene, "slots.changes", "logical:shop:pgoutput");
    let there = SlotReport {
        name: "backup".to_owned(),
        restart_lsn: Some(Lsn(1 << 30)),
        lost: false,
    };
    scene.receive(MemberReport {
        declared: vec![there],
        ..serving_primary()
    });
    scene.local.tree = Tree::Standby {
        since: NOW,
        pinned: None,
    };
    scene.local.run.probe = Some(Probe {
        in_recovery: true,
        timeline: TimelineId(1),
        user_slots: slots,
        ..Probe::default()
    });
    scene.local.run.upstream = Some(Upstream {
        node: name(2),
        epoch: Epoch(1),
        slot: slot_name(TimelineId(1), &name(1)),
        address: String::new(),
    });
    scene
}

#[test]
fn a_replica_keeps_wal_from_where_the_slot_of_the_primary_is() {
    let follows = Some((vec![("backup".to_owned(), Some(Lsn(1 << 30)))], vec![]));
    assert_eq!(kept(&replica(vec![])), follows);
    let near = (1 << 30) - (16 << 20);
    assert_eq!(kept(&replica(vec![user_slot("backup", near)])), None);
    assert_eq!(kept(&replica(vec![user_slot("backup", near - 1)])), follows);
    let manual = vec![user_slot("backup", near), user_slot("by_hand", 0x10)];
    assert_eq!(kept(&replica(manual)), None);
}

/// Left from a time as primary: after another promotion its changes would be wrong.
#[test]
fn a_replica_drops_logical_slots_that_are_no_copies() {
    let near = || user_slot("backup", 1 << 30);
    let drops = |slot: UserSlot| {
        let mut scene = replica(vec![near(), slot]);
        scene
            .local
            .run
            .probe
            .as_mut()
            .expect("it answers")
            .syncs_slots = true;
        kept(&scene).map(|(_, drop)| drop.len())
    };
    assert_eq!(drops(user_slot("changes", 0x10)), Some(1));
    let copy = UserSlot {
        failover: true,
        synced: true,
        ..user_slot("changes", 0x10)
    };
    assert_eq!(drops(copy.clone()), None);
    let subscription = UserSlot {
        synced: false,
        name: "mirror".to_owned(),
        ..copy
    };
    assert_eq!(
        drops(subscription),
        Some(1),
        "PostgreSQL would make no copy"
    );
    let mut undeclared = replica(vec![near()]);
    undeclared
        .state
        .settings
        .unset("slots.backup")
        .expect("declared");
    assert_eq!(kept(&undeclared), Some((vec![], vec!["backup".to_owned()])));
}

#[test]
fn where_a_logical_slot_begins_is_journaled_once() {
    let mut scene = Scene::new();
    declare(&mut scene, "slots.changes", "logical:shop:pgoutput");
    let made = SlotMade {
        slot: "changes".to_owned(),
        node: name(2),
        from: Lsn(0x100),
    };
    scene.receive(MemberReport {
        slots_made: vec![made.clone()],
        ..serving_primary()
    });
    scene.receive(report_of(3));
    let proposes = |scene: &Scene| {
        let mut actions = scene.decide().actions.into_iter();
        actions.find_map(|action| match action {
            Action::Propose(command) => Some(*command),
            _ => None,
        })
    };
    let Some(Command::Operation(operation)) = proposes(&scene) else {
        panic!("{:?}", scene.decide())
    };
    assert_eq!(operation.change, Change::SlotMade(made));
    scene.apply(Command::Operation(operation));
    assert_eq!(proposes(&scene), None);
}

/// A slot that pgha created follows its declaration. A slot that users created stays, and is
/// reported.
#[test]
fn a_slot_is_recreated_when_its_declaration_changes() {
    let mut scene = serving_with(vec![slot(&name(1), false), slot(&name(3), false)]);
    declare(&mut scene, "slots.changes", "logical:shop:pgoutput");
    let in_shop = UserSlot {
        logical: true,
        database: "shop".to_owned(),
        plugin: "pgoutput".to_owned(),
        ..user_slot("changes", 0x10)
    };
    let has = |scene: &mut Scene, slot: &UserSlot| {
        let probe = scene.local.run.probe.as_mut().expect("it answers");
        probe.user_slots = vec![slot.clone()];
        let probe = probe.clone();
        (kept(scene), slot_finding(&scene.state, &probe, None))
    };
    assert_eq!(has(&mut scene, &in_shop), (None, None));
    let lost = UserSlot {
        lost: true,
        ..in_shop.clone()
    };
    let (kept_then, finding) = has(&mut scene, &lost);
    assert_eq!(
        kept_then, None,
        "its consumer would miss changes without an error"
    );
    assert!(
        finding
            .expect("a trouble")
            .text
            .contains("removed changes that its consumer has not read")
    );

    declare(&mut scene, "slots.changes", "logical:stock:pgoutput");
    let (kept_then, finding) = has(&mut scene, &in_shop);
    assert_eq!(kept_then, None, "nothing says that pgha made it");
    assert!(
        finding
            .expect("a trouble")
            .text
            .contains("logical:shop:pgoutput")
    );
    for value in ["logical:shop:pgoutput", "logical:stock:pgoutput"] {
        let changed = scene.state.settings.changed(
            &[("slots.changes".to_owned(), value.to_owned())].into(),
            &[],
        );
        let changed = changed.expect("valid");
        let change = scene.state.settings.resolved(&changed);
        scene.apply(Command::Operation(crate::operation::Operation {
            by: "ann".to_owned(),
            at: String::new(),
            change: Change::Settings(Box::new(change)),
        }));
    }
    let moves = Some((
        vec![("changes".to_owned(), None)],
        vec!["changes".to_owned()],
    ));
    assert_eq!(has(&mut scene, &in_shop).0, moves);
    let probe = scene.local.run.probe.clone().expect("it answers");
    let why = "slots.changes: database \"stock\" does not exist";
    let error = SlotError {
        slot: Some("changes".to_owned()),
        text: why.to_owned(),
    };
    let finding = slot_finding(&scene.state, &probe, Some(&error)).expect("a trouble");
    assert!(finding.text.contains(why), "{finding:?}");
    declare(
        &mut scene,
        "postgres.parameters.hot_standby_feedback",
        "off",
    );
    let finding = has(&mut scene, &in_shop).1.expect("no copies");
    assert!(
        finding.text.contains("hot_standby_feedback is off"),
        "{finding:?}"
    );
    let read = UserSlot {
        active: true,
        ..in_shop
    };
    let (kept_then, finding) = has(&mut scene, &read);
    assert_eq!(kept_then, None);
    assert!(finding.expect("a trouble").hint.contains("stop the client"));
}

#[test]
fn a_lost_slot_stays_missing_until_it_is_declared_again() {
    let mut scene = serving_with(vec![slot(&name(1), false), slot(&name(3), false)]);
    scene.state.level = Level::V0_7;
    declare(&mut scene, "slots.changes", "logical:shop:pgoutput");
    let made = SlotMade {
        slot: "changes".to_owned(),
        node: name(3),
        from: Lsn(1),
    };
    scene
        .state
        .slots_made
        .insert(made.slot.clone(), made.clone());
    let unusable = UserSlot {
        logical: true,
        lost: true,
        lost_in_recovery: true,
        ..user_slot("changes", 0x10)
    };
    scene
        .local
        .run
        .probe
        .as_mut()
        .expect("it answers")
        .user_slots = vec![unusable];
    assert_eq!(kept(&scene), Some((vec![], vec!["changes".to_owned()])));
    let error = SlotError {
        slot: None,
        text: "permission denied".to_owned(),
    };
    let probe = scene.local.run.probe.as_ref().expect("it answers");
    let finding = slot_finding(&scene.state, probe, Some(&error)).expect("the drop failed");
    let expected = "could not drop the invalidated slot changes: permission denied";
    assert_eq!(finding.text, expected);
    scene
        .local
        .run
        .probe
        .as_mut()
        .expect("it answers")
        .user_slots = vec![];
    assert_eq!(kept(&scene), None);
    assert_eq!(scene.own_report().slots_missing, ["changes"]);
    let needed = |scene: &Scene| scene.own_report().evidence.needed_slots.len();
    assert_eq!(needed(&scene), 0, "a switchover has nothing left to lose");
    scene.apply(Command::SlotMissing {
        epoch: Epoch(1),
        slot: made.slot,
    });
    assert_eq!(kept(&scene), None);
    let probe = scene.local.run.probe.as_ref().expect("it answers");
    let finding = slot_finding(&scene.state, probe, None).expect("a problem");
    assert!(finding.text.contains("changes is lost"), "{finding:?}");

    // A slot that somebody creates is recorded once it is complete.
    for is_being_created in [true, false] {
        scene
            .local
            .run
            .probe
            .as_mut()
            .expect("it answers")
            .user_slots = vec![UserSlot {
            logical: true,
            plugin: "pgoutput".to_owned(),
            is_being_created,
            ..user_slot("changes", 0x10)
        }];
        assert_eq!(scene.own_report().slots_made.is_empty(), is_being_created);
    }

    scene
        .local
        .run
        .probe
        .as_mut()
        .expect("it answers")
        .user_slots = vec![];
    let declared = scene.state.settings.clone();
    let mut unset = declared.clone();
    unset.unset("slots.changes").expect("declared");
    for settings in [unset, declared] {
        let change = scene.state.settings.resolved(&settings);
        scene.apply(Command::ChangeSettings(change));
    }
    assert!(kept(&scene).is_some());
    assert_eq!(needed(&scene), 1, "a switchover would lose it again");
    scene.local.slots.error = Some(SlotError {
        slot: None,
        text: String::new(),
    });
    assert_eq!(needed(&scene), 0, "it cannot be created");
}
