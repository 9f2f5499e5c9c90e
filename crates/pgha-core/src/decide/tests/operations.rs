//! Operations end on evidence, exclude each other by name, and keep declared slots (P17).

use std::time::Duration;

use super::fixtures::{at, name, report_of, serving_primary};
use super::maintenance::{following, proposal};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::journal::Cause;
use crate::operation::{
    Change, Maintenance, Outcome, OutcomeKind, Record, RefusalCode, RequestId, RequestState,
    Transition, Update,
};
use crate::report::{MemberReport, MemberState, OperationEvidence, Processes, ReleaseNote, Role};
use crate::steps::{Requested, RollingRestart, task};
use crate::{Command, Epoch, Nonce, Refusal, StartKind};

const STANDBY: Tree = Tree::Standby {
    since: NOW,
    pinned: None,
};

pub(super) fn requested(id: &str) -> Requested {
    Requested {
        id: id.into(),
        by: "ann".to_owned(),
        at: String::new(),
    }
}

pub(super) fn start(record: Record, change: Option<Change>) -> Command {
    Command::Track(Box::new(Update::start(record, change)))
}

/// n2 is the primary, and n1 and n3 stream from it. Their reports are always up to date.
pub(super) fn cluster() -> Scene {
    let mut scene = following();
    let evidence = |processes| OperationEvidence {
        index: u64::MAX,
        processes,
        ..OperationEvidence::default()
    };
    scene.receive(MemberReport {
        role: Role::Primary,
        state: MemberState::Running,
        evidence: evidence(Processes::Primary),
        ..serving_primary()
    });
    scene.receive(MemberReport {
        role: Role::Replica,
        state: MemberState::Streaming,
        evidence: evidence(Processes::Standby),
        ..report_of(3)
    });
    scene
}

impl Scene {
    fn peer(&mut self, who: u64) -> &mut MemberReport {
        &mut self.peers.get_mut(&name(who)).expect("a peer").report
    }

    pub(super) fn evidence(&mut self, who: u64) -> &mut OperationEvidence {
        &mut self.peer(who).evidence
    }

    /// Commits updates and takes requests until none is left. Returns operation `a`.
    pub(super) fn settle(&mut self) -> Record {
        for _ in 0..10 {
            for action in self.decide().actions {
                match action {
                    Action::Maintain(id, kind) => self.local.request_maintenance(id, kind),
                    Action::Withdraw(id) => self.local.requests.withdraw(&id),
                    Action::Propose(command) if matches!(*command, Command::Track(_)) => {
                        self.apply(*command);
                    }
                    _ => {}
                }
            }
        }
        self.state
            .operations
            .get(&"a".into())
            .expect("recorded")
            .clone()
    }

    fn stay_blocked(&mut self, seconds: u64) {
        let blocked = self.decide().blocked;
        for second in 0..=seconds {
            self.local
                .leader
                .blocked
                .record(&blocked, NOW + Duration::from_secs(second));
        }
    }

    pub(super) fn assert_ends(&mut self, kind: OutcomeKind, reason: &str) -> String {
        let outcome = self.settle().outcome.expect("it has ended");
        assert_eq!(
            (outcome.kind, outcome.reason.as_deref()),
            (kind, Some(reason)),
            "{outcome:?}"
        );
        outcome.text
    }

    fn start_switchover(&mut self) {
        let primary = self.state.primary().expect("a primary");
        self.apply(start(
            requested("a").switchover(primary, Some(name(3))),
            None,
        ));
    }

    fn replace_data(&mut self, kind: JobKind) {
        self.local.begin_job(kind, NOW);
        self.local.finish_job(JobDone::Replaced {
            lost: None,
            commits: None,
            rewound: None,
        });
    }
}

fn maintaining(who: u64, kind: Maintenance) -> Scene {
    let mut scene = cluster();
    scene.apply(start(requested("a").maintenance(&name(who), kind), None));
    scene.settle();
    scene
}

fn clone_job() -> JobKind {
    JobKind::Clone {
        from: name(2),
        epoch: Epoch(1),
    }
}

#[test]
fn only_a_clone_completes_a_reinit() {
    let mut scene = maintaining(1, Maintenance::Reinit);
    scene
        .local
        .request_maintenance(RequestId::unrecorded("b"), Maintenance::Restart);
    assert_eq!(scene.local.requests.all()[1].state, RequestState::Busy);
    scene.local.record_start(STANDBY);
    scene.replace_data(JobKind::Rewind {
        from: name(2),
        epoch: Epoch(1),
    });
    assert_eq!(scene.settle().finished, []);
    scene.replace_data(clone_job());
    assert_eq!(scene.settle().finished.len(), 1);
}

#[test]
fn a_primary_without_a_report_is_not_said_to_refuse_writes() {
    let (state, reports) = (&cluster().state, Vec::new());
    let view = crate::steps::View { state, reports };
    let text = view.serving_primary().expect_err("unknown").text;
    assert!(text.starts_with("the primary n2 is unreachable"), "{text}");
}

#[test]
fn a_conflict_is_refused_by_name() {
    let mut scene = maintaining(1, Maintenance::Reinit);
    let restart = |who| {
        start(
            requested("b").maintenance(&name(who), Maintenance::Restart),
            None,
        )
    };
    let refused = scene.state.apply(99, &restart(1));
    assert!(
        matches!(&refused, Err(Refusal::Conflict(text)) if text.contains("operation a (re-clone of n1")),
        "{refused:?}"
    );
    scene.apply(restart(3));
}

#[test]
fn a_promotion_ends_a_pending_restart() {
    let mut scene = maintaining(1, Maintenance::Restart);
    scene.local.assume_primary(Epoch(1), NOW);
    scene.assert_ends(OutcomeKind::Refused, "is_primary");
    scene
        .local
        .request_maintenance(RequestId::unrecorded("b"), Maintenance::Restart);
    assert_eq!(scene.local.requests.pending(), None);
}

#[test]
fn a_new_sidecar_is_asked_again_but_never_obeys_the_old_request() {
    let mut scene = maintaining(3, Maintenance::Reinit);
    assert_eq!(scene.state.operations.request_for(&name(3), Nonce(9)), None);
    scene.peer(3).nonce = Nonce(9);
    assert_eq!(scene.settle().retries, 1);
    assert!(
        scene
            .state
            .operations
            .request_for(&name(3), Nonce(9))
            .is_some()
    );
}

#[test]
fn canceling_a_reinit_cancels_its_clone() {
    let mut scene = maintaining(1, Maintenance::Reinit);
    scene.local.begin_job(clone_job(), NOW);
    let cancel = Update::of(
        &scene.settle(),
        String::new(),
        Transition::Cancel("bob".to_owned()),
        None,
    );
    scene.apply(Command::Track(Box::new(cancel)));
    scene.apply(proposal(&scene).expect("the end"));
    assert!(scene.decide().actions.contains(&Action::CancelJob));
    scene.assert_ends(OutcomeKind::Failed, "canceled");
    assert_eq!(scene.local.requests.pending(), None);
}

#[test]
fn a_rolling_restart_spares_the_last_replica_and_says_what_it_did() {
    let plan = RollingRestart {
        replicas: vec![name(1), name(3)],
        ..RollingRestart::default()
    };
    let begin = start(requested("a").rolling_restart(&plan, None), None);
    let mut scene = cluster();
    scene.peers.remove(&name(3));
    scene.apply(begin.clone());
    scene.stay_blocked(120);
    scene.assert_ends(OutcomeKind::Refused, "unreachable");
    assert_eq!(scene.local.requests.all(), []);

    let mut scene = cluster();
    scene.apply(begin);
    scene.settle();
    scene.local.record_start(STANDBY);
    scene.local = Local {
        requests: scene.local.requests,
        ..cluster().local
    };
    scene.peers.remove(&name(3));
    scene.settle();
    scene.stay_blocked(120);
    let text = scene.assert_ends(OutcomeKind::Failed, "unreachable");
    assert!(
        text.contains("already done: PostgreSQL on n1 was restarted"),
        "{text}"
    );
}

fn start_change(scene: &mut Scene, change: Change) {
    let view = crate::steps::View {
        state: &scene.state,
        reports: Vec::new(),
    };
    let record = view.plan_change(requested("a").record("", ""), &change);
    scene.apply(start(record, Some(change)));
}

#[test]
fn a_stop_needs_a_later_report_without_processes() {
    let mut scene = cluster();
    start_change(&mut scene, Change::Stop([name(3)].into()));
    scene.peer(3).state = MemberState::Stopped;
    assert_eq!(scene.settle().outcome, None);
    (scene.evidence(3).processes, scene.evidence(3).index) = (Processes::None, 0);
    assert_eq!(scene.settle().outcome, None);
    scene.evidence(3).index = scene.index;
    assert_eq!(
        scene.settle().outcome.map(|it| it.kind),
        Some(OutcomeKind::Done)
    );
}

#[test]
fn a_stop_fails_if_a_restore_starts_the_member_meanwhile() {
    let mut scene = cluster();
    start_change(&mut scene, Change::Stop([name(3)].into()));
    let member = scene.state.members.get_mut(&name(3)).expect("a member");
    member.tags.stopped = false;
    scene.evidence(3).processes = Processes::None;
    scene.assert_ends(OutcomeKind::Failed, "changed_meanwhile");
}

#[test]
fn a_start_fails_if_the_replica_exits_while_it_catches_up() {
    let mut scene = cluster();
    start_change(&mut scene, Change::Start([name(3)].into()));
    scene.evidence(3).index = scene.index;
    (scene.peer(3).replayed, scene.peer(3).catches_up) = (Some(crate::Lsn(1)), true);
    assert_eq!(scene.settle().outcome, None);
    scene.peer(3).state = MemberState::Failed;
    scene.stay_blocked(45);
    scene.assert_ends(OutcomeKind::Failed, "not_streaming");
}

#[test]
fn starting_the_primary_of_a_paused_cluster_begins_an_election() {
    let mut scene = cluster();
    scene.state.paused = true;
    scene.local.grant.epoch = Epoch(1);
    scene.local.grant.released = Some(ReleaseNote {
        why: String::new(),
        shutdown_lsn: None,
        steps: Vec::new(),
    });
    assert_eq!(proposal(&scene), None);
    start_change(&mut scene, Change::Start([name(2)].into()));
    assert!(matches!(proposal(&scene), Some(Command::Revoke(_))));
}

#[test]
fn an_election_in_a_paused_cluster_starts_no_server_that_was_stopped_manually() {
    let mut scene = cluster();
    scene.revoke(Cause::Switchover);
    (scene.local.tree, scene.local.last_run.left_stopped) = (Tree::Empty, true);
    for is_paused in [true, false] {
        scene.state.paused = is_paused;
        let actions = scene.decide().actions;
        let starts = actions
            .iter()
            .any(|it| matches!(it, Action::StartStandby { .. }));
        assert_eq!(starts, !is_paused, "{actions:?}");
    }
}

fn with_slot() -> Scene {
    let mut scene = cluster();
    scene.evidence(2).needed_slots.insert("cdc".to_owned());
    scene
}

#[test]
fn a_switchover_without_a_slot_copy_is_refused_in_the_end() {
    let mut scene = with_slot();
    scene.start_switchover();
    assert_eq!(scene.settle().outcome, None);
    scene.stay_blocked(45);
    let text = scene.assert_ends(OutcomeKind::Refused, "slot_not_ready");
    assert!(
        text.contains("cdc") && text.contains("--allow-slot-loss"),
        "{text}"
    );
    assert_eq!(scene.state.handover, None);
}

#[test]
fn a_target_that_loses_its_slot_copy_is_not_elected() {
    let mut scene = with_slot();
    scene.start_switchover();
    scene.evidence(3).usable_slots.insert("cdc".to_owned());
    scene.settle();
    assert!(scene.state.handover.is_some());
    scene.local.data = Data::Missing;
    scene.revoke(Cause::Switchover);
    scene.set_reported_flush(1, 0x1000);
    scene.receive_position(2, at(1, 0x1000, &[]), true);
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    scene.evidence(3).usable_slots.insert("cdc".to_owned());
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
    scene.evidence(3).usable_slots.clear();
    assert_eq!(scene.elected(), Some((name(2), StartKind::Restart)));

    scene.apply(proposal(&scene).expect("the primary"));
    scene.apply(super::fixtures::opened(2, 1, None));
    let text = scene.assert_ends(OutcomeKind::Failed, "failed");
    assert!(
        text.starts_with("n3 could not become primary; n2 is primary"),
        "{text}"
    );
}

#[test]
fn a_shutdown_waits_for_a_slot_copy_but_not_for_long() {
    let target = |scene: &Scene| match proposal(scene)? {
        Command::Handover { target, .. } => Some(target),
        _ => None,
    };
    let mut scene = with_slot();
    scene.peer(2).shutting_down = true;
    assert_eq!(target(&scene), None);
    scene.evidence(3).usable_slots.insert("cdc".to_owned());
    assert_eq!(target(&scene), Some(Some(name(3))));
    scene.evidence(3).usable_slots.clear();
    scene.stay_blocked(10);
    assert_eq!(target(&scene), Some(None));
}

#[test]
fn records_are_bounded_and_an_outcome_is_final() {
    let mut scene = maintaining(3, Maintenance::Reinit);
    for number in 0..300 {
        scene.apply(start(
            requested(&number.to_string()).record("pause", ""),
            None,
        ));
    }
    assert_eq!(scene.state.operations.records.len(), 101);
    let record = scene.settle();
    let end = |text: &str| {
        start(
            Record {
                outcome: Some(Outcome::done(text.to_owned())),
                ..record.clone()
            },
            None,
        )
    };
    scene.apply(end("first"));
    assert_eq!(
        scene.state.apply(999, &end("second")),
        Err(Refusal::Unchanged)
    );
    assert_eq!(
        scene.settle().outcome,
        Some(Outcome::done("first".to_owned()))
    );
}

#[test]
fn a_removed_member_stops_its_task_and_reports_no_success() {
    let (mut state, id) = (cluster().state, "a".into());
    let backup = Record::new("a".into(), "backup", "backup", String::new(), String::new());
    state.operations.records.push(backup);
    let done = Outcome::done("backed up".to_owned());
    let removal = Command::Operation(crate::operation::Operation {
        by: String::new(),
        at: String::new(),
        change: Change::Remove {
            name: name(3),
            raft_id: crate::RaftId(3),
            may_return: false,
        },
    });
    state.apply(100, &removal).expect("removed");

    let stop = task::stop_reason(&state, &id, &name(3)).expect("it stops");
    assert_eq!(stop.kind, OutcomeKind::Failed);
    assert_eq!(task::reported_outcome(&state, &name(3), &done), stop);
    assert_eq!(task::stop_reason(&state, &id, &name(1)), None);
    assert_eq!(task::reported_outcome(&state, &name(1), &done), done);
}

#[test]
fn only_a_failure_of_a_task_is_final_before_it_is_recorded() {
    let (mut state, id) = (cluster().state, "a".into());
    let done = Outcome::done("backed up".to_owned());
    let failed = Outcome::failed(RefusalCode::Interrupted, "restarted".to_owned());
    for (recorded, is_done) in [(None, false), (Some(&failed), false), (Some(&done), true)] {
        state.operations.records = vec![Record {
            outcome: recorded.cloned(),
            ..Record::new("a".into(), "backup", "backup", String::new(), String::new())
        }];
        assert_eq!(task::is_final(&state, &id, &done), is_done);
        assert_eq!(task::is_final(&state, &id, &failed), !is_done);
    }
}
