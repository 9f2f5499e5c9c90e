//! Handovers of large and busy servers.

use std::time::Duration;

use super::fixtures::{begun_jobs, report_of};
use super::handover::{handing_over, stops};
use super::scene::{NOW, Scene};
use crate::Lsn;
use crate::decide::{Action, JobDone, Probe, StopMode};
use crate::report::{MemberReport, MemberState, Role};

const MIB: u64 = 1 << 20;
const LONG: Duration = Duration::from_secs(600);

fn report_target(scene: &mut Scene, received: u64, replayed: u64) {
    scene.receive(MemberReport {
        role: Role::Replica,
        state: MemberState::Streaming,
        received: Some(Lsn(received)),
        replayed: Some(Lsn(replayed)),
        ..report_of(3)
    });
}

fn probe(scene: &mut Scene) -> &mut Probe {
    scene.local.run.probe.as_mut().expect("it answers")
}

#[test]
fn a_fast_shutdown_escalates_only_without_progress() {
    let (mut scene, _) = handing_over();
    scene.local.run.stopping = Some((StopMode::Fast, NOW - LONG));
    assert!(
        scene
            .decide()
            .actions
            .contains(&Action::Stop(StopMode::Immediate))
    );
    scene
        .local
        .record_shutdown_progress(NOW - Duration::from_secs(4));
    assert!(stops(&scene));
}

#[test]
fn a_handover_outlasts_its_deadline_while_its_checkpoint_advances() {
    let (mut scene, _) = handing_over();
    scene.local.planned.prepared = None;
    let checkpoint = begun_jobs(&scene.decide()).remove(0);
    scene.local.begin_job(checkpoint, NOW - LONG);
    (scene.since.handover, scene.raft.leads) = (NOW - LONG, true);
    assert!(scene.decide().actions.contains(&Action::CancelJob));
    scene.local.record_shutdown_progress(NOW);
    assert!(scene.own_report().health.advances);
    assert_eq!(scene.decide().actions, []);
}

#[test]
fn the_primary_serves_until_the_target_has_caught_up() {
    for (waited, received, replayed, is_ready) in [
        (0, 100, 100, true),
        (0, 100, 90, false),
        (5, 100, 90, true),
        (5, 100, 50, false),
        (5, 99, 99, false),
    ] {
        let (mut scene, _) = handing_over();
        scene.local.planned.preparation.checkpointed =
            (NOW - Duration::from_secs(waited), Lsn(100 * MIB));
        report_target(&mut scene, received * MIB, replayed * MIB);
        assert_eq!(stops(&scene), is_ready, "{waited} {received} {replayed}");
    }
}

#[test]
fn checkpoints_are_repeated_a_few_times_under_load() {
    let (mut scene, index) = handing_over();
    report_target(&mut scene, 0, 0);
    for _ in 0..4 {
        probe(&mut scene).received.0 += 2 * MIB;
        let checkpoint = begun_jobs(&scene.decide()).remove(0);
        scene.local.begin_job(checkpoint, NOW);
        assert!(!stops(&scene));
        scene.local.finish_job(JobDone::Checkpointed(Some(index)));
        assert!(stops(&scene), "nothing was written meanwhile");
    }
    probe(&mut scene).received.0 += 2 * MIB;
    assert!(stops(&scene));
}

#[test]
fn idle_sessions_leave_first_for_as_long_as_their_number_falls() {
    let (mut scene, _) = handing_over();
    report_target(&mut scene, 0, 0);
    (probe(&mut scene).processes, probe(&mut scene).at) = (5000, NOW);
    assert_eq!(scene.decide().actions, [Action::DisconnectIdle]);
    scene.local.planned.has_proxy_sessions = true;
    let decision = scene.decide();
    assert!(decision.drains_idle && !decision.drains_proxies && decision.actions.is_empty());
    scene
        .local
        .record_drain(&decision, NOW - Duration::from_secs(2));
    assert!(scene.decide().drains_proxies);
    probe(&mut scene).processes = 4000;
    assert!(!scene.decide().drains_proxies);
}

#[test]
fn holders_of_advisory_locks_delay_the_drain_for_a_bounded_time() {
    let (mut scene, _) = handing_over();
    report_target(&mut scene, 0, 0);
    (
        scene.local.planned.has_proxy_sessions,
        scene.local.planned.preparation.checkpointed.0,
    ) = (true, NOW);
    assert!(!scene.decide().drains_proxies, "the locks are not known");
    probe(&mut scene).lock_holders = Some(Vec::new());
    assert!(scene.decide().drains_proxies);
    probe(&mut scene).lock_holders = Some(["a", "b", "c", "d"].map(String::from).into());
    let decision = scene.decide();
    assert!(!decision.drains_proxies);
    assert!(
        decision
            .why
            .detail
            .is_some_and(|it| it.ends_with("a, b, c and 1 more"))
    );
    let deadline_ms = scene.state.handover.as_ref().expect("begun").deadline_ms;
    scene.local.planned.preparation.checkpointed.0 = NOW - Duration::from_millis(deadline_ms / 3);
    assert!(scene.decide().drains_proxies);
}
