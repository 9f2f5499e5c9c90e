//! A replica that streams from another one.

use std::time::Duration;

use super::fixtures::{at, followed, name, report_of, serving_primary};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::report::{MemberReport, MemberState, SlotReport};
use crate::{Epoch, Lsn, MemberName, Reason, TimelineId};

fn slot(of: u64, restart: u64) -> SlotReport {
    SlotReport {
        name: slot_name(TimelineId(1), &name(of)),
        restart_lsn: Some(Lsn(restart)),
        lost: false,
    }
}

/// n1's data was read. It is to stream from n3, which streams from the primary n2.
fn scene() -> Scene {
    let mut scene = Scene::new();
    scene.raft.leads = false;
    scene
        .state
        .members
        .get_mut(&name(1))
        .expect("a member")
        .tags
        .replicate_from = Some(name(3));
    scene.receive(MemberReport {
        slots: vec![slot(1, 0x10), slot(3, 0x10)],
        ..serving_primary()
    });
    scene.receive(streaming(3));
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene
}

fn streaming(who: u64) -> MemberReport {
    MemberReport {
        state: MemberState::Streaming,
        slots: vec![slot(1, 0x10)],
        ..report_of(who)
    }
}

/// The member that n1 is pointed to.
fn upstream_of(scene: &Scene) -> Option<MemberName> {
    followed(&scene.decide()).map(|upstream| upstream.node)
}

/// Any running member may be on a forked timeline. Only one that follows the current epoch's
/// primary has been checked (P7).
#[test]
fn only_a_replica_that_follows_the_primary_is_followed() {
    assert_eq!(upstream_of(&scene()), Some(name(3)));
    let fenced = MemberReport {
        state: MemberState::Fenced,
        ..streaming(3)
    };
    let elsewhere = MemberReport {
        timeline: Some(TimelineId(2)),
        ..streaming(3)
    };
    let of_before = MemberReport {
        adopted: Epoch(0),
        ..streaming(3)
    };
    let without_slot = MemberReport {
        slots: Vec::new(),
        ..streaming(3)
    };
    let too_late = MemberReport {
        slots: vec![slot(1, 0x1001)],
        ..streaming(3)
    };
    for report in [fenced, elsewhere, of_before, without_slot, too_late] {
        let mut scene = scene();
        scene.receive(report.clone());
        assert_eq!(upstream_of(&scene), Some(name(2)), "{report:?}");
        scene
            .state
            .members
            .get_mut(&name(1))
            .expect("a member")
            .tags
            .no_fallback = true;
        assert_eq!(upstream_of(&scene), None, "{report:?}");
        assert_eq!(scene.decide().why.reason, Some(Reason::NotStreaming));
    }
}

/// The data is compared at each change of the upstream.
#[test]
fn it_leaves_a_replica_that_is_away_and_returns_later() {
    let mut scene = scene();
    let point = |scene: &mut Scene| {
        for action in scene.decide().actions {
            if let Action::Follow(upstream) = action {
                scene.local.set_upstream(upstream, NOW);
                scene.local.run.detached_since = None;
            }
        }
    };
    point(&mut scene);
    assert_eq!(scene.decide().why.state, MemberState::Streaming);
    // Its slot on n3 has advanced past its own last probe.
    scene.receive(MemberReport {
        slots: vec![slot(1, 0x1100)],
        ..streaming(3)
    });
    assert_eq!(scene.decide().why.state, MemberState::Streaming);
    let peer = scene.peers.get_mut(&name(3)).expect("heard");
    peer.at = NOW - Duration::from_secs(3);
    assert_eq!(
        scene.decide().actions,
        [Action::Begin(JobKind::DetachAndReadEnd)]
    );
    scene.local.begin_job(JobKind::DetachAndReadEnd, NOW);
    scene.local.job = None;
    scene.local.run.upstream = None;
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.receive(streaming(3));
    assert_eq!(upstream_of(&scene), Some(name(2)), "it was left just now");
    point(&mut scene);
    scene.local.stream.left_upstream = Some((name(3), NOW - Duration::from_secs(30)));
    assert_eq!(
        scene.decide().actions,
        [Action::Begin(JobKind::DetachAndReadEnd)]
    );
}

#[test]
fn a_replication_cycle_falls_back_to_the_primary() {
    let mut scene = scene();
    scene
        .state
        .members
        .get_mut(&name(3))
        .expect("a member")
        .tags
        .replicate_from = Some(name(1));
    assert_eq!(upstream_of(&scene), Some(name(2)));
}

/// A cascading member's slot on the primary is unused, and would retain WAL forever.
#[test]
fn slots_move_along_with_members_that_stream_from_others() {
    let slots = vec![slot(1, 0x10), slot(3, 0x10)];
    let mut scene = super::primary::serving_with(slots);
    let far = 32 << 20;
    for (member, upstream) in [(1, 3), (3, 2)] {
        scene.receive(MemberReport {
            upstream: Some(name(upstream)),
            received: Some(Lsn(far)),
            ..streaming(member)
        });
    }
    let moves = vec![(slot_name(TimelineId(1), &name(1)), Lsn(far))];
    assert_eq!(scene.decide().actions, [Action::AdvanceSlots(moves)]);
}
