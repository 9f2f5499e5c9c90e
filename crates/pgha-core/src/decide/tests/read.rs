//! When a replica serves reads.

use std::time::Duration;

use super::fixtures::{at, expired, name, report_of};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::lineage::Position;
use crate::report::{MemberReport, ReadStatus, Role};
use crate::{Epoch, Lsn, Mono, Reason, TimelineId};

fn status_of(scene: &Scene) -> ReadStatus {
    scene.own_report().reading.expect("told")
}

/// After manual promotions, no member may be eligible, and the epoch stays without a primary.
#[test]
fn data_is_read_only_after_a_successful_lineage_check() {
    let status = |position: Option<Position>, quorum| {
        let mut scene = Scene::new();
        scene.run_detached_standby(at(1, 0x900, &[]));
        scene.local.wal.settled = position;
        scene.revoke(expired());
        scene.raft.quorum = quorum;
        status_of(&scene)
    };
    for quorum in [true, false] {
        assert_eq!(status(None, quorum), ReadStatus::Refused, "not compared");
        assert_eq!(status(Some(at(1, 0x900, &[])), quorum), ReadStatus::Current);
        assert_eq!(status(Some(at(2, 0x900, &[])), quorum), ReadStatus::Refused);
    }
}

#[test]
fn what_the_new_primary_does_not_have_is_not_read() {
    let mut scene = Scene::new();
    scene.promote_n3(true);
    scene.run_detached_standby(at(1, 0x1200, &[]));
    assert_eq!(status_of(&scene), ReadStatus::Refused);
    scene.run_detached_standby(at(1, 0x900, &[]));
    assert_eq!(status_of(&scene), ReadStatus::Behind);
    scene.raft.quorum = false;
    assert_eq!(
        status_of(&scene),
        ReadStatus::Current,
        "there is nothing newer to find"
    );
}

/// A standby that fetched WAL from an interrupted promotion has its fork id without the row.
#[test]
fn a_timeline_that_never_opened_is_not_read() {
    for (has_opened, status) in [(true, ReadStatus::Current), (false, ReadStatus::Refused)] {
        let mut scene = Scene::new();
        scene.promote_n3(has_opened);
        scene.revoke(expired());
        scene.run_detached_standby(at(2, 0x1200, &[2]));
        assert_eq!(status_of(&scene), status);
    }
}

/// The former primary returns, and receives the others' reports before their Raft log.
#[test]
fn a_former_primary_that_knows_of_a_later_epoch_is_not_read() {
    let reading = |me, adopted| {
        let mut scene = Scene::new();
        scene.me.name = name(me);
        scene.raft.quorum = false;
        scene.run_detached_standby(at(1, 0x900, &[]));
        scene.receive(MemberReport {
            adopted: Epoch(adopted),
            ..report_of(3)
        });
        status_of(&scene)
    };
    assert_eq!(
        reading(2, 1),
        ReadStatus::Current,
        "no later epoch is known"
    );
    assert_eq!(reading(2, 2), ReadStatus::Refused);
    assert_eq!(reading(1, 2), ReadStatus::Current, "as in each failover");
}

/// n1 follows n2, whose epoch ends. Reads continue while the data is inspected.
#[test]
fn a_change_of_primary_interrupts_no_reader() {
    let mut scene = Scene::new();
    scene.run_detached_standby(at(1, 0x900, &[]));
    let upstream = Upstream {
        node: name(2),
        epoch: Epoch(1),
        slot: String::new(),
        address: String::new(),
    };
    scene.local.set_upstream(upstream, NOW);
    scene.local.run.detached_since = None;
    assert_eq!(status_of(&scene), ReadStatus::Current);
    scene.revoke(expired());
    assert_eq!(status_of(&scene), ReadStatus::Current);

    let sent = |scene: &mut Scene, timeline| {
        scene.local.run.probe.as_mut().expect("answered").timeline = TimelineId(timeline);
    };
    sent(&mut scene, 2);
    assert_eq!(
        status_of(&scene),
        ReadStatus::Refused,
        "n2 was promoted by hand and sent its own rows"
    );
    sent(&mut scene, 1);

    scene.local.run.upstream = None;
    scene.local.wal.settled = Some(at(1, 0x900, &[]));
    assert_eq!(status_of(&scene), ReadStatus::Current);
    scene.local.wal.unreplayed = Some(Unreplayed {
        at: NOW,
        history_ahead: true,
    });
    assert_eq!(
        status_of(&scene),
        ReadStatus::Refused,
        "such rows may be next to be replayed"
    );
}

#[test]
fn a_manual_promotion_stops_reads_before_a_probe_shows_it() {
    let mut scene = Scene::new();
    scene.raft.quorum = false;
    scene.run_detached_standby(at(1, 0x900, &[]));
    assert_eq!(status_of(&scene), ReadStatus::Current);
    scene.local.record_recovery_exit(NOW);
    assert_eq!(status_of(&scene), ReadStatus::Refused);
    let answer = |scene: &mut Scene, at: Mono, in_recovery| {
        let probe = scene.local.run.probe.clone().expect("answered");
        scene.local.record_probe(Probe {
            at,
            in_recovery,
            ..probe
        });
    };
    let soon = NOW + Duration::from_millis(50);
    answer(&mut scene, soon, true);
    assert_eq!(status_of(&scene), ReadStatus::Refused, "it is not done yet");
    let mut promoted = scene.local.clone();
    answer(&mut scene, NOW + Duration::from_secs(10), true);
    assert_eq!(
        status_of(&scene),
        ReadStatus::Current,
        "the file was removed, no more"
    );
    std::mem::swap(&mut scene.local, &mut promoted);
    answer(&mut scene, soon, false);
    assert_eq!(status_of(&scene), ReadStatus::Refused);
}

#[test]
fn readers_get_a_grace_period_on_a_stale_replica() {
    let mut readers = Readers::default();
    let after = |s| NOW + Duration::from_secs(s);
    assert!(
        !readers.are_admitted(ReadStatus::Behind, NOW),
        "no new ones"
    );
    assert!(readers.are_admitted(ReadStatus::Current, NOW));
    assert!(readers.are_admitted(ReadStatus::Behind, after(19)));
    assert!(!readers.are_admitted(ReadStatus::Behind, after(20)));
    assert!(!readers.are_admitted(ReadStatus::Behind, after(21)));
    assert!(readers.are_admitted(ReadStatus::Current, after(22)));
    assert!(!readers.are_admitted(ReadStatus::Refused, after(22)));
    assert!(!readers.are_admitted(ReadStatus::Behind, after(22)));
}

#[test]
fn load_balancers_route_to_replicas_that_make_progress() {
    let mut readers = Readers::default();
    let after = |s| NOW + Duration::from_secs(s);
    let mut until = |reading, progress, s| readers.routable_until(reading, progress, after(s));
    let (current, behind) = (ReadStatus::Current, ReadStatus::Behind);
    let up_to = |end| ReplayProgress::UpTo(Lsn(end));
    assert_eq!(until(current, up_to(5), 0), None, "nothing came yet");
    assert_eq!(until(current, up_to(5), 0), None);
    assert_eq!(until(current, up_to(6), 0), Some(after(20)), "it streams");
    assert_eq!(until(current, ReplayProgress::All, 1), Some(after(21)));
    assert_eq!(until(current, up_to(6), 2), Some(after(21)), "it stands");
    assert_eq!(until(current, up_to(7), 3), Some(after(23)), "it goes on");
    assert_eq!(
        until(current, ReplayProgress::NothingWritten, 4),
        Some(after(24))
    );
    // While the replica is partitioned, its data stays valid but grows stale.
    assert_eq!(until(current, ReplayProgress::Nothing, 19), Some(after(24)));
    // It was away, and does not know yet who became primary.
    assert_eq!(
        until(current, ReplayProgress::NothingWritten, 499),
        Some(after(24))
    );
    assert_eq!(until(behind, up_to(9), 500), Some(after(24)), "back");
    assert_eq!(until(ReadStatus::Refused, ReplayProgress::All, 501), None);
    assert_eq!(until(behind, ReplayProgress::Nothing, 502), None);
}

#[test]
fn replay_progress_is_known_from_the_stream_or_a_quorum() {
    let mut scene = Scene::new();
    scene.run_detached_standby(at(1, 0x900, &[]));
    assert_eq!(
        scene.replay_progress(),
        ReplayProgress::Nothing,
        "n2 serves"
    );
    let upstream = Upstream {
        node: name(2),
        epoch: Epoch(1),
        slot: String::new(),
        address: String::new(),
    };
    scene.local.set_upstream(upstream, NOW);
    assert_eq!(
        scene.replay_progress(),
        ReplayProgress::Nothing,
        "no receiver yet"
    );
    scene.local.run.detached_since = None;
    let received = scene.local.run.probe.as_ref().map(|probe| probe.received);
    let some = ReplayProgress::UpTo(received.expect("a probe"));
    assert_eq!(scene.replay_progress(), some);
    let report = |received| MemberReport {
        received,
        ..report_of(2)
    };
    scene.receive(report(received));
    assert_eq!(scene.replay_progress(), ReplayProgress::All);
    scene.receive(report(received.map(|end| Lsn(end.0 + 1))));
    assert_eq!(scene.replay_progress(), some);
    scene.revoke(expired());
    assert_eq!(scene.replay_progress(), ReplayProgress::NothingWritten);
    scene.raft.quorum = false;
    assert_eq!(
        scene.replay_progress(),
        ReplayProgress::Nothing,
        "there may be a primary"
    );
}

#[test]
fn a_hung_replica_serves_no_reads() {
    let mut scene = Scene::new();
    scene.raft.quorum = false;
    scene.run_detached_standby(at(1, 0x900, &[]));
    assert_eq!(status_of(&scene), ReadStatus::Current);
    scene.local.set_hung(true);
    assert_eq!(status_of(&scene), ReadStatus::Refused);
    let why = scene.decide().why;
    assert_eq!((why.role, why.reason), (Role::None, Some(Reason::Hung)));
}
