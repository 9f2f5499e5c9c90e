//! Offers to take over, and elections among members with bad links or a replay backlog (P22).

use std::time::Duration;

use super::fixtures::{at, expired, name, report_of};
use super::scene::{NOW, Scene};
use super::synchronous::synchronous;
use crate::decide::{Data, Tree};
use crate::journal::{Cause, ReleaseCause};
use crate::report::{Links, MemberReport, OfferKind, Port, ReadStatus};
use crate::settings::SyncMode;
use crate::{Lsn, Reason, StartKind};

fn cluster(mode: SyncMode) -> Scene {
    let mut scene = synchronous(mode);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene
}

fn n3(scene: &mut Scene) -> &mut MemberReport {
    &mut scene.peers.get_mut(&name(3)).expect("heard").report
}

fn links_of_n3(scene: &mut Scene) -> &mut Links {
    &mut n3(scene).links
}

/// The offer of n1 after a change, while n2 is the primary.
fn offer(mode: SyncMode, change: impl FnOnce(&mut Scene)) -> Option<OfferKind> {
    let mut scene = cluster(mode);
    scene.local.last_run.lineage_checked = true;
    scene.receive(MemberReport {
        reading: Some(ReadStatus::Current),
        ..report_of(3)
    });
    change(&mut scene);
    Some(scene.own_report().links.offer?.kind)
}

#[test]
fn the_primary_is_the_bad_end_only_if_two_members_fail_to_reach_it_but_not_each_other() {
    let port = |id| (name(id), Port::Postgres);
    for (own, others, expected) in [
        (&[][..], &[][..], OfferKind::Ready),
        (&[2], &[], OfferKind::Ready),
        (&[2], &[2], OfferKind::Urgent),
        (&[2], &[1, 2], OfferKind::Ready),
    ] {
        let offered = offer(SyncMode::Sync, |scene| {
            let failed = own.iter().map(|id| (port(*id), NOW));
            scene.local.host.failed_connections.extend(failed);
            links_of_n3(scene).failing = others.iter().copied().map(port).collect();
        });
        assert_eq!(offered, Some(expected), "{own:?}, {others:?}");
    }
}

#[test]
fn an_impaired_standby_is_enough_to_replace_a_primary_that_is_the_bad_end() {
    for (is_bad_end, expected) in [(false, None), (true, Some(OfferKind::Urgent))] {
        let offered = offer(SyncMode::Strict, |scene| {
            n3(scene).health.disk = crate::health::DiskState::Unsteady;
            if is_bad_end {
                let port = (name(2), Port::Postgres);
                scene
                    .local
                    .host
                    .failed_connections
                    .insert(port.clone(), NOW);
                links_of_n3(scene).failing = [port].into();
            }
        });
        assert_eq!(offered, expected);
    }
}

#[test]
fn a_replica_makes_no_offer_that_it_could_not_keep() {
    let changes: [fn(&mut Scene); 5] = [
        |scene| scene.peers.clear(),
        |scene| links_of_n3(scene).silent = [name(1)].into(),
        |scene| links_of_n3(scene).failing = [(name(1), Port::Postgres)].into(),
        |scene| n3(scene).health.store_stalls = true,
        |scene| {
            scene
                .state
                .members
                .get_mut(&name(1))
                .expect("a member")
                .priority = 0;
        },
    ];
    assert_eq!(offer(SyncMode::Strict, |_| {}), Some(OfferKind::Ready));
    for (number, change) in changes.into_iter().enumerate() {
        assert_eq!(offer(SyncMode::Strict, change), None, "change {number}");
    }
    let without_n3 = offer(SyncMode::Sync, |scene| n3(scene).reading = None);
    assert_eq!(
        without_n3,
        Some(OfferKind::AfterShutdown),
        "n3 may have more"
    );
}

/// An election in which n1 and n3 have the same WAL, and n3 has the higher priority.
fn election() -> Scene {
    let mut scene = cluster(SyncMode::Sync);
    scene.revoke(expired());
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    scene.receive(report_of(2));
    scene
        .state
        .members
        .get_mut(&name(3))
        .expect("a member")
        .priority = 200;
    assert_eq!(scene.elected().expect("one is").0, name(3));
    scene
}

#[test]
fn a_member_that_reaches_no_quorum_is_elected_only_if_no_other_can_be() {
    let mut scene = election();
    links_of_n3(&mut scene).silent = [name(1), name(2)].into();
    assert_eq!(scene.elected().expect("one is").0, name(1));
    scene
        .state
        .members
        .get_mut(&name(1))
        .expect("a member")
        .priority = 0;
    assert_eq!(scene.elected().expect("one is").0, name(3));
}

#[test]
fn an_impaired_member_is_preferred_to_one_with_bad_links() {
    let mut scene = election();
    scene.local.host.free_space = crate::free_space::FreeSpace::Full;
    assert_eq!(scene.elected().expect("one is").0, name(3));
    links_of_n3(&mut scene).silent = [name(1), name(2)].into();
    assert_eq!(scene.elected().expect("one is").0, name(1));
}

#[test]
fn a_member_with_bad_links_is_not_elected_while_the_raft_leadership_may_move() {
    let mut scene = election();
    links_of_n3(&mut scene).silent = [name(1), name(2)].into();
    let own = scene.state.members.get_mut(&name(1)).expect("a member");
    own.priority = 0;
    scene.local.leader.outranked_since = Some(NOW);
    scene.since.phase = NOW - Duration::from_secs(1);
    assert_eq!(scene.elected(), None);
    scene.since.phase = NOW - Duration::from_secs(4);
    assert_eq!(scene.elected().expect("one is").0, name(3));
}

#[test]
fn a_primary_that_lost_its_lease_is_not_reinstated_while_two_members_fail_to_reach_it() {
    let mut scene = election();
    scene.receive_position(2, at(1, 0x2000, &[]), true);
    let former = scene.peers.get_mut(&name(2)).expect("heard");
    former.since = NOW;
    former.report.reason = Some(Reason::Suspended);
    former.report.links = Links::default();
    former.report.wal_position.as_mut().expect("set").running = true;
    let failures = &mut scene.local.host.failed_connections;
    failures.insert((name(2), Port::Postgres), NOW);
    assert_eq!(scene.elected(), Some((name(2), StartKind::Reinstatement)));
    links_of_n3(&mut scene).failing = [(name(2), Port::Raft)].into();
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));

    // The whole network was down.
    let failures = &mut scene.local.host.failed_connections;
    failures.insert((name(3), Port::Raft), NOW);
    let failing = &mut links_of_n3(&mut scene).failing;
    failing.insert((name(1), Port::Raft));
    assert_eq!(scene.elected(), Some((name(2), StartKind::Reinstatement)));
}

/// The member that stepped down reports first: it has no WAL receiver to stop.
#[test]
fn slow_replicas_are_waited_for_after_a_step_down() {
    for has_ineligible_answer in [false, true] {
        let mut scene = cluster(SyncMode::Sync);
        let why = ReleaseCause::BlockedCommits;
        scene.revoke(Cause::Released { why });
        scene.set_reported_flush(1, 0x1000);
        scene.receive_position(2, at(1, 0x1000, &[]), true);
        scene.peers.get_mut(&name(2)).expect("heard").report.links = Links::default();
        scene.receive(report_of(3));
        let own = scene.state.members.get_mut(&name(1)).expect("a member");
        own.priority = 0;
        if !has_ineligible_answer {
            scene.local.data = Data::Missing;
            scene.local.tree = Tree::Empty;
        }
        scene.since.phase = NOW - Duration::from_secs(4);
        assert_eq!(scene.elected(), Some((name(2), StartKind::Restart)));
        scene.since.phase = NOW - Duration::from_secs(1);
        assert_eq!(scene.elected(), None, "{has_ineligible_answer}");
        scene.receive_position(3, at(1, 0x1000, &[]), false);
        assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
    }
}

#[test]
fn an_election_does_not_wait_for_a_target_that_no_member_reaches() {
    let mut scene = cluster(SyncMode::Sync);
    scene.revoke(Cause::OperatorFailover {
        target: name(2),
        allow_data_loss: false,
    });
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    scene.since.phase = NOW - Duration::from_secs(1);
    let port = (name(2), Port::Raft);
    scene
        .local
        .host
        .failed_connections
        .insert(port.clone(), NOW);
    assert_eq!(scene.elected(), None);
    links_of_n3(&mut scene).failing = [port].into();
    assert!(scene.elected().is_some());
}

#[test]
fn a_member_with_a_large_replay_backlog_loses_a_tie() {
    for (mib, expected) in [(31, 3), (32, 1)] {
        let mut scene = election();
        let report = n3(&mut scene);
        (report.replayed, report.received) = (Some(Lsn::ZERO), Some(Lsn(mib << 20)));
        assert_eq!(scene.elected().expect("one is").0, name(expected));
    }
}

#[test]
fn bad_links_count_before_the_first_standby_has_confirmed() {
    let mut scene = election();
    let synchronous = scene.state.synchronous.as_mut().expect("it is on");
    synchronous.is_guaranteed = false;
    scene.set_reported_flush(1, 0x1000);
    n3(&mut scene).grant = scene.own_report().grant;
    n3(&mut scene).role = crate::report::Role::Replica;
    assert_eq!(scene.elected().expect("one is").0, name(3));
    let port = (name(3), Port::Postgres);
    let n2 = scene.peers.get_mut(&name(2)).expect("heard");
    n2.report.links.failing = [port.clone()].into();
    scene.local.host.failed_connections.insert(port, NOW);
    assert_eq!(scene.elected().expect("one is").0, name(1));
}

#[test]
fn a_member_without_a_raft_leader_tests_its_links() {
    let mut scene = cluster(SyncMode::Sync);
    scene.receive(super::fixtures::serving_primary());
    assert_eq!(scene.decide().tests_links, []);
    (scene.raft.leads, scene.raft.quorum) = (false, false);
    assert_eq!(scene.decide().tests_links, [name(2), name(3)]);
}
