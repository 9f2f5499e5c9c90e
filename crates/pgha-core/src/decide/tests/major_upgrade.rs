//! A major upgrade. n2 is the primary at first, and n3 the subscriber.

use std::time::Duration;

use super::fixtures::{IDENTIFIER, at, begun_jobs, expired, name, opened, primary, report_of};
use super::scene::{NOW, Scene};
use crate::command::Command;
use crate::decide::*;
use crate::journal::Cause;
use crate::major_upgrade::{
    AcceptedDifferences, ComparisonRequest, ComparisonResult, CutoverProof, RowCheck, RowMethod,
    ShadowReport, ShadowState, ShadowTask, Stage, Upgrade, UpgradeStep,
};
use crate::operation::{Change, Operation};
use crate::report::{ReadStatus, ReleaseNote};
use crate::settings::SyncMode;
use crate::state::Synchronous;
use crate::sync::{InForce, Method, SyncSet};
use crate::{Epoch, Lsn, Reason, StartKind, SystemIdentifier, TimelineId};

const NEW: SystemIdentifier = SystemIdentifier(88);
/// Where the primary stops.
const STOPPED: u64 = 0x5000;
/// Where the subscriber's shadow stops.
const SHADOW_END: u64 = 0x3000;

impl Scene {
    fn step(&mut self, step: UpgradeStep) {
        self.operate(Change::Upgrade(step));
    }

    /// The subscriber answers the current comparison request.
    fn verdict(&mut self, equal: bool) {
        let request = self.upgrade().comparison.expect("requested").index;
        let subscriber = self.upgrade().subscriber.clone();
        let report = &mut self.peers.get_mut(&subscriber).expect("heard").report;
        let text = "table t".to_owned();
        report.shadow.as_mut().expect("a twin").verdict = Some(ComparisonResult {
            request,
            equal,
            text,
        });
    }

    fn operate(&mut self, change: Change) {
        self.apply(Command::Operation(Operation {
            by: String::new(),
            at: String::new(),
            change,
        }));
    }

    fn upgrade(&self) -> &Upgrade {
        self.state.upgrade.as_ref().expect("under way")
    }

    /// Sets the state of a member's shadow.
    fn set_shadow(&mut self, who: u64, state: ShadowState) {
        let shadow = Some(ShadowReport {
            index: self.upgrade().index,
            state,
            system_identifier: Some(NEW),
            text: String::new(),
            verdict: None,
        });
        if who == 1 {
            self.local.upgrade.shadow = shadow;
            return;
        }
        let known = self.peers.remove(&name(who)).map(|peer| peer.report);
        let mut report = known.unwrap_or_else(|| report_of(who));
        report.shadow = shadow;
        self.receive(report);
    }

    fn next_step(&self) -> Option<UpgradeStep> {
        let step = |action| match action {
            Action::Propose(command) => match *command {
                Command::Operation(Operation {
                    change: Change::Upgrade(step),
                    ..
                }) => Some(step),
                _ => None,
            },
            _ => None,
        };
        self.decide().actions.into_iter().find_map(step)
    }

    /// This member answers the Revoke with the new data.
    fn receive_upgraded_position(&mut self, who: u64, end: u64) {
        self.receive_position(who, at(1, end, &[]), false);
        let peer = self.peers.get_mut(&name(who)).expect("heard");
        peer.report.system_identifier = Some(NEW);
    }

    fn is_waiting_for_proof(&self) -> bool {
        let cluster = self.decide().why.cluster;
        cluster.is_some_and(|(reason, _)| reason == Reason::VersionChanges)
    }

    fn task(&self, who: u64, data: SystemIdentifier) -> ShadowTask {
        let adopted = self.local.epochs.adopted;
        self.state
            .shadow_task(&name(who), Some(data), adopted, true)
    }
}

fn preparing(in_place: bool) -> Scene {
    begun(in_place, None, false)
}

fn begun(in_place: bool, rows: Option<RowCheck>, rehearsal: bool) -> Scene {
    let mut scene = Scene::new();
    scene.since.phase = NOW;
    scene.step(UpgradeStep::Begin {
        epoch: Epoch(1),
        from: 15,
        to: 18,
        subscriber: name(3),
        in_place,
        rows,
        rehearsal,
        deferred: false,
        accepted: AcceptedDifferences::default(),
    });
    (1..=3).for_each(|who| scene.set_shadow(who, ShadowState::Following));
    scene
}

/// The primary has just stopped, and the shadows have everything that it wrote.
fn proven(in_place: bool) -> (Scene, CutoverProof) {
    let mut scene = preparing(in_place);
    scene.step(scene.next_step().expect("the switch"));
    scene.revoke(Cause::Switchover);
    scene.since.phase = NOW;
    scene.set_reported_flush(1, STOPPED);
    scene.local.grant.released = Some(ReleaseNote {
        why: String::new(),
        shutdown_lsn: Some(Lsn(STOPPED)),
        steps: Vec::new(),
    });
    let proof = CutoverProof {
        revoke: scene.index,
        has: (TimelineId(1), Lsn(STOPPED)),
        system_identifier: NEW,
        end: (TimelineId(1), Lsn(SHADOW_END)),
    };
    scene.receive_position(2, at(1, STOPPED, &[]), true);
    scene.receive_position(3, at(1, STOPPED, &[]), false);
    (1..=2).for_each(|who| scene.set_shadow(who, ShadowState::Holds(Lsn(SHADOW_END))));
    scene.set_shadow(3, ShadowState::Proven(proof));
    (scene, proof)
}

fn after_cutover() -> Scene {
    let (mut scene, _) = proven(false);
    scene.step(scene.next_step().expect("the exchange"));
    scene.since.phase = NOW - Duration::from_secs(10);
    scene.peers.clear();
    scene
}

#[test]
fn the_cutover_begins_once_every_shadow_has_caught_up() {
    let mut scene = preparing(false);
    assert!(matches!(
        scene.next_step(),
        Some(UpgradeStep::Cutover { .. })
    ));
    scene.set_shadow(2, ShadowState::Building);
    assert_eq!(scene.next_step(), None);
    scene.set_shadow(2, ShadowState::Failed);
    assert!(matches!(scene.next_step(), Some(UpgradeStep::End { .. })));
}

#[test]
fn a_deferred_cutover_waits_for_the_operator_and_a_new_comparison() {
    let mut scene = begun(false, Some(RowCheck::DEFAULT), false);
    scene.verdict(true);
    let cutover = scene.next_step().expect("the cutover");
    scene.state.upgrade.as_mut().expect("under way").deferred = true;
    assert_eq!(scene.next_step(), None);
    let late = Command::Operation(Operation {
        by: String::new(),
        at: String::new(),
        change: Change::Upgrade(cutover),
    });
    assert!(scene.state.clone().apply(scene.index + 1, &late).is_err());
    let index = scene.upgrade().index;
    scene.step(UpgradeStep::Proceed { index });
    assert_eq!(scene.next_step(), None);
    scene.verdict(true);
    assert!(matches!(
        scene.next_step(),
        Some(UpgradeStep::Cutover { .. })
    ));
}

#[test]
fn the_cutover_needs_a_proof_of_this_stop_with_all_wal() {
    let (mut scene, proof) = proven(false);
    assert!(matches!(
        scene.next_step(),
        Some(UpgradeStep::Exchange { .. })
    ));
    for (revoke, timeline, has) in [
        (proof.revoke, 1, STOPPED - 1),
        (proof.revoke, 2, STOPPED),
        (proof.revoke - 1, 1, STOPPED),
    ] {
        let has = (TimelineId(timeline), Lsn(has));
        let proof = CutoverProof {
            revoke,
            has,
            ..proof
        };
        scene.set_shadow(3, ShadowState::Proven(proof));
        assert_eq!(scene.next_step(), None, "{proof:?}");
    }
}

#[test]
fn a_lagging_shadow_blocks_the_cutover_until_the_primary_restarts() {
    let (mut scene, _) = proven(false);
    scene.set_shadow(2, ShadowState::Holds(Lsn(SHADOW_END - 1)));
    assert_eq!((scene.next_step(), scene.elected()), (None, None));
    scene.since.phase = NOW - Duration::from_secs(3);
    let again = scene.proposed_primary().expect("the election goes on");
    assert_eq!((&again.node, again.kind), (&name(2), StartKind::Restart));
    scene.apply(Command::Primary(again));
    let upgrade = scene.upgrade();
    assert_eq!((&upgrade.stage, upgrade.tries), (&Stage::Preparing, 1));
}

#[test]
fn the_new_version_takes_over_only_with_a_replica_also_in_place() {
    for in_place in [false, true] {
        let (mut scene, _) = proven(in_place);
        scene.set_shadow(1, ShadowState::Following);
        assert!(scene.next_step().is_none() && scene.is_waiting_for_proof());
        scene.set_shadow(1, ShadowState::Building);
        assert!(matches!(
            scene.next_step(),
            Some(UpgradeStep::Exchange { .. })
        ));
        scene.set_shadow(2, ShadowState::Failed);
        assert!(scene.next_step().is_none() && !scene.is_waiting_for_proof());
    }
}

#[test]
fn clients_wait_for_a_conversion_only_while_the_subscriber_has_all_wal() {
    let waits = |has, seconds| {
        let (mut scene, _) = proven(true);
        scene.receive_position(3, at(1, has, &[]), false);
        scene.set_shadow(3, ShadowState::Following);
        scene.since.phase = NOW - Duration::from_secs(seconds);
        scene.is_waiting_for_proof()
    };
    assert!(waits(STOPPED, 599) && !waits(STOPPED, 600));
    assert!(waits(STOPPED - 1, 14) && !waits(STOPPED - 1, 15));
}

#[test]
fn an_ineligible_subscriber_prevents_the_cutover() {
    let barred = |mut scene: Scene| {
        let subscriber = scene.state.members.get_mut(&name(3));
        subscriber.expect("a member").priority = 0;
        scene.next_step()
    };
    assert!(matches!(
        barred(preparing(true)),
        Some(UpgradeStep::End { .. })
    ));
    assert_eq!(barred(proven(true).0), None);
}

#[test]
fn a_failover_discards_the_shadows() {
    let mut scene = preparing(false);
    assert_eq!(scene.task(3, IDENTIFIER), ShadowTask::Subscriber);
    scene.promote_n3(true);
    assert!(!scene.upgrade().is_live());
    assert_eq!(scene.task(3, IDENTIFIER), ShadowTask::Remove);
}

#[test]
fn a_member_leaves_its_shadow_alone_until_the_data_is_in_place() {
    let mut scene = after_cutover();
    assert_eq!(scene.task(2, NEW), ShadowTask::Wait, "there is no primary");
    scene.apply(primary(3, 3, StartKind::Promotion, 2, 1, SHADOW_END));
    assert_eq!(scene.task(2, IDENTIFIER), ShadowTask::Wait);
    assert_eq!(scene.task(2, NEW), ShadowTask::Subscriber);
    assert_eq!(scene.task(1, NEW), ShadowTask::Follow);
}

#[test]
fn a_state_that_is_being_replayed_deletes_no_shadow() {
    let state = Scene::new().state;
    let task = |adopted, caught_up| {
        state.shadow_task(&name(3), Some(IDENTIFIER), Epoch(adopted), caught_up)
    };
    assert_eq!(task(1, true), ShadowTask::Remove);
    assert_eq!(task(2, true), ShadowTask::Wait);
    assert_eq!(task(0, false), ShadowTask::Wait, "its Raft store is new");
}

#[test]
fn former_data_is_stopped_and_exchanged_and_offered_to_no_reader_or_election() {
    let mut scene = after_cutover();
    scene.run_detached_standby(at(1, STOPPED, &[]));
    let report = scene.own_report();
    assert_eq!(report.wal_position, None);
    assert_eq!(report.reading, Some(ReadStatus::Refused));
    let stops = Action::Stop(StopMode::Immediate);
    assert!(scene.decide().actions.contains(&stops));
    scene.local.tree = Tree::Empty;
    assert_eq!(begun_jobs(&scene.decide()), [JobKind::Exchange]);
    scene.local.epochs.adopted = Epoch(9);
    assert_eq!(
        begun_jobs(&scene.decide()),
        [],
        "the state is being replayed"
    );
}

#[test]
fn former_data_shows_no_loss_while_it_is_exchanged() {
    let mut scene = after_cutover();
    let epoch = scene.state.epoch.0;
    scene.apply(primary(epoch, 3, StartKind::Promotion, 2, 1, SHADOW_END));
    scene.apply(opened(epoch, 2, Some(SHADOW_END)));
    scene.run_detached_standby(at(1, SHADOW_END + 0x1000, &[]));
    scene.local.tree = Tree::Empty;
    scene.local.begin_job(JobKind::Exchange, NOW);
    assert_eq!(scene.own_report().lost, None);
}

#[test]
fn a_lagging_shadow_is_not_elected_however_many_epochs_later() {
    let mut scene = after_cutover();
    for opens in [None, Some(false), Some(true)] {
        if let Some(opens) = opens {
            let (epoch, timeline) = (scene.state.epoch.0, scene.state.lineage.highest.0 + 1);
            scene.apply(primary(
                epoch,
                3,
                StartKind::Promotion,
                timeline,
                1,
                SHADOW_END,
            ));
            if opens {
                scene.apply(opened(epoch, timeline, Some(SHADOW_END)));
            }
            scene.revoke(expired());
            scene.set_reported_flush(epoch, SHADOW_END);
        }
        for (end, elected) in [(SHADOW_END - 1, None), (SHADOW_END, Some(name(2)))] {
            scene.receive_upgraded_position(2, end);
            let grant = &mut scene.peers.get_mut(&name(2)).expect("heard").report.grant;
            (grant.epoch, grant.remembers) = (scene.local.grant.epoch, true);
            assert_eq!(scene.elected().map(|(node, _)| node), elected, "{opens:?}");
        }
    }
}

#[test]
fn commits_wait_for_the_former_primary_whichever_shadow_takes_over() {
    let set = |names: [u64; 2]| SyncSet::new(names.map(name).to_vec(), 2, Method::Quorum);
    let (mut scene, _) = proven(false);
    scene.state.synchronous = Some(Synchronous {
        index: 0,
        in_force: InForce::settled(set([1, 3]).expect("valid")),
        is_guaranteed: true,
        since: String::new(),
    });
    scene.step(scene.next_step().expect("the exchange"));
    scene.apply(primary(3, 1, StartKind::Promotion, 2, 1, SHADOW_END));
    assert_eq!(scene.state.sync_set(), set([2, 3]).expect("valid"));
}

#[test]
fn the_cutover_needs_a_comparison_since_the_last_pause() {
    let mut scene = begun(false, Some(RowCheck::DEFAULT), false);
    assert_eq!(scene.next_step(), None);
    scene.verdict(true);
    assert!(matches!(
        scene.next_step(),
        Some(UpgradeStep::Cutover {
            compared: Some(_),
            ..
        })
    ));
    scene.operate(Change::Pause { until: None });
    scene.operate(Change::Resume);
    assert_eq!(scene.next_step(), None);
    scene.verdict(false);
    assert!(
        matches!(scene.next_step(), Some(UpgradeStep::End { why, .. }) if why.ends_with("table t"))
    );
}

#[test]
fn a_difference_found_while_clients_wait_prevents_the_cutover() {
    let (mut scene, _) = proven(false);
    let upgrade = scene.state.upgrade.as_mut().expect("under way");
    upgrade.comparison = Some(ComparisonRequest {
        index: upgrade.index,
        rows: RowCheck::DEFAULT,
    });
    scene.verdict(false);
    assert!(scene.next_step().is_none() && !scene.is_waiting_for_proof());
    scene.verdict(true);
    assert!(matches!(
        scene.next_step(),
        Some(UpgradeStep::Exchange { .. })
    ));
}

#[test]
fn a_retry_waits_longer_for_the_proof() {
    let (mut scene, _) = proven(false);
    scene.since.phase = NOW - Duration::from_secs(4);
    assert!(!scene.is_waiting_for_proof());
    scene.state.upgrade.as_mut().expect("under way").tries = 1;
    assert!(scene.is_waiting_for_proof());
}

#[test]
fn a_rehearsal_has_one_shadow_and_no_cutover() {
    let scene = begun(false, None, true);
    assert_eq!(scene.next_step(), None);
    let tasks = [2, 3].map(|who| scene.task(who, IDENTIFIER));
    assert_eq!(tasks, [ShadowTask::Remove, ShadowTask::Subscriber]);
}

/// n2 serves with the new version, and the shadows follow as the rollback path.
fn with_rollback_path() -> (Scene, u64) {
    let mut scene = preparing(false);
    let upgrade = scene.state.upgrade.as_mut().expect("under way");
    (upgrade.stage, upgrade.former) = (Stage::Switched, after_cutover().upgrade().former.clone());
    let index = upgrade.index;
    (scene, index)
}

#[test]
fn a_difference_refuses_the_rollback_and_keeps_its_path() {
    let (mut scene, index) = with_rollback_path();
    let rows = Some(RowCheck::DEFAULT);
    scene.step(UpgradeStep::Rollback {
        index,
        rows,
        accepted: AcceptedDifferences::default(),
    });
    scene.verdict(false);
    scene.step(scene.next_step().expect("the refusal"));
    assert_eq!(
        (&scene.upgrade().stage, scene.next_step()),
        (&Stage::Switched, None)
    );
    scene.step(UpgradeStep::Rollback {
        index,
        rows,
        accepted: AcceptedDifferences::default(),
    });
    assert_eq!(scene.next_step(), None, "the old verdict does not count");
}

#[test]
fn an_urgent_rollback_waits_for_replicas_only_in_strict_mode() {
    for (rows, mode, waits) in [
        (RowCheck::DEFAULT, SyncMode::Async, true),
        (RowCheck::SKIP, SyncMode::Async, false),
        (RowCheck::SKIP, SyncMode::Strict, true),
    ] {
        let ((mut scene, index), rows) = (with_rollback_path(), Some(rows));
        scene.state.settings.sync_mode = mode;
        scene.step(UpgradeStep::Rollback {
            index,
            rows,
            accepted: AcceptedDifferences::default(),
        });
        scene.set_shadow(2, ShadowState::Building);
        scene.verdict(true);
        assert_eq!(scene.next_step().is_none(), waits, "{rows:?} {mode:?}");
    }
}

#[test]
fn a_lost_rollback_path_is_recorded_until_it_is_accepted() {
    for fails in [false, true] {
        let (mut scene, index) = with_rollback_path();
        if fails {
            scene.set_shadow(3, ShadowState::Failed);
            scene.step(scene.next_step().expect("the end"));
        }
        assert_eq!(scene.state.lost_rollback.is_some(), fails);
        scene.step(UpgradeStep::Accept { index });
        assert!(scene.state.lost_rollback.is_none() && !scene.upgrade().is_live());
    }
}

#[test]
fn only_large_tables_with_a_key_are_sampled() {
    let check = RowCheck {
        large_tables: RowMethod::Sample,
        ..RowCheck::DEFAULT
    };
    assert_eq!(check.method(1 << 30, true), RowMethod::Sample);
    assert_eq!(check.method(1 << 30, false), RowMethod::Checksum);
    assert_eq!(check.method(1 << 20, true), RowMethod::Checksum);
    assert_eq!(RowCheck::SKIP.method(0, false), RowMethod::Skip);
}
