//! Operator requests: stop, restart, re-clone, schedules, and which primary continues during a
//! pause.

use super::fixtures::{at, cluster, expired, followed, name, report_of, serving_primary};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::journal::Cause;
use crate::operation::{Change, Maintenance, Operation, RequestId, RequestState, Scheduled};
use crate::report::{MemberState, ReleaseNote, Role};
use crate::{Command, Epoch, MemberName, Mono, Nonce, Reason, StartKind};

/// n1 streams from n2.
pub(super) fn following() -> Scene {
    let mut scene = Scene::new();
    scene.run_detached_standby(at(1, 0x1000, &[]));
    let mut primary = serving_primary();
    primary.role = Role::Primary;
    scene.receive(primary);
    let upstream = followed(&scene.decide()).expect("it follows");
    scene.local.set_upstream(upstream, NOW);
    scene.local.run.detached_since = None;
    scene
}

#[test]
fn a_replica_that_shuts_down_waits_for_proxies() {
    let mut scene = following();
    scene.local.planned.shutting_down = true;
    for has_sessions in [true, false] {
        scene.local.planned.has_proxy_sessions = has_sessions;
        let stops = scene
            .decide()
            .actions
            .contains(&Action::Stop(StopMode::Fast));
        assert_eq!(stops, !has_sessions);
    }
}

#[test]
fn a_primary_that_an_operator_stops_waits_for_proxies() {
    let (mut scene, _) = super::handover::handing_over();
    scene.state.handover = None;
    for member in scene.state.members.values_mut() {
        member.tags.stopped = true;
    }
    for has_sessions in [true, false] {
        scene.local.planned.has_proxy_sessions = has_sessions;
        assert_eq!(super::handover::stops(&scene), !has_sessions);
    }
}

fn operation(change: Change) -> Command {
    Command::Operation(Operation {
        by: "an operator".to_owned(),
        at: String::new(),
        change,
    })
}

pub(super) fn proposal(scene: &Scene) -> Option<Command> {
    let actions = scene.decide().actions;
    actions.into_iter().find_map(|action| match action {
        Action::Propose(command) => Some(*command),
        _ => None,
    })
}

#[test]
fn a_restart_stops_a_replica_once() {
    let mut scene = following();
    scene
        .local
        .request_maintenance(RequestId::unrecorded("a"), Maintenance::Restart);
    let decision = scene.decide();
    assert_eq!(decision.actions, [Action::Stop(StopMode::Fast)]);
    assert_eq!(decision.why.reason, Some(Reason::RestartOrdered));
    scene.local.request_stop(StopMode::Fast, Mono::ZERO);
    scene.local.record_exit();
    scene.local.record_start(Tree::Standby {
        since: Mono::ZERO,
        pinned: None,
    });
    assert_eq!(scene.local.requests.all()[0].state, RequestState::Done);
}

#[test]
fn a_streaming_replica_is_recloned_only_on_request() {
    let mut scene = following();
    assert_eq!(scene.decide().why.state, MemberState::Streaming);
    scene
        .local
        .request_maintenance(RequestId::unrecorded("a"), Maintenance::Reinit);
    assert_eq!(scene.decide().actions, [Action::Stop(StopMode::Fast)]);
    scene.local.record_exit();
    scene.local.set_data(Data::Cluster(cluster()));
    let begun = scene.decide().actions;
    let clones = |action: &Action| matches!(action, Action::Begin(JobKind::Clone { .. }));
    assert!(begun.iter().any(clones), "{begun:?}");
}

#[test]
fn a_replica_that_accepts_no_sessions_can_be_recloned() {
    let mut scene = following();
    scene.local.record_start(Tree::Standby {
        since: Mono::ZERO,
        pinned: None,
    });
    scene.local.confirm_start();
    scene
        .local
        .request_maintenance(RequestId::unrecorded("a"), Maintenance::Reinit);
    assert_eq!(scene.decide().actions, [Action::Stop(StopMode::Fast)]);
    scene.local.request_stop(StopMode::Fast, NOW);
    scene.local.record_exit();
    scene.local.set_data(Data::Cluster(cluster()));
    let begun = scene.decide().actions;
    let clones = |action: &Action| matches!(action, Action::Begin(JobKind::Clone { .. }));
    assert!(begun.iter().any(clones), "{begun:?}");
}

#[test]
fn a_replica_keeps_its_data_if_the_reclone_fails() {
    let mut scene = following();
    scene
        .local
        .request_maintenance(RequestId::unrecorded("a"), Maintenance::Reinit);
    scene.local.record_exit();
    scene.local.set_data(Data::Cluster(cluster()));
    for _ in 0..2 {
        assert_eq!(scene.local.requests.all()[0].state, RequestState::Pending);
        let begun = scene.decide().actions.into_iter();
        let mut kinds = begun.filter_map(|action| match action {
            Action::Begin(kind) => Some(kind),
            _ => None,
        });
        let kind = kinds.next_back().expect("a copy begins");
        scene.local.begin_job(kind, Mono::ZERO);
        scene.local.fail_job("no space left".to_owned(), Mono::ZERO);
        scene.local.set_data(Data::Cluster(cluster()));
    }
    assert_eq!(
        scene.local.requests.all()[0].state,
        RequestState::Failed("no space left".to_owned())
    );
    let starts = scene.decide().actions;
    assert_eq!(starts, [Action::StartStandby { pinned: None }]);
}

/// A returning former primary may have WAL that no other member has, which the clone would replace.
#[test]
fn a_former_primary_is_inspected_before_it_is_recloned() {
    let mut scene = following();
    scene.local = Local {
        data: Data::Cluster(cluster()),
        tree: Tree::Empty,
        epochs: Epochs {
            adopted: Epoch(1),
            ..Epochs::default()
        },
        ..Local::default()
    };
    scene
        .local
        .request_maintenance(RequestId::unrecorded("a"), Maintenance::Reinit);
    let clones = |actions: &[Action]| {
        let clones = |action: &Action| matches!(action, Action::Begin(JobKind::Clone { .. }));
        actions.iter().any(clones)
    };
    let begun = scene.decide().actions;
    assert_eq!(begun, [Action::StartStandby { pinned: None }]);
    scene.local.faults.start.count = 1;
    let begun = scene.decide().actions;
    assert!(clones(&begun), "it cannot be read: {begun:?}");
    scene.local.faults.start.count = 0;
    scene.local.wal.settled = Some(at(1, 0x1000, &[]));
    let begun = scene.decide().actions;
    assert!(clones(&begun), "{begun:?}");
}

#[test]
fn a_member_that_an_operator_stopped_or_removed_runs_no_postgresql() {
    let mut scene = following();
    scene.apply(operation(Change::Stop([name(1)].into())));
    assert_eq!(scene.decide().actions, [Action::Stop(StopMode::Fast)]);
    scene.local.record_exit();
    let decision = scene.decide();
    assert_eq!(decision.why.reason, Some(Reason::StoppedByOperator));
    assert_eq!(decision.actions, [Action::DropLease]);
    let mut removed = following();
    let raft_id = removed.state.members[&name(1)].raft_id;
    removed.apply(operation(Change::Remove {
        name: name(1),
        raft_id,
        may_return: false,
    }));
    removed.raft.leads = false;
    assert_eq!(removed.decide().actions, [Action::Stop(StopMode::Fast)]);
}

/// A replica that stops before its primary would lack what the primary writes last.
#[test]
fn replicas_stop_after_a_primary_that_is_stopped_with_them() {
    let mut scene = following();
    scene.apply(operation(Change::Stop([name(1), name(2)].into())));
    let stops = |scene: &Scene| {
        scene
            .decide()
            .actions
            .contains(&Action::Stop(StopMode::Fast))
    };
    assert!(!stops(&scene));
    let mut ended = report_of(2);
    ended.role = Role::None;
    scene.receive(ended);
    assert!(stops(&scene));
}

/// The old sidecar's guard releases the lease, and the restarted sidecar reports a new nonce.
#[test]
fn a_pause_keeps_the_primary_where_it_is() {
    let mut scene = following();
    let released = |scene: &mut Scene| {
        scene.local.grant.epoch = scene.state.epoch;
        scene.local.grant.released = Some(ReleaseNote {
            why: "PostgreSQL ended".to_owned(),
            shutdown_lsn: None,
            steps: Vec::new(),
        });
    };
    released(&mut scene);
    assert!(matches!(proposal(&scene), Some(Command::Revoke(_))));
    scene.apply(operation(Change::Pause { until: None }));
    assert_eq!(proposal(&scene), None);
    let mut back = report_of(2);
    back.nonce = Nonce(77);
    scene.receive(back);
    let Some(Command::Revoke(revoke)) = proposal(&scene) else {
        panic!("the member that was primary may go on");
    };
    assert_eq!(revoke.cause, Cause::HolderRestarted);
    scene.apply(Command::Revoke(revoke));
    scene.receive_position(3, at(1, 0x9000, &[]), false);
    assert_eq!(scene.elected(), None);
    scene.receive_position(2, at(1, 0x9000, &[]), false);
    assert_eq!(scene.elected().map(|(node, _)| node), Some(name(2)));
}

/// n3 was promoted and never served, and n2 was primary before it. n2 has what n3 lacks.
#[test]
fn a_pause_does_not_choose_a_failed_promotion_before_the_primary_that_served() {
    let mut scene = following();
    scene.promote_n3(false);
    scene.apply(operation(Change::Pause { until: None }));
    scene.revoke(Cause::HolderRestarted);
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    scene.receive_position(2, at(1, 0x9000, &[]), false);
    // A quorum knows that the promoted member wrote nothing.
    let peer = scene.peers.get_mut(&name(2)).unwrap();
    peer.report.grant.epoch = Epoch(2);
    peer.report.grant.remembers = true;
    scene.local.grant.epoch = Epoch(2);
    scene.local.grant.remembers = true;
    assert_eq!(scene.elected().map(|(node, _)| node), Some(name(2)));
}

#[test]
fn a_planned_switchover_begins_at_its_time_or_not_at_all() {
    let mut scene = following();
    let plan = |at| {
        operation(Change::Schedule(Scheduled {
            at,
            to: Some(name(1)),
        }))
    };
    let what = |scene: &Scene| match proposal(scene) {
        Some(Command::Operation(proposed)) => Some(proposed.change),
        Some(Command::Track(update)) => update.change.map(|operation| operation.change),
        _ => None,
    };
    scene.apply(plan(1000));
    scene.wall_seconds = 999;
    assert_eq!(what(&scene), None);
    scene.wall_seconds = 1000;
    scene.receive(crate::report::MemberReport {
        gate_open: None,
        ..serving_primary()
    });
    assert_eq!(what(&scene), None, "the primary's slots are unknown");
    scene.receive(serving_primary());
    let begins = Change::BeginScheduled {
        epoch: Epoch(1),
        deadline_ms: 20_000,
    };
    assert_eq!(what(&scene), Some(begins.clone()));
    let target = scene.state.members.remove(&name(1)).expect("a member");
    assert!(matches!(what(&scene), Some(Change::Unschedule { .. })));
    scene.state.members.insert(name(1), target);
    scene.wall_seconds = 1601;
    assert!(matches!(what(&scene), Some(Change::Unschedule { .. })));
    scene.apply(operation(begins));
    assert_eq!(scene.state.handover.as_ref().unwrap().target, Some(name(1)));
    assert_eq!(scene.state.scheduled, None);
    scene.apply(operation(Change::Pause { until: Some(2000) }));
    scene.wall_seconds = 2000;
    scene.state.handover = None;
    assert_eq!(what(&scene), Some(Change::Resume));
}

const HINT: &str = "failover --to n1";

/// n3 was promoted after n2, the promotion never came to serve, and n3 answers.
fn scene() -> Scene {
    let mut scene = Scene::new();
    scene.promote_n3(false);
    scene.state.paused = true;
    scene
}

fn n3_answers(scene: &mut Scene) {
    scene.revoke(expired());
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    scene.set_reported_flush(2, 0x1000);
    let peer = scene.peers.get_mut(&name(3)).expect("heard");
    peer.report.grant.epoch = Epoch(2);
    peer.report.grant.remembers = true;
}

fn promoted(who: u64) -> Option<(MemberName, StartKind)> {
    Some((name(who), StartKind::Promotion))
}

#[test]
fn a_member_with_less_data_waits_for_a_manual_failover() {
    for (end, elected) in [(0x0FFF, promoted(3)), (0x1000, promoted(3)), (0x1001, None)] {
        let mut scene = scene();
        n3_answers(&mut scene);
        scene.run_detached_standby(at(1, end, &[]));
        assert_eq!(scene.elected(), elected, "{end:#x}");
        let has_hint = scene
            .decide()
            .why
            .cluster
            .is_some_and(|why| why.1.contains(HINT));
        assert_eq!(has_hint, elected.is_none(), "{end:#x}");
    }
}
