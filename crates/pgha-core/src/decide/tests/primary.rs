//! Becoming primary, and serving as one.

use super::fixtures::{at, cluster, expired, held, name, primary};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::lease::Hold;
use crate::report::{MemberState, SlotReport};
use crate::{Epoch, MemberName, Mono, Nonce, StartKind, TimelineId};

/// n2 is primary and serves, with these slots.
pub(super) fn serving_with(slots: Vec<SlotReport>) -> Scene {
    let mut scene = Scene::new();
    scene.me.name = name(2);
    scene.me.nonce = Nonce(2);
    scene.raft.leads = false;
    scene.local.lease = held(1);
    scene.local.epochs.gate_open = Some(Epoch(1));
    scene.local.tree = Tree::Primary {
        epoch: Epoch(1),
        since: NOW,
    };
    scene.local.run.probe = Some(Probe {
        timeline: TimelineId(1),
        checkpointed: Some(TimelineId(1)),
        slots,
        ..Probe::default()
    });
    scene
}

pub(super) fn slot(member: &MemberName, lost: bool) -> SlotReport {
    SlotReport {
        name: slot_name(TimelineId(1), member),
        restart_lsn: None,
        lost,
    }
}

/// Member names and slot names may sort differently. PostgreSQL would log an error at every attempt
/// to recreate a slot.
#[test]
fn existing_slots_are_not_recreated() {
    let (short, long) = (MemberName::from("db1.x"), MemberName::from("db10.x"));
    let mut scene = serving_with(vec![slot(&short, false), slot(&long, false)]);
    for (old, new) in [(1, &short), (3, &long)] {
        let member = scene.state.members.remove(&name(old)).expect("a member");
        scene.state.members.insert(new.clone(), member);
    }
    assert_eq!(scene.decide().actions, []);
}

#[test]
fn a_lost_slot_is_dropped_before_it_is_recreated() {
    let scene = serving_with(vec![slot(&name(1), true), slot(&name(3), false)]);
    let good = vec![slot_name(TimelineId(1), &name(3))];
    assert_eq!(scene.decide().actions, [Action::KeepSlots(good)]);
}

/// The other members were stopped too. When the lease lapsed, PostgreSQL would be stopped
/// uncleanly.
#[test]
fn a_shutdown_without_a_quorum_stops_cleanly_before_the_lease_lapses() {
    let mut scene = serving_with(vec![slot(&name(1), false), slot(&name(3), false)]);
    let renewed = |scene: &mut Scene, ms| {
        let timing = scene.state.settings.lease();
        let sent = Mono::from_millis(NOW.as_nanos() / 1_000_000 - ms);
        scene.local.lease.hold = Hold::Held(timing.deadlines(sent));
    };
    renewed(&mut scene, 600);
    assert_eq!(scene.decide().actions, [], "nobody asked for it");
    scene.local.planned.shutting_down = true;
    renewed(&mut scene, 449);
    assert_eq!(scene.decide().actions, [], "somebody may take over yet");
    renewed(&mut scene, 450);
    let stops = [Action::DrainGate(Epoch(1)), Action::Stop(StopMode::Fast)];
    assert_eq!(scene.decide().actions, stops);
    // A stop request cannot be withdrawn.
    scene.local.run.stopping = Some((StopMode::Fast, NOW));
    renewed(&mut scene, 0);
    assert_eq!(scene.decide().actions, stops);
}

#[test]
fn a_member_promoted_manually_before_its_lease_resigns() {
    let mut scene = Scene::new();
    scene.revoke(expired());
    scene.apply(primary(2, 1, StartKind::Promotion, 2, 1, 0x1000));
    scene.local.lease = held(2);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.raft.leads = false;
    assert_eq!(scene.decide().actions, [Action::Assume(Epoch(2))]);
    // After a restart the member has less WAL if its last record was incomplete.
    scene.run_detached_standby(at(1, 0xFF0, &[]));
    assert_eq!(scene.decide().actions, [Action::Assume(Epoch(2))]);
    for position in [at(2, 0x1060, &[]), at(1, 0x1008, &[])] {
        scene.run_detached_standby(position);
        assert_eq!(scene.decide().actions, [Action::Stop(StopMode::Fast)]);
        scene.local.tree = Tree::Empty;
        let actions = scene.decide().actions;
        assert!(
            matches!(actions[..], [Action::DropLease, Action::Release { .. }]),
            "{actions:?}"
        );
    }
}

#[test]
fn a_promotion_waits_until_it_is_known_whether_the_data_has_to_be_pinned() {
    let mut scene = Scene::new();
    scene.revoke(expired());
    scene.apply(primary(2, 1, StartKind::Promotion, 2, 1, 0x1000));
    scene.raft.leads = false;
    let ahead = Data::Cluster(DataCluster {
        history_ahead: true,
        ..cluster()
    });
    for lease in [LeaseView::default(), held(2)] {
        scene.run_detached_standby(at(1, 0x1000, &[]));
        scene.local.tree = Tree::Empty;
        scene.local.lease = LeaseView {
            epoch: Epoch(2),
            ..lease
        };
        if lease.epoch != Epoch(2) {
            scene.local.lease.hold = Hold::Collecting;
        }
        scene.local.data = Data::Unknown;
        assert_eq!(scene.decide().actions, []);
        scene.local.data = ahead.clone();
        let pinned = Some(TimelineId(1));
        assert_eq!(scene.decide().actions, [Action::StartStandby { pinned }]);
    }
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.local.data = Data::Unknown;
    assert_eq!(scene.decide().actions, []);
    scene.local.data = ahead;
    assert_eq!(scene.decide().actions, [Action::Stop(StopMode::Fast)]);
}

/// After a full disk, or a command that the guard refused, the lease would otherwise be renewed
/// forever.
#[test]
fn an_epoch_whose_start_failed_is_not_renewed() {
    let mut scene = Scene::new();
    scene.revoke(expired());
    scene.apply(primary(2, 2, StartKind::Restart, 1, 1, 0x1000));
    scene.me.name = name(2);
    scene.me.nonce = Nonce(2);
    scene.raft.leads = false;
    scene.local.lease = held(2);
    scene.local.tree = Tree::Empty;
    let epoch = Epoch(2);
    assert_eq!(scene.decide().actions, [Action::StartPrimary(epoch)]);
    scene
        .local
        .record_start(Tree::Primary { epoch, since: NOW });
    scene
        .local
        .record_start_failure("no space left on device".to_owned(), NOW);
    scene.local.record_exit();
    scene.local.set_data(Data::Cluster(cluster()));
    assert_eq!(scene.decide().actions, [Action::DropLease]);
}

/// No other member may hold the lease, but no quorum has granted it yet either (P6).
#[test]
fn nothing_is_started_nor_promoted_while_the_lease_is_being_collected() {
    let mut started = Scene::new();
    started.me.name = name(2);
    started.me.nonce = Nonce(2);
    started.raft.leads = false;
    started.local.tree = Tree::Empty;
    let mut promoted = Scene::new();
    promoted.revoke(expired());
    promoted.apply(primary(2, 1, StartKind::Promotion, 2, 1, 0x1000));
    promoted.run_detached_standby(at(1, 0x1000, &[]));
    promoted.raft.leads = false;
    for (mut scene, epoch) in [(started, 1), (promoted, 2)] {
        scene.local.lease = held(epoch);
        let with_lease = scene.decide().actions;
        assert!(
            matches!(
                with_lease[..],
                [Action::StartPrimary(_) | Action::Assume(_)]
            ),
            "{with_lease:?}"
        );
        scene.local.lease.hold = Hold::Collecting;
        scene.local.lease.deadlines = None;
        let actions = scene.decide().actions;
        assert_eq!(actions, [], "epoch {epoch}");
    }
}

#[test]
fn a_primary_whose_stop_is_no_longer_wanted_still_reports_it() {
    let mut scene = serving_with(Vec::new());
    scene.local.run.stopping = Some((StopMode::Fast, NOW));
    assert_eq!(scene.decide().why.state, MemberState::Stopping);
}
