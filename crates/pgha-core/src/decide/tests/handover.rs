//! Handovers: poolers hold their clients first, and some do not go as planned.

use std::time::Duration;

use super::fixtures::{at, cluster, expired, held, name, primary, report_of};
use super::scene::{NOW, Scene};
use crate::command::{Command, Revoke};
use crate::decide::*;
use crate::journal::Cause;
use crate::report::{MemberState, PoolReport, Role};
use crate::{Epoch, Mono, Nonce, StartKind, TimelineId};

#[test]
fn a_holder_that_dies_during_a_handover_is_failed_over_at_once() {
    let mut scene = Scene::new();
    scene.apply(Command::Handover {
        epoch: Epoch(1),
        target: Some(name(3)),
        deadline_ms: 60_000,
    });
    scene.since.handover = NOW;
    scene.local.grant.epoch = Epoch(1);
    scene.local.grant.silent_at = Some(NOW - Duration::from_millis(1));
    let mut third = report_of(3);
    third.grant.epoch = Epoch(1);
    third.grant.silent = true;
    scene.receive(third);
    let revoked = |action: &Action| match action {
        Action::Propose(command) => matches!(
            **command,
            Command::Revoke(Revoke {
                cause: Cause::Expired { .. },
                ..
            })
        ),
        _ => false,
    };
    assert!(scene.decide().actions.iter().any(revoked));
}

/// A stop cannot be withdrawn, and an abort would report to the operator that the primary stays.
#[test]
fn a_handover_is_not_aborted_while_the_primary_stops() {
    let mut scene = Scene::new();
    scene.apply(Command::Handover {
        epoch: Epoch(1),
        target: Some(name(3)),
        deadline_ms: 1000,
    });
    scene.since.handover = NOW - Duration::from_secs(60);
    let ends = |action: &Action| match action {
        Action::Propose(command) => matches!(**command, Command::HandoverEnd { .. }),
        _ => false,
    };
    for (state, expected) in [(MemberState::Running, true), (MemberState::Stopping, false)] {
        let mut holder = report_of(2);
        holder.state = state;
        scene.receive(holder);
        let aborted = scene.decide().actions.iter().any(ends);
        assert_eq!(aborted, expected, "{state}");
    }
}

#[test]
fn a_planned_release_waits_for_the_shutdown_lsn_until_a_timeout() {
    let mut scene = Scene::new();
    scene.me.name = name(2);
    scene.me.nonce = Nonce(2);
    scene.raft.leads = false;
    scene.apply(Command::Handover {
        epoch: Epoch(1),
        target: None,
        deadline_ms: 60_000,
    });
    scene.since.handover = NOW;
    scene.local.lease = held(1);
    scene.local.tree = Tree::Empty;
    let mut releases = |since: Duration, data: Data| {
        scene.local.data = data;
        scene.local.epochs.releasable = Some(Releasable {
            epoch: Epoch(1),
            cause: "PostgreSQL was stopped".to_owned(),
            at: NOW - since,
        });
        let is_release = |action: &Action| matches!(action, Action::Release { .. });
        scene.decide().actions.iter().any(is_release)
    };
    let soon = Duration::from_millis(300);
    assert!(!releases(soon, Data::Unknown), "the files are being read");
    assert!(releases(soon, Data::Cluster(cluster())));
    assert!(releases(Duration::from_secs(10), Data::Unknown));
}

/// The member cannot report as a former primary, and the election waits for it.
#[test]
fn a_member_starts_as_a_standby_right_after_a_failed_promotion() {
    let mut scene = Scene::new();
    scene.me.name = name(3);
    scene.me.nonce = Nonce(3);
    scene.raft.leads = false;
    scene.promote_n3(false);
    scene.local.epochs.served = Some(Epoch(2));
    scene.revoke(expired());
    scene.since.phase = NOW;
    scene.local.tree = Tree::Empty;
    assert_eq!(
        scene.decide().actions,
        [Action::StartStandby { pinned: None }]
    );
}

#[test]
fn a_former_primary_does_not_start_as_a_standby_while_being_reelected() {
    let mut scene = Scene::new();
    scene.apply(Command::Handover {
        epoch: Epoch(1),
        target: Some(name(3)),
        deadline_ms: 20_000,
    });
    scene.revoke(Cause::Switchover);
    scene.since.phase = NOW - Duration::from_secs(3);
    // The target is silent. n2 stopped for it, and has reported its position.
    scene.receive_position(2, at(1, 0x1000, &[]), true);
    assert_eq!(scene.elected(), Some((name(2), StartKind::Restart)));
    scene.me.name = name(2);
    scene.me.nonce = Nonce(2);
    scene.raft.leads = false;
    scene.local.tree = Tree::Empty;
    scene.local.epochs.served = Some(Epoch(1));
    let starts = |scene: &Scene| scene.decide().actions == [Action::StartStandby { pinned: None }];
    assert!(!starts(&scene), "while that is on its way to n2");
    scene.since.phase = NOW - Duration::from_secs(10);
    assert!(starts(&scene), "but not for ever");
}

#[test]
fn a_stop_is_deferred_until_the_start_is_confirmed() {
    let mut scene = Scene::new();
    scene.me.name = name(2);
    scene.me.nonce = Nonce(2);
    scene.revoke(expired());
    let epoch = scene.state.epoch.0;
    scene.local.epochs.served = Some(Epoch(1));
    scene.local.record_start(Tree::Standby {
        since: NOW,
        pinned: None,
    });
    scene.apply(primary(epoch, 2, StartKind::Restart, 1, 1, 0x1000));
    scene.local.lease = held(epoch);
    let stop = [Action::Stop(StopMode::Fast)];
    assert_eq!(scene.decide().actions, stop);
    assert!(
        !scene.local.request_stop(StopMode::Fast, NOW),
        "nothing runs yet"
    );
    scene.local.confirm_start();
    assert_eq!(scene.decide().actions, stop);
    assert!(scene.local.request_stop(StopMode::Fast, NOW), "at once");
    assert!(!scene.local.request_stop(StopMode::Fast, NOW), "once");
}

/// n2 is the primary, and is to hand over to n3.
pub(super) fn handing_over() -> (Scene, u64) {
    let mut scene = Scene::new();
    scene.me.name = name(2);
    scene.me.nonce = Nonce(2);
    scene.raft.leads = false;
    scene.apply(Command::Handover {
        epoch: Epoch(1),
        target: Some(name(3)),
        deadline_ms: 60_000,
    });
    scene.since.handover = NOW;
    scene.local.lease = held(1);
    scene.local.epochs.gate_open = Some(Epoch(1));
    scene.local.tree = Tree::Primary {
        epoch: Epoch(1),
        since: Mono::ZERO,
    };
    scene.local.run.probe = Some(Probe {
        timeline: TimelineId(1),
        ..Probe::default()
    });
    let index = scene.state.handover.as_ref().map(|handover| handover.index);
    scene.local.planned.prepared = index;
    (scene, index.expect("a handover"))
}

/// The target, whose pooler holds its clients for this handover.
fn receive_target_report(scene: &mut Scene, read_only: bool, paused: Option<u64>) {
    let mut target = report_of(3);
    (target.role, target.state) = (Role::Replica, MemberState::Streaming);
    target.pools = vec![PoolReport {
        read_only,
        paused,
        ..PoolReport::default()
    }];
    scene.receive(target);
}

pub(super) fn stops(scene: &Scene) -> bool {
    let actions = scene.decide().actions;
    actions.contains(&Action::Stop(StopMode::Fast))
}

#[test]
fn the_primary_waits_for_poolers_until_a_timeout() {
    let (mut scene, index) = handing_over();
    receive_target_report(&mut scene, false, None);
    let asks = |scene: &Scene| scene.decide().actions.contains(&Action::PausePools(index));
    assert!(asks(&scene) && !stops(&scene));

    scene.local.planned.pausing = Some((index, NOW));
    assert!(!asks(&scene) && !stops(&scene));
    assert_eq!(scene.own_report().pauses_pools, Some(index));
    receive_target_report(&mut scene, false, Some(index - 1));
    assert!(!stops(&scene), "it held them for an earlier handover");
    receive_target_report(&mut scene, false, Some(index));
    assert!(stops(&scene));

    receive_target_report(&mut scene, false, None);
    scene.local.planned.pausing = Some((index, NOW - Duration::from_secs(5)));
    assert!(stops(&scene), "a transaction does not end");
}

#[test]
fn the_primary_waits_for_proxies_until_a_timeout() {
    let (mut scene, index) = handing_over();
    receive_target_report(&mut scene, false, Some(index));
    scene.local.planned.has_proxy_sessions = true;
    let decision = scene.decide();
    assert!(decision.drains_proxies && !stops(&scene));

    scene.local.record_drain(&decision, NOW - DRAIN_TIMEOUT);
    assert!(stops(&scene), "a transaction does not end");
    scene.local.record_drain(&Decision::idle(NOW), NOW);
    assert!(!stops(&scene), "the next drain has its own timeout");
    scene.local.planned.has_proxy_sessions = false;
    assert!(stops(&scene));
}

#[test]
fn the_primary_waits_only_for_read_write_poolers() {
    let (mut scene, _) = handing_over();
    receive_target_report(&mut scene, true, None);
    assert!(stops(&scene));
    let pool = PoolReport::default();
    scene.local.set_pool_report(pool.clone());
    scene.local.set_pool_report(pool);
    assert!(!stops(&scene), "its own");
    scene.local.remove_pool_report(false);
    assert!(stops(&scene));
}

/// This member is cut off from the Raft leader, and still has the handover in its state.
#[test]
fn a_pooler_resumes_once_the_next_primary_serves() {
    let mut scene = Scene::new();
    scene.apply(Command::Handover {
        epoch: Epoch(1),
        target: None,
        deadline_ms: 5000,
    });
    let paused = |gate_open| {
        let (mut former, mut next) = (report_of(2), report_of(3));
        (former.pauses_pools, next.gate_open) = (Some(scene.index), gate_open);
        pools_paused_for(&scene.state, [&former, &next].into_iter())
    };
    assert_eq!(paused(None), Some(scene.index));
    assert_eq!(paused(Some(Epoch(2))), None);
}

#[test]
fn a_primary_does_not_stop_for_a_replica_that_may_not_be_promoted() {
    let stops = |change: fn(&mut crate::Member)| {
        let (mut scene, _) = handing_over();
        scene.state.handover.as_mut().expect("begun").target = None;
        receive_target_report(&mut scene, true, None);
        change(scene.state.members.get_mut(&name(3)).expect("a member"));
        scene.decide().why.state == MemberState::Stopping
    };
    assert!(stops(|_| {}));
    assert!(!stops(|replica| replica.priority = 0));
    assert!(!stops(|replica| replica.tags.drained = true));
}
