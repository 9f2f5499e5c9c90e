//! Hung disks, failing logins, long recoveries and abandoned timelines.

use std::time::Duration;

use super::fixtures::{at, expired, name, opened, primary, report_of};
use super::primary::serving_with;
use super::scene::{NOW, Scene};
use crate::command::{Command, SyncStep, Synchronize};
use crate::decide::*;
use crate::health::{DiskIo, DiskState, HealthReport};
use crate::journal::Cause;
use crate::report::{MemberReport, MemberState, Role};
use crate::sync::{Method, SyncSet};
use crate::{Epoch, Lsn, Mono, Reason, StartKind, TimelineId};

fn ago(seconds: u64) -> Mono {
    NOW - Duration::from_secs(seconds)
}

fn disk_hangs(scene: &mut Scene) {
    let io = DiskIo {
        flushed_in: None,
        pending: Some((ago(10), "the disk hangs".to_owned())),
    };
    scene.local.health.tick(NOW, false, &io);
}

fn logins_fail(scene: &mut Scene) {
    for at in [ago(10), NOW] {
        scene
            .local
            .health
            .record_login(Some("no memory".into()), at);
    }
}

fn replica(id: u64, disk: DiskState, logins_fail: bool) -> MemberReport {
    MemberReport {
        role: Role::Replica,
        state: MemberState::Streaming,
        received: Some(Lsn::ZERO),
        upstream: Some(name(2)),
        health: HealthReport {
            disk,
            logins_fail,
            ..HealthReport::default()
        },
        ..report_of(id)
    }
}

fn has_action(scene: &Scene, action: &Action) -> bool {
    scene.decide().actions.contains(action)
}

fn stops(scene: &Scene) -> bool {
    has_action(scene, &Action::Stop(StopMode::Fast))
}

#[test]
fn a_hung_disk_ends_the_epoch_only_for_a_replica_that_was_measured_to_work() {
    let mut scene = serving_with(Vec::new());
    disk_hangs(&mut scene);
    for disk in [DiskState::Unknown, DiskState::Unsteady, DiskState::Hung] {
        scene.receive(replica(3, disk, false));
        assert!(!has_action(&scene, &Action::Abandon), "{disk:?}");
    }
    let why = scene.decide().why;
    assert_eq!((why.role, why.state), (Role::Primary, MemberState::Failed));
    assert_eq!(why.detail.as_deref(), Some("the disk hangs"));
    scene.receive(replica(3, DiskState::Working, false));
    assert!(has_action(&scene, &Action::Abandon));
    scene.state.paused = true;
    assert!(!has_action(&scene, &Action::Abandon));
    scene.state.paused = false;
    scene.local.run.probe.as_mut().expect("answers").received = Lsn(1 << 40);
    assert!(!has_action(&scene, &Action::Abandon), "the replica lags");

    scene.local.abandon();
    scene.local.set_hung(false);
    assert!(scene.local.run.hung, "an answer does not take it back");
}

#[test]
fn a_hung_primary_stays_if_too_few_synchronous_standbys_could_answer() {
    let mut scene = serving_with(Vec::new());
    let set = SyncSet::new(vec![name(1), name(3)], 1, Method::Quorum).expect("valid");
    for step in [SyncStep::To(set), SyncStep::Done] {
        scene.apply(Command::Synchronize(Synchronize {
            epoch: Epoch(1),
            from: scene.state.synchronous.as_ref().map(|s| s.index),
            step,
            at: String::new(),
        }));
    }
    disk_hangs(&mut scene);
    scene.receive(replica(3, DiskState::Working, false));
    assert!(!has_action(&scene, &Action::Abandon));
    scene.receive(replica(1, DiskState::Working, false));
    assert!(has_action(&scene, &Action::Abandon));
}

#[test]
fn an_election_neither_awaits_nor_chooses_a_member_whose_disk_hangs() {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.revoke(expired());
    scene.since.phase = NOW;
    scene.set_reported_flush(1, 0x1000);
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    scene.receive(replica(2, DiskState::Hung, false));
    for peer in scene.peers.values_mut() {
        peer.report.adopted = Epoch(2);
        peer.report.grant.epoch = Epoch(1);
        peer.report.grant.remembers = true;
    }
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
    let chosen = scene.peers.get_mut(&name(3)).expect("heard");
    chosen.report.health.disk = DiskState::Hung;
    assert_eq!(scene.elected(), None);
}

#[test]
fn nothing_starts_on_a_hung_disk() {
    let mut scene = Scene::new();
    scene.local.tree = Tree::Empty;
    assert!(has_action(&scene, &Action::StartStandby { pinned: None }));
    disk_hangs(&mut scene);
    assert_eq!(scene.decide().actions, []);
}

#[test]
fn failing_logins_stop_a_primary_unless_the_replicas_share_them() {
    let mut scene = serving_with(Vec::new());
    logins_fail(&mut scene);
    assert!(stops(&scene), "a restart in place");
    scene.receive(replica(1, DiskState::Working, true));
    assert!(!stops(&scene));
    assert_eq!(scene.decide().why.state, MemberState::Failed);
    scene.receive(replica(3, DiskState::Working, false));
    assert!(stops(&scene));
}

#[test]
fn logins_that_fail_on_each_new_primary_cause_no_loop() {
    let mut scene = serving_with(Vec::new());
    logins_fail(&mut scene);
    let mut stopped = scene.local.clone();
    stopped.request_stop(StopMode::Fast, NOW);
    assert_eq!(
        stopped.faults.restarted_for_logins, None,
        "it may restart as a replica"
    );
    let Action::StepDown(step) = scene.decide().actions[0] else {
        panic!("it does not step down")
    };
    (stopped.epochs.served, stopped.epochs.stepped_down) = (Some(step.epoch), Some(step));
    let why = stopped.health_cause().expect("a cause");
    for seconds in [30, 600, 3600, 3600] {
        let mut entry = scene.state.journal.last().expect("an entry").clone();
        entry.cause = Cause::Released {
            why: why.clone().into(),
        };
        // Another member's step-down in between does not reset the delay.
        for previous in [2, 3] {
            entry.previous_primary = Some(name(previous));
            scene.state.journal.push(entry.clone());
        }
        scene.since.phase = ago(seconds.min(900) - 1);
        assert!(!stops(&scene));
        scene.since.phase = Mono::ZERO;
        assert_eq!(stops(&scene), NOW.since(Mono::ZERO).as_secs() >= seconds);
    }
}

#[test]
fn only_a_replica_stays_suspect_after_its_stop_for_failing_logins() {
    let mut standby = Scene::new();
    standby.run_detached_standby(at(1, 0x1000, &[]));
    for (mut scene, is_replica) in [(serving_with(Vec::new()), false), (standby, true)] {
        logins_fail(&mut scene);
        scene.local.request_stop(StopMode::Fast, ago(9));
        scene.local.record_exit();
        scene.local.record_start(Tree::Standby {
            since: ago(8),
            pinned: None,
        });
        for (at, is_suspect) in [(ago(1), is_replica), (NOW, false)] {
            scene.local.record_probe(Probe {
                at,
                in_recovery: true,
                ..Probe::default()
            });
            assert_eq!(scene.own_report().health.logins_fail, is_suspect);
        }
    }
}

#[test]
fn replicas_restart_for_failing_logins_one_at_a_time() {
    for (me, other, goes) in [(1, 3, true), (3, 1, false)] {
        let mut scene = Scene::new();
        scene.me.name = name(me);
        scene.run_detached_standby(at(1, 0x1000, &[]));
        logins_fail(&mut scene);
        scene.receive(replica(other, DiskState::Working, true));
        assert_eq!(stops(&scene), goes);
        scene.receive(report_of(other));
        assert!(!stops(&scene), "the other one does not stream");
        scene.receive(replica(other, DiskState::Working, false));
        assert!(stops(&scene));
        scene.local.faults.restarted_for_logins = Some(ago(60));
        assert!(!stops(&scene), "it has just done so");
    }
}

#[test]
fn a_promotion_has_no_deadline_while_replay_advances() {
    let mut scene = Scene::new();
    scene.revoke(expired());
    scene.apply(primary(2, 3, StartKind::Promotion, 2, 1, 0x1000));
    scene.since.phase = ago(900);
    for (progress_ago, is_ended) in [(59, false), (60, true)] {
        scene.me.name = name(3);
        scene.me.nonce = crate::Nonce(3);
        scene.local.health.record_progress(None, ago(progress_ago));
        let report = scene.own_report();
        scene.me.name = name(1);
        scene.receive(report);
        let revokes =
            |action: &Action| matches!(action, Action::Propose(c) if c.revoke().is_some());
        assert_eq!(scene.decide().actions.iter().any(revokes), is_ended);
    }
}

#[test]
fn a_standby_that_awaits_an_abandoned_timeline_is_restarted_once() {
    for (parent, restarts) in [(1, true), (2, false)] {
        let mut scene = Scene::new();
        scene.promote_n3(true);
        scene.revoke(expired());
        scene.apply(primary(3, 2, StartKind::Promotion, 3, parent, 0x2000));
        scene.apply(opened(3, 3, Some(0x2000)));
        scene.run_detached_standby(at(1, 0x1000, &[]));
        let upstream = super::fixtures::followed(&scene.decide()).expect("it follows");
        scene.local.set_upstream(upstream, NOW);
        scene.local.stream.history_seen = TimelineId(2);
        assert!(!stops(&scene), "it would target timeline 2 again");
        scene.local.stream.history_seen = TimelineId(3);
        assert_eq!(stops(&scene), restarts);
        scene.local.last_run.history_at_start = TimelineId(3);
        assert!(!stops(&scene));
    }
}

#[test]
fn a_standby_that_waits_at_an_abandoned_record_is_restarted_once() {
    let mut scene = Scene::new();
    scene.promote_n3(true);
    let wait_since = |scene: &mut Scene, since| {
        scene.run_detached_standby(at(1, 0x1000, &[]));
        let upstream = super::fixtures::followed(&scene.decide()).expect("it follows");
        scene.local.set_upstream(upstream, since);
        scene.local.record_probe(Probe {
            at: since,
            is_at_abandoned_record: true,
            ..scene.local.run.probe.clone().expect("it runs")
        });
    };
    let data = scene.local.data.clone();
    wait_since(&mut scene, ago(5));
    assert!(!stops(&scene), "the primary may be gone");
    scene.receive(MemberReport {
        reason: Some(Reason::AwaitsStandbys),
        ..report_of(3)
    });
    assert!(stops(&scene));
    scene.state.paused = true;
    assert!(!stops(&scene));
    scene.state.paused = false;
    for (is_first, since) in [(false, ago(5)), (true, ago(4))] {
        scene.local.record_exit();
        scene.local.set_data(data.clone());
        if is_first {
            scene.local.faults.abandoned_record = AbandonedRecord::default();
        }
        wait_since(&mut scene, since);
        assert!(!stops(&scene), "{is_first}");
    }
}
