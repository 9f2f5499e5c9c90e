//! For whom the primary keeps a slot, and for how long.

use std::time::Duration;

use super::fixtures::{name, report_of};
use super::primary::{serving_with, slot};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::report::{MemberReport, MemberState};
use crate::{Lsn, TimelineId};

const MINUTE: Duration = Duration::from_secs(60);

/// n2 serves and has slots for these members. n1 answered just now, and n3 `away` ago.
fn scene(away: Duration, slots: &[u64]) -> Scene {
    let slots = slots.iter().map(|id| slot(&name(*id), false));
    let mut scene = serving_with(slots.collect());
    scene.state.settings.set("slot_ttl", "9min").expect("valid");
    scene.receive(report_of(1));
    scene.receive(report_of(3));
    scene.peers.get_mut(&name(3)).expect("heard").at = NOW - away;
    scene
}

/// The members that are to have slots from now on, where that changes.
fn kept(scene: &Scene) -> Option<Vec<u64>> {
    let keeps = |action| match action {
        Action::KeepSlots(names) => Some(names),
        _ => None,
    };
    let names = scene.decide().actions.into_iter().find_map(keeps)?;
    let has = |id: &u64| names.contains(&slot_name(TimelineId(1), &name(*id)));
    Some((1..=3).filter(has).collect())
}

#[test]
fn a_member_that_is_away_for_too_long_loses_its_slot() {
    assert_eq!(kept(&scene(MINUTE * 8, &[1, 3])), None);
    let mut late = scene(MINUTE * 9, &[1, 3]);
    assert_eq!(kept(&late), Some(vec![1]));
    late.state.settings.set("slot_ttl", "0").expect("valid");
    assert_eq!(kept(&late), None);
}

/// Otherwise the slot would retain as much WAL again, for a member that must re-clone anyway.
#[test]
fn a_lost_slot_is_recreated_once_its_member_answers() {
    assert_eq!(kept(&scene(MINUTE, &[1])), None);
    assert_eq!(kept(&scene(Duration::ZERO, &[1])), Some(vec![1, 3]));
}

/// Absence before this primary began is unknown, and costs no member its slot.
#[test]
fn a_new_primary_counts_absence_from_its_own_start() {
    let mut scene = scene(MINUTE * 15, &[1, 3]);
    for (since, kept_then) in [(MINUTE * 8, None), (MINUTE * 9, Some(vec![1]))] {
        scene.since.phase = NOW - since;
        assert_eq!(kept(&scene), kept_then, "{since:?}");
        scene.peers.remove(&name(3));
    }
}

/// The slots stay, because their names keep replicas from attaching to an earlier primary.
#[test]
fn without_use_slots_a_member_that_is_away_keeps_no_wal() {
    let mut scene = scene(MINUTE, &[1, 3]);
    scene.receive(MemberReport {
        state: MemberState::Streaming,
        ..report_of(1)
    });
    let probe = scene.local.run.probe.as_mut().expect("it answers");
    probe.received = Lsn(1 << 30);
    for slot in &mut probe.slots {
        slot.restart_lsn = Some(Lsn(1 << 20));
    }
    let moved = |scene: &Scene| {
        let mut actions = scene.decide().actions.into_iter();
        actions.find_map(|action| match action {
            Action::AdvanceSlots(slots) => Some(slots),
            _ => None,
        })
    };
    assert_eq!(moved(&scene), None);
    scene
        .state
        .settings
        .set("use_slots", "false")
        .expect("valid");
    let away = slot_name(TimelineId(1), &name(3));
    assert_eq!(moved(&scene), Some(vec![(away, Lsn(1 << 30))]));
    assert_eq!(kept(&scene), None);
}

/// The slot is created again by the next decision.
#[test]
fn a_slot_that_is_only_advanced_is_dropped_for_its_xmin() {
    for (upstream, received, expected) in [
        (1, 1 << 30, Some(vec![1])),
        (2, 1 << 30, None),
        (1, 0, None),
    ] {
        let mut scene = scene(Duration::ZERO, &[1, 3]);
        let probe = scene.local.run.probe.as_mut().expect("it answers");
        probe.received = Lsn(1 << 30);
        probe.idle_xmin_slots = vec![slot_name(TimelineId(1), &name(3))];
        scene.receive(MemberReport {
            upstream: Some(name(upstream)),
            received: Some(Lsn(received)),
            ..report_of(3)
        });
        assert_eq!(kept(&scene), expected, "from n{upstream}, at {received}");
    }
}
