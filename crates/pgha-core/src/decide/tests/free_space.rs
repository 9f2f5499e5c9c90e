//! Members whose disks are full.

use std::time::Duration;

use super::fixtures::{at, expired, name, report_of};
use super::primary::{serving_with, slot};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::free_space::FreeSpace;
use crate::report::{MemberReport, MemberState, Role};
use crate::{Epoch, Lsn, StartKind, TimelineId};

/// The primary n2 has crashed at 0x1000. n2 and n3 have answered with this free space, and n3 with
/// WAL up to `end`.
fn crashed(former: FreeSpace, replica: FreeSpace, end: u64) -> Scene {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.revoke(expired());
    scene.set_reported_flush(1, 0x1000);
    scene.receive_position(2, at(1, 0x1000, &[]), true);
    scene.receive_position(3, at(1, end, &[]), false);
    for (id, free_space) in [(2, former), (3, replica)] {
        scene
            .peers
            .get_mut(&name(id))
            .expect("heard")
            .report
            .free_space = free_space;
    }
    scene
}

#[test]
fn the_member_with_free_space_is_elected_if_nothing_is_lost() {
    let restart = Some((name(2), StartKind::Restart));
    let promotion = Some((name(3), StartKind::Promotion));
    assert_eq!(
        crashed(FreeSpace::Enough, FreeSpace::Full, 0x1000).elected(),
        restart
    );
    assert_eq!(
        crashed(FreeSpace::Full, FreeSpace::Enough, 0xFF8).elected(),
        restart
    );
    assert_eq!(
        crashed(FreeSpace::Full, FreeSpace::Full, 0x1000).elected(),
        promotion
    );
    let mut scene = crashed(FreeSpace::Full, FreeSpace::Enough, 0x1000);
    let settings = &mut scene.state.settings;
    settings.set("on_primary_crash", "restart").expect("valid");
    assert_eq!(scene.elected(), promotion);
}

#[test]
fn no_epoch_is_spent_on_a_member_without_its_reserve() {
    let scene = crashed(FreeSpace::Exhausted, FreeSpace::Exhausted, 0x1000);
    assert_eq!(scene.elected(), None);
    let (_, why) = scene.decide().why.cluster.expect("a reason");
    assert!(why.contains("n2: its disk is full"), "{why}");
    let promotion = Some((name(3), StartKind::Promotion));
    let scene = crashed(FreeSpace::Exhausted, FreeSpace::Full, 0xFF8);
    assert_eq!(scene.elected(), promotion);
}

#[test]
fn the_election_waits_for_a_member_with_free_space() {
    let mut scene = crashed(FreeSpace::Full, FreeSpace::Full, 0x1000);
    // This member lives, and has not read its data yet.
    scene.local.data = Data::Unknown;
    assert!(scene.elected().is_some());
    scene.since.phase = NOW - Duration::from_secs(1);
    assert_eq!(scene.elected(), None);
    scene.local.host.free_space = FreeSpace::Full;
    assert!(scene.elected().is_some());
}

fn streaming(id: u64, free_space: FreeSpace) -> MemberReport {
    MemberReport {
        role: Role::Replica,
        state: MemberState::Streaming,
        timeline: Some(TimelineId(1)),
        received: Some(Lsn::ZERO),
        free_space,
        ..report_of(id)
    }
}

#[test]
fn a_primary_steps_down_only_if_exhausted_and_a_replica_has_free_space() {
    for (own, seconds, other, stops) in [
        (FreeSpace::Exhausted, 10, FreeSpace::Enough, true),
        (FreeSpace::Exhausted, 9, FreeSpace::Enough, false),
        (FreeSpace::Exhausted, 60, FreeSpace::Full, false),
        (FreeSpace::Full, 60, FreeSpace::Enough, false),
    ] {
        let mut scene = serving_with(Vec::new());
        let since = NOW - Duration::from_secs(seconds);
        scene.local.set_free_space(own, None, since);
        scene.receive(streaming(3, other));
        let actions = scene.decide().actions;
        let drains = actions.contains(&Action::DrainGate(Epoch(1)));
        assert_eq!(drains, stops, "{own:?} for {seconds} s beside {other:?}");
    }
}

#[test]
fn only_an_absent_member_loses_its_slot_to_free_space() {
    let mut scene = serving_with([1, 3].map(|id| slot(&name(id), false)).into());
    scene.receive(streaming(1, FreeSpace::Enough));
    let probe = scene.local.run.probe.as_mut().expect("it answers");
    probe.received = Lsn(1 << 30);
    for slot in &mut probe.slots {
        slot.restart_lsn = Some(Lsn::ZERO);
    }
    scene.since.phase = NOW - Duration::from_secs(60);
    scene.local.host.absent_wal_max = Some(1 << 30);
    assert_eq!(scene.decide().actions, []);
    scene.local.host.absent_wal_max = Some(1 << 29);
    let kept = vec![slot_name(TimelineId(1), &name(1))];
    assert_eq!(scene.decide().actions, [Action::KeepSlots(kept)]);
}
