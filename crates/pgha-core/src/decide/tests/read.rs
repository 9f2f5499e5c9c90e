//! When a replica serves reads.

use std::time::Duration;

use super::fixtures::{at, expired, name, report_of};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::lineage::Position;
use crate::report::{MemberReport, Reading, Role};
use crate::{Epoch, Lsn, Mono, Reason, TimelineId};

fn finds(scene: &Scene) -> Reading {
    scene.tells().reading.expect("told")
}

/// After manual promotions, no member may be eligible, and the epoch stays without a primary.
#[test]
fn data_is_read_once_it_was_compared_and_only_on_the_line() {
    let judged = |position: Option<Position>, quorum| {
        let mut scene = Scene::new();
        scene.settled(at(1, 0x900, &[]));
        scene.local.settled = position;
        scene.revoke(expired());
        scene.raft.quorum = quorum;
        finds(&scene)
    };
    for quorum in [true, false] {
        assert_eq!(judged(None, quorum), Reading::Refused, "not compared");
        assert_eq!(judged(Some(at(1, 0x900, &[])), quorum), Reading::Current);
        assert_eq!(judged(Some(at(2, 0x900, &[])), quorum), Reading::Refused);
    }
}

#[test]
fn what_the_new_primary_does_not_have_is_not_read() {
    let mut scene = Scene::new();
    scene.promote_n3(true);
    scene.settled(at(1, 0x1200, &[]));
    assert_eq!(finds(&scene), Reading::Refused);
    scene.settled(at(1, 0x900, &[]));
    assert_eq!(finds(&scene), Reading::Behind);
    scene.raft.quorum = false;
    assert_eq!(
        finds(&scene),
        Reading::Current,
        "there is nothing newer to find"
    );
}

/// The former primary returns, and receives the others' reports before their Raft log.
#[test]
fn a_former_primary_that_knows_of_a_later_epoch_is_not_read() {
    let reading = |me, adopted| {
        let mut scene = Scene::new();
        scene.me.name = name(me);
        scene.raft.quorum = false;
        scene.settled(at(1, 0x900, &[]));
        scene.hears(MemberReport {
            adopted: Epoch(adopted),
            ..report_of(3)
        });
        finds(&scene)
    };
    assert_eq!(reading(2, 1), Reading::Current, "no later epoch is known");
    assert_eq!(reading(2, 2), Reading::Refused);
    assert_eq!(reading(1, 2), Reading::Current, "as in each failover");
}

/// n1 follows n2, whose epoch ends. Reads continue while the data is inspected.
#[test]
fn a_change_of_primary_interrupts_no_reader() {
    let mut scene = Scene::new();
    scene.settled(at(1, 0x900, &[]));
    let upstream = Upstream {
        node: name(2),
        epoch: Epoch(1),
        slot: String::new(),
        address: String::new(),
    };
    scene.local.follows(upstream, NOW);
    scene.local.detached_since = None;
    assert_eq!(finds(&scene), Reading::Current);
    scene.revoke(expired());
    assert_eq!(finds(&scene), Reading::Current);

    let sent = |scene: &mut Scene, timeline| {
        scene.local.probe.as_mut().expect("answered").timeline = TimelineId(timeline);
    };
    sent(&mut scene, 2);
    assert_eq!(
        finds(&scene),
        Reading::Refused,
        "n2 was promoted by hand and sent its own rows"
    );
    sent(&mut scene, 1);

    scene.local.upstream = None;
    scene.local.settled = Some(at(1, 0x900, &[]));
    assert_eq!(finds(&scene), Reading::Current);
    scene.local.unreplayed = Some(Unreplayed {
        at: NOW,
        history_ahead: true,
    });
    assert_eq!(
        finds(&scene),
        Reading::Refused,
        "such rows may be next to be replayed"
    );
}

#[test]
fn a_promotion_by_hand_ends_reads_before_it_shows() {
    let mut scene = Scene::new();
    scene.raft.quorum = false;
    scene.settled(at(1, 0x900, &[]));
    assert_eq!(finds(&scene), Reading::Current);
    scene.local.leaves_recovery(NOW);
    assert_eq!(finds(&scene), Reading::Refused);
    let answer = |scene: &mut Scene, at: Mono, in_recovery| {
        let probe = scene.local.probe.clone().expect("answered");
        scene.local.answers(Probe {
            at,
            in_recovery,
            ..probe
        });
    };
    let soon = NOW + Duration::from_millis(50);
    answer(&mut scene, soon, true);
    assert_eq!(finds(&scene), Reading::Refused, "it is not done yet");
    let mut promoted = scene.local.clone();
    answer(&mut scene, NOW + Duration::from_secs(10), true);
    assert_eq!(
        finds(&scene),
        Reading::Current,
        "the file was removed, no more"
    );
    std::mem::swap(&mut scene.local, &mut promoted);
    answer(&mut scene, soon, false);
    assert_eq!(finds(&scene), Reading::Refused);
}

#[test]
fn readers_go_on_for_a_while_where_the_data_gets_older() {
    let mut readers = Readers::default();
    let after = |s| NOW + Duration::from_secs(s);
    assert!(!readers.are_admitted(Reading::Behind, NOW), "no new ones");
    assert!(readers.are_admitted(Reading::Current, NOW));
    assert!(readers.are_admitted(Reading::Behind, after(19)));
    assert!(!readers.are_admitted(Reading::Behind, after(20)));
    assert!(!readers.are_admitted(Reading::Behind, after(21)));
    assert!(readers.are_admitted(Reading::Current, after(22)));
    assert!(!readers.are_admitted(Reading::Refused, after(22)));
    assert!(!readers.are_admitted(Reading::Behind, after(22)));
}

#[test]
fn load_balancers_are_led_to_replicas_that_get_what_is_written() {
    let mut readers = Readers::default();
    let after = |s| NOW + Duration::from_secs(s);
    let mut until = |reading, arrives, s| readers.are_welcome_until(reading, arrives, after(s));
    let (current, behind) = (Reading::Current, Reading::Behind);
    let up_to = |end| Arrives::UpTo(Lsn(end));
    assert_eq!(until(current, up_to(5), 0), None, "nothing came yet");
    assert_eq!(until(current, up_to(5), 0), None);
    assert_eq!(until(current, up_to(6), 0), Some(after(20)), "it streams");
    assert_eq!(until(current, Arrives::All, 1), Some(after(21)));
    assert_eq!(until(current, up_to(6), 2), Some(after(21)), "it stands");
    assert_eq!(until(current, up_to(7), 3), Some(after(23)), "it goes on");
    assert_eq!(until(current, Arrives::NothingWritten, 4), Some(after(24)));
    // While the replica is partitioned, its data stays valid but grows stale.
    assert_eq!(until(current, Arrives::Nothing, 19), Some(after(24)));
    // It was away, and does not know yet who became primary.
    assert_eq!(
        until(current, Arrives::NothingWritten, 499),
        Some(after(24))
    );
    assert_eq!(until(behind, up_to(9), 500), Some(after(24)), "back");
    assert_eq!(until(Reading::Refused, Arrives::All, 501), None);
    assert_eq!(until(behind, Arrives::Nothing, 502), None);
}

#[test]
fn what_arrives_is_known_by_the_stream_or_a_quorum() {
    let mut scene = Scene::new();
    scene.settled(at(1, 0x900, &[]));
    assert_eq!(scene.arrives(), Arrives::Nothing, "n2 serves");
    let upstream = Upstream {
        node: name(2),
        epoch: Epoch(1),
        slot: String::new(),
        address: String::new(),
    };
    scene.local.follows(upstream, NOW);
    assert_eq!(scene.arrives(), Arrives::Nothing, "no receiver yet");
    scene.local.detached_since = None;
    let received = scene.local.probe.as_ref().map(|probe| probe.received);
    let some = Arrives::UpTo(received.expect("a probe"));
    assert_eq!(scene.arrives(), some);
    let report = |received| MemberReport {
        received,
        ..report_of(2)
    };
    scene.hears(report(received));
    assert_eq!(scene.arrives(), Arrives::All);
    scene.hears(report(received.map(|end| Lsn(end.0 + 1))));
    assert_eq!(scene.arrives(), some);
    scene.revoke(expired());
    assert_eq!(scene.arrives(), Arrives::NothingWritten);
    scene.raft.quorum = false;
    assert_eq!(scene.arrives(), Arrives::Nothing, "there may be a primary");
}

#[test]
fn a_replica_that_hangs_is_none() {
    let mut scene = Scene::new();
    scene.raft.quorum = false;
    scene.settled(at(1, 0x900, &[]));
    assert_eq!(finds(&scene), Reading::Current);
    scene.local.hangs(true);
    assert_eq!(finds(&scene), Reading::Refused);
    let why = scene.decide().why;
    assert_eq!((why.role, why.reason), (Role::None, Some(Reason::Hung)));
}
