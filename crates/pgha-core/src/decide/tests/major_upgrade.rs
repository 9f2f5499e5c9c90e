//! A major upgrade. n2 is the primary at first, and n3 the subscriber.

use std::time::Duration;

use super::fixtures::{IDENTIFIER, at, begins, expired, name, opened, primary, report_of};
use super::scene::{NOW, Scene};
use crate::command::Command;
use crate::decide::*;
use crate::journal::Cause;
use crate::major_upgrade::{
    ComparisonRequest, RowCheck, RowMethod, Seal, Stage, Step, TwinReport, TwinState, TwinTask,
    Upgrade, Verdict,
};
use crate::operation::{Change, Order};
use crate::report::{Reading, ReleaseNote};
use crate::settings::SyncMode;
use crate::state::Synchronous;
use crate::sync::{InForce, Method, SyncSet};
use crate::{Epoch, Level, Lsn, StartKind, SystemIdentifier};

const NEW: SystemIdentifier = SystemIdentifier(88);
/// Where the primary stops.
const STOPPED: u64 = 0x5000;
/// Where the subscriber's shadow stops.
const SEALED: u64 = 0x3000;

impl Scene {
    fn step(&mut self, step: Step) {
        self.operate(Change::Upgrade(step));
    }

    /// The subscriber answers the current comparison request.
    fn verdict(&mut self, equal: bool) {
        let request = self.upgrade().comparison.expect("requested").index;
        let lead = self.upgrade().lead.clone();
        let report = &mut self.peers.get_mut(&lead).expect("heard").report;
        let text = "table t".to_owned();
        report.twin.as_mut().expect("a twin").verdict = Some(Verdict {
            request,
            equal,
            text,
        });
    }

    fn operate(&mut self, change: Change) {
        self.apply(Command::Order(Order {
            by: String::new(),
            at: String::new(),
            change,
        }));
    }

    fn upgrade(&self) -> &Upgrade {
        self.state.upgrade.as_ref().expect("under way")
    }

    /// Sets the state of a member's shadow.
    fn twin(&mut self, who: u64, state: TwinState) {
        let twin = Some(TwinReport {
            index: self.upgrade().index,
            state,
            system_identifier: Some(NEW),
            text: String::new(),
            verdict: None,
        });
        if who == 1 {
            self.local.twin = twin;
            return;
        }
        let known = self.peers.remove(&name(who)).map(|heard| heard.report);
        let mut report = known.unwrap_or_else(|| report_of(who));
        report.twin = twin;
        self.hears(report);
    }

    fn next_step(&self) -> Option<Step> {
        let step = |action| match action {
            Action::Propose(command) => match *command {
                Command::Order(Order {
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
    fn stands_anew(&mut self, who: u64, end: u64) {
        self.stands(who, at(1, end, &[]), false);
        let heard = self.peers.get_mut(&name(who)).expect("heard");
        heard.report.system_identifier = Some(NEW);
    }

    fn waits_for_seal(&self) -> bool {
        let cluster = self.decide().why.cluster;
        cluster.is_some_and(|(reason, _)| reason == Reason::VersionChanges)
    }

    fn task(&self, who: u64, data: SystemIdentifier) -> TwinTask {
        let adopted = self.local.adopted;
        self.state.twin_task(&name(who), Some(data), adopted, true)
    }
}

fn preparing(in_place: bool) -> Scene {
    begun(in_place, None, false)
}

fn begun(in_place: bool, rows: Option<RowCheck>, rehearsal: bool) -> Scene {
    let mut scene = Scene::new();
    scene.state.level = Level::FOURTH;
    scene.since.phase = NOW;
    scene.step(Step::Begin {
        epoch: Epoch(1),
        from: 15,
        to: 18,
        lead: name(3),
        in_place,
        rows,
        rehearsal,
    });
    (1..=3).for_each(|who| scene.twin(who, TwinState::Following));
    scene
}

/// The primary has just stopped, and the shadows have everything that it wrote.
fn sealed(in_place: bool) -> (Scene, Seal) {
    let mut scene = preparing(in_place);
    scene.step(scene.next_step().expect("the switch"));
    scene.revoke(Cause::Switchover);
    scene.since.phase = NOW;
    scene.was_told(1, STOPPED);
    scene.local.grant.released = Some(ReleaseNote {
        why: String::new(),
        shutdown_lsn: Some(Lsn(STOPPED)),
        steps: Vec::new(),
    });
    let seal = Seal {
        revoke: scene.index,
        has: (TimelineId(1), Lsn(STOPPED)),
        system_identifier: NEW,
        end: (TimelineId(1), Lsn(SEALED)),
    };
    scene.stands(2, at(1, STOPPED, &[]), true);
    scene.stands(3, at(1, STOPPED, &[]), false);
    (1..=2).for_each(|who| scene.twin(who, TwinState::Holds(Lsn(SEALED))));
    scene.twin(3, TwinState::Sealed(seal));
    (scene, seal)
}

fn exchanged() -> Scene {
    let (mut scene, _) = sealed(false);
    scene.step(scene.next_step().expect("the exchange"));
    scene.since.phase = NOW - Duration::from_secs(10);
    scene.peers.clear();
    scene
}

#[test]
fn the_primary_is_asked_to_stop_once_every_twin_keeps_up() {
    let mut scene = preparing(false);
    assert!(matches!(scene.next_step(), Some(Step::Switch { .. })));
    scene.twin(2, TwinState::Building);
    assert_eq!(scene.next_step(), None);
    scene.twin(2, TwinState::Failed);
    assert!(matches!(scene.next_step(), Some(Step::End { .. })));
}

#[test]
fn only_a_seal_of_this_stop_with_all_wal_lets_the_twins_take_over() {
    let (mut scene, seal) = sealed(false);
    assert!(matches!(scene.next_step(), Some(Step::Exchange { .. })));
    for (revoke, timeline, has) in [
        (seal.revoke, 1, STOPPED - 1),
        (seal.revoke, 2, STOPPED),
        (seal.revoke - 1, 1, STOPPED),
    ] {
        let has = (TimelineId(timeline), Lsn(has));
        let seal = Seal {
            revoke,
            has,
            ..seal
        };
        scene.twin(3, TwinState::Sealed(seal));
        assert_eq!(scene.next_step(), None, "{seal:?}");
    }
}

#[test]
fn a_twin_that_lags_holds_up_the_exchange_until_the_same_primary_goes_on() {
    let (mut scene, _) = sealed(false);
    scene.twin(2, TwinState::Holds(Lsn(SEALED - 1)));
    assert_eq!((scene.next_step(), scene.elects()), (None, None));
    scene.since.phase = NOW - Duration::from_secs(3);
    let again = scene.names().expect("the election goes on");
    assert_eq!((&again.node, again.kind), (&name(2), StartKind::Restart));
    scene.apply(Command::Primary(again));
    let upgrade = scene.upgrade();
    assert_eq!((&upgrade.stage, upgrade.tries), (&Stage::Preparing, 1));
}

#[test]
fn the_new_version_takes_over_only_with_a_replica_also_in_place() {
    for in_place in [false, true] {
        let (mut scene, _) = sealed(in_place);
        scene.twin(1, TwinState::Following);
        assert!(scene.next_step().is_none() && scene.waits_for_seal());
        scene.twin(1, TwinState::Building);
        assert!(matches!(scene.next_step(), Some(Step::Exchange { .. })));
        scene.twin(2, TwinState::Failed);
        assert!(scene.next_step().is_none() && !scene.waits_for_seal());
    }
}

#[test]
fn clients_wait_for_a_conversion_only_while_the_lead_has_all_wal() {
    let waits = |has, seconds| {
        let (mut scene, _) = sealed(true);
        scene.stands(3, at(1, has, &[]), false);
        scene.twin(3, TwinState::Following);
        scene.since.phase = NOW - Duration::from_secs(seconds);
        scene.waits_for_seal()
    };
    assert!(waits(STOPPED, 599) && !waits(STOPPED, 600));
    assert!(waits(STOPPED - 1, 14) && !waits(STOPPED - 1, 15));
}

#[test]
fn the_twins_of_a_lead_that_no_election_would_choose_do_not_take_over() {
    let barred = |mut scene: Scene| {
        let lead = scene.state.members.get_mut(&name(3));
        lead.expect("a member").priority = 0;
        scene.next_step()
    };
    assert!(matches!(barred(preparing(true)), Some(Step::End { .. })));
    assert_eq!(barred(sealed(true).0), None);
}

#[test]
fn the_twins_end_with_another_primary() {
    let mut scene = preparing(false);
    assert_eq!(scene.task(3, IDENTIFIER), TwinTask::Lead);
    scene.promote_n3(true);
    assert!(!scene.upgrade().is_live());
    assert_eq!(scene.task(3, IDENTIFIER), TwinTask::Remove);
}

#[test]
fn a_member_leaves_its_twin_alone_until_the_data_is_in_place() {
    let mut scene = exchanged();
    assert_eq!(scene.task(2, NEW), TwinTask::Wait, "there is no primary");
    scene.apply(primary(3, 3, StartKind::Promotion, 2, 1, SEALED));
    assert_eq!(scene.task(2, IDENTIFIER), TwinTask::Wait);
    assert_eq!(scene.task(2, NEW), TwinTask::Lead);
    assert_eq!(scene.task(1, NEW), TwinTask::Follow);
}

#[test]
fn a_state_that_is_being_replayed_deletes_no_twin() {
    let state = Scene::new().state;
    let task =
        |adopted, caught_up| state.twin_task(&name(3), Some(IDENTIFIER), Epoch(adopted), caught_up);
    assert_eq!(task(1, true), TwinTask::Remove);
    assert_eq!(task(2, true), TwinTask::Wait);
    assert_eq!(task(0, false), TwinTask::Wait, "its Raft store is new");
}

#[test]
fn former_data_is_stopped_and_exchanged_and_offered_to_no_reader_or_election() {
    let mut scene = exchanged();
    scene.settled(at(1, STOPPED, &[]));
    let report = scene.tells();
    assert_eq!(report.standing, None);
    assert_eq!(report.reading, Some(Reading::Refused));
    let stops = Action::Stop(StopMode::Immediate);
    assert!(scene.decide().actions.contains(&stops));
    scene.local.tree = Tree::Empty;
    assert_eq!(begins(&scene.decide()), [JobKind::Exchange]);
    scene.local.adopted = Epoch(9);
    assert_eq!(begins(&scene.decide()), [], "the state is being replayed");
}

#[test]
fn former_data_shows_no_loss_while_it_is_exchanged() {
    let mut scene = exchanged();
    let epoch = scene.state.epoch.0;
    scene.apply(primary(epoch, 3, StartKind::Promotion, 2, 1, SEALED));
    scene.apply(opened(epoch, 2, Some(SEALED)));
    scene.settled(at(1, SEALED + 0x1000, &[]));
    scene.local.tree = Tree::Empty;
    scene.local.begins(JobKind::Exchange, NOW);
    assert_eq!(scene.tells().lost, None);
}

#[test]
fn a_twin_that_lags_is_not_elected_however_many_epochs_later() {
    let mut scene = exchanged();
    for opens in [None, Some(false), Some(true)] {
        if let Some(opens) = opens {
            let (epoch, timeline) = (scene.state.epoch.0, scene.state.lineage.highest.0 + 1);
            scene.apply(primary(epoch, 3, StartKind::Promotion, timeline, 1, SEALED));
            if opens {
                scene.apply(opened(epoch, timeline, Some(SEALED)));
            }
            scene.revoke(expired());
            scene.was_told(epoch, SEALED);
        }
        for (end, elected) in [(SEALED - 1, None), (SEALED, Some(name(2)))] {
            scene.stands_anew(2, end);
            let grant = &mut scene.peers.get_mut(&name(2)).expect("heard").report.grant;
            (grant.epoch, grant.remembers) = (scene.local.grant.epoch, true);
            assert_eq!(scene.elects().map(|(node, _)| node), elected, "{opens:?}");
        }
    }
}

#[test]
fn commits_wait_for_the_former_primary_whichever_twin_takes_over() {
    let set = |names: [u64; 2]| SyncSet::new(names.map(name).to_vec(), 2, Method::Quorum);
    let (mut scene, _) = sealed(false);
    scene.state.synchronous = Some(Synchronous {
        index: 0,
        in_force: InForce::settled(set([1, 3]).expect("valid")),
        is_promised: true,
        since: String::new(),
    });
    scene.step(scene.next_step().expect("the exchange"));
    scene.apply(primary(3, 1, StartKind::Promotion, 2, 1, SEALED));
    assert_eq!(scene.state.sync_set(), set([2, 3]).expect("valid"));
}

#[test]
fn the_cutover_needs_a_comparison_since_the_last_pause() {
    let mut scene = begun(false, Some(RowCheck::DEFAULT), false);
    assert_eq!(scene.next_step(), None);
    scene.verdict(true);
    assert!(matches!(
        scene.next_step(),
        Some(Step::Switch {
            compared: Some(_),
            ..
        })
    ));
    scene.operate(Change::Pause { until: None });
    scene.operate(Change::Resume);
    assert_eq!(scene.next_step(), None);
    scene.verdict(false);
    assert!(matches!(scene.next_step(), Some(Step::End { why, .. }) if why.ends_with("table t")));
}

#[test]
fn a_difference_found_while_clients_wait_prevents_the_exchange() {
    let (mut scene, _) = sealed(false);
    let upgrade = scene.state.upgrade.as_mut().expect("under way");
    upgrade.comparison = Some(ComparisonRequest {
        index: upgrade.index,
        rows: RowCheck::DEFAULT,
    });
    scene.verdict(false);
    assert!(scene.next_step().is_none() && !scene.waits_for_seal());
    scene.verdict(true);
    assert!(matches!(scene.next_step(), Some(Step::Exchange { .. })));
}

#[test]
fn a_later_try_waits_longer_for_the_seal() {
    let (mut scene, _) = sealed(false);
    scene.since.phase = NOW - Duration::from_secs(4);
    assert!(!scene.waits_for_seal());
    scene.state.upgrade.as_mut().expect("under way").tries = 1;
    assert!(scene.waits_for_seal());
}

#[test]
fn a_rehearsal_has_one_twin_and_no_cutover() {
    let scene = begun(false, None, true);
    assert_eq!(scene.next_step(), None);
    let tasks = [2, 3].map(|who| scene.task(who, IDENTIFIER));
    assert_eq!(tasks, [TwinTask::Remove, TwinTask::Lead]);
}

/// n2 serves with the new version, and the shadows follow as the rollback path.
fn with_rollback_path() -> (Scene, u64) {
    let mut scene = preparing(false);
    let upgrade = scene.state.upgrade.as_mut().expect("under way");
    (upgrade.stage, upgrade.former) = (Stage::Switched, exchanged().upgrade().former.clone());
    let index = upgrade.index;
    (scene, index)
}

#[test]
fn a_difference_refuses_the_rollback_and_keeps_its_path() {
    let (mut scene, index) = with_rollback_path();
    let rows = Some(RowCheck::DEFAULT);
    scene.step(Step::Back { index, rows });
    scene.verdict(false);
    scene.step(scene.next_step().expect("the refusal"));
    assert_eq!(
        (&scene.upgrade().stage, scene.next_step()),
        (&Stage::Switched, None)
    );
    scene.step(Step::Back { index, rows });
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
        scene.step(Step::Back { index, rows });
        scene.twin(2, TwinState::Building);
        scene.verdict(true);
        assert_eq!(scene.next_step().is_none(), waits, "{rows:?} {mode:?}");
    }
}

#[test]
fn a_lost_rollback_path_is_recorded_until_it_is_accepted() {
    for fails in [false, true] {
        let (mut scene, index) = with_rollback_path();
        if fails {
            scene.twin(3, TwinState::Failed);
            scene.step(scene.next_step().expect("the end"));
        }
        assert_eq!(scene.state.lost_rollback.is_some(), fails);
        scene.step(Step::Accept { index });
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
