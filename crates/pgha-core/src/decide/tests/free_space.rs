//! Members whose disks are full.

use std::time::Duration;

use super::fixtures::{at, expired, name, report_of};
use super::primary::{serving_with, slot};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::free_space::Room;
use crate::report::{MemberReport, MemberState};
use crate::{Epoch, Lsn, StartKind};

/// The primary n2 has crashed at 0x1000. n2 and n3 have answered with this free space, and n3 with
/// WAL up to `end`.
fn crashed(former: Room, replica: Room, end: u64) -> Scene {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.revoke(expired());
    scene.was_told(1, 0x1000);
    scene.stands(2, at(1, 0x1000, &[]), true);
    scene.stands(3, at(1, end, &[]), false);
    for (id, room) in [(2, former), (3, replica)] {
        scene.peers.get_mut(&name(id)).expect("heard").report.room = room;
    }
    scene
}

#[test]
fn the_member_with_room_leads_where_that_loses_nothing() {
    let restart = Some((name(2), StartKind::Restart));
    let promotion = Some((name(3), StartKind::Promotion));
    assert_eq!(crashed(Room::Enough, Room::Full, 0x1000).elects(), restart);
    assert_eq!(crashed(Room::Full, Room::Enough, 0xFF8).elects(), restart);
    assert_eq!(crashed(Room::Full, Room::Full, 0x1000).elects(), promotion);
    let mut scene = crashed(Room::Full, Room::Enough, 0x1000);
    let settings = &mut scene.state.settings;
    settings.set("on_primary_crash", "restart").expect("valid");
    assert_eq!(scene.elects(), promotion);
}

#[test]
fn no_epoch_is_spent_on_a_member_without_its_reserve() {
    let scene = crashed(Room::Exhausted, Room::Exhausted, 0x1000);
    assert_eq!(scene.elects(), None);
    let (_, why) = scene.decide().why.cluster.expect("a reason");
    assert!(why.contains("n2: its disk is full"), "{why}");
    let promotion = Some((name(3), StartKind::Promotion));
    let scene = crashed(Room::Exhausted, Room::Full, 0xFF8);
    assert_eq!(scene.elects(), promotion);
}

#[test]
fn a_full_member_waits_for_the_answer_of_one_with_room() {
    let mut scene = crashed(Room::Full, Room::Full, 0x1000);
    // This member lives, and has not read its data yet.
    scene.local.data = Data::Unknown;
    assert!(scene.elects().is_some());
    scene.since.phase = NOW - Duration::from_secs(1);
    assert_eq!(scene.elects(), None);
    scene.local.room = Room::Full;
    assert!(scene.elects().is_some());
}

fn streaming(id: u64, room: Room) -> MemberReport {
    MemberReport {
        state: MemberState::Streaming,
        timeline: Some(TimelineId(1)),
        received: Some(Lsn::ZERO),
        room,
        ..report_of(id)
    }
}

#[test]
fn a_primary_makes_way_only_without_its_reserve_and_for_a_member_with_room() {
    for (own, seconds, other, stops) in [
        (Room::Exhausted, 10, Room::Enough, true),
        (Room::Exhausted, 9, Room::Enough, false),
        (Room::Exhausted, 60, Room::Full, false),
        (Room::Full, 60, Room::Enough, false),
    ] {
        let mut scene = serving_with(Vec::new());
        let since = NOW - Duration::from_secs(seconds);
        scene.local.finds_room(own, None, since);
        scene.hears(streaming(3, other));
        let actions = scene.decide().actions;
        let drains = actions.contains(&Action::DrainGate(Epoch(1)));
        assert_eq!(drains, stops, "{own:?} for {seconds} s beside {other:?}");
    }
}

#[test]
fn only_a_member_that_is_away_loses_its_slot_for_room() {
    let mut scene = serving_with([1, 3].map(|id| slot(&name(id), false)).into());
    scene.hears(streaming(1, Room::Enough));
    let probe = scene.local.probe.as_mut().expect("it answers");
    probe.received = Lsn(1 << 30);
    for slot in &mut probe.slots {
        slot.restart_lsn = Some(Lsn::ZERO);
    }
    scene.since.phase = NOW - Duration::from_secs(60);
    scene.local.absent_wal_max = Some(1 << 30);
    assert_eq!(scene.decide().actions, []);
    scene.local.absent_wal_max = Some(1 << 29);
    let kept = vec![slot_name(TimelineId(1), &name(1))];
    assert_eq!(scene.decide().actions, [Action::KeepSlots(kept)]);
}
