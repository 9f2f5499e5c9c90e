//! While its data is being replaced, a member neither starts PostgreSQL nor reports a WAL position,
//! whatever happens to the cluster.

use super::fixtures::{at, begun_jobs, cluster, expired, held, name, primary, report_of};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::journal::LostRange;
use crate::operation::{Maintenance, RequestId};
use crate::report::{MemberState, SlotReport};
use crate::{Epoch, Lsn, Mono, Nonce, Reason, StartKind, TimelineId};

/// n3 serves on timeline 2, has checkpointed there, and is reachable.
fn behind_n3() -> Scene {
    let mut scene = Scene::new();
    scene.promote_n3(true);
    let mut serving = report_of(3);
    serving.gate_open = Some(scene.state.epoch);
    serving.clone_turn = Some(name(1));
    serving.checkpointed = Some(TimelineId(2));
    scene.receive(serving);
    scene.raft.leads = false;
    scene.local.tree = Tree::Empty;
    scene
}

fn begin_decided_job(scene: &mut Scene) -> JobKind {
    let kind = begun_jobs(&scene.decide()).pop().expect("a job");
    scene.local.begin_job(kind.clone(), NOW);
    kind
}

fn diverged() -> Scene {
    let mut scene = behind_n3();
    scene.local.wal.settled = Some(at(1, 0x2000, &[]));
    if let Some(entry) = scene.state.journal.last_mut() {
        entry.lost = Some(LostRange {
            from: Lsn(0x1000),
            to: Lsn(0x2000),
            is_final: true,
        });
    }
    scene
}

fn rewinding() -> Scene {
    let mut scene = diverged();
    let kind = begin_decided_job(&mut scene);
    assert!(matches!(kind, JobKind::Rewind { .. }), "{kind:?}");
    scene
}

fn cloning() -> Scene {
    let mut scene = behind_n3();
    scene.run_detached_standby(at(2, 0x1500, &[2]));
    scene.local.tree = Tree::Empty;
    let slot = SlotReport {
        name: slot_name(TimelineId(2), &name(1)),
        restart_lsn: Some(Lsn(0x1600)),
        lost: true,
    };
    scene.peers.get_mut(&name(3)).expect("heard").report.slots = vec![slot];
    let kind = begin_decided_job(&mut scene);
    assert!(matches!(kind, JobKind::Clone { .. }), "{kind:?}");
    scene
}

fn initializing() -> Scene {
    let mut scene = behind_n3();
    scene.local.data = Data::Missing;
    scene.local.begin_job(JobKind::Initialize, NOW);
    scene
}

fn with_every_job() -> [Scene; 3] {
    [rewinding(), cloning(), initializing()]
}

fn starts(decision: &Decision) -> bool {
    decision.actions.iter().any(|action| {
        matches!(
            action,
            Action::StartStandby { .. } | Action::StartAttached(_) | Action::StartPrimary(_)
        )
    })
}

/// Everything that may happen to the cluster meanwhile.
const CHANGES: [fn(&mut Scene); 5] = [
    |_| {},
    |scene| scene.revoke(expired()),
    |scene| scene.raft.quorum = false,
    |scene| primary_next(scene, 2),
    |scene| primary_next(scene, 1),
];

/// A new epoch, whose lease this member holds where it is the primary's.
fn primary_next(scene: &mut Scene, who: u64) {
    scene.revoke(expired());
    let epoch = scene.state.epoch.0;
    scene.apply(primary(epoch, who, StartKind::Promotion, 3, 2, 0x3000));
    scene.local.lease = held(epoch);
}

#[test]
fn nothing_is_started_on_data_that_is_being_replaced() {
    for (number, change) in CHANGES.iter().enumerate() {
        for mut scene in with_every_job() {
            change(&mut scene);
            let job = scene.local.job.clone();
            let decision = scene.decide();
            assert!(
                !starts(&decision),
                "change {number}, {job:?}: {:?}",
                decision.actions
            );
            // Not even if the directory was mistaken for valid data meanwhile.
            scene.local.data = Data::Cluster(cluster());
            let decision = scene.decide();
            assert!(
                !starts(&decision),
                "change {number}, {job:?} over good data: {:?}",
                decision.actions
            );
        }
    }
}

#[test]
fn a_lease_holder_does_not_start_on_data_that_is_being_replaced() {
    let mut scene = Scene::new();
    scene.me.name = name(2);
    scene.me.nonce = Nonce(2);
    scene.raft.leads = false;
    scene.local.lease = held(1);
    scene.local.tree = Tree::Empty;
    assert!(starts(&scene.decide()));
    scene.local.begin_job(JobKind::Initialize, NOW);
    scene.local.data = Data::Cluster(cluster());
    assert!(!starts(&scene.decide()));
}

#[test]
fn a_member_that_replaces_its_data_reports_no_position() {
    for mut scene in with_every_job() {
        scene.revoke(expired());
        assert_eq!(scene.own_report().wal_position, None);
        assert_eq!(
            scene.own_report().system_identifier,
            None,
            "nothing to tell of"
        );
    }
    // Not even if a standby was started on the data anyway.
    let mut scene = cloning();
    scene.revoke(expired());
    scene.local.record_start(Tree::Standby {
        since: NOW,
        pinned: None,
    });
    scene.local.data = Data::Cluster(cluster());
    assert_eq!(scene.own_report().wal_position, None);
}

#[test]
fn an_inspection_from_before_the_job_is_ignored() {
    let mut scene = rewinding();
    scene.local.set_data(Data::Cluster(cluster()));
    assert_eq!(scene.local.data, Data::Unfinished);
}

#[test]
fn a_cancelled_job_is_there_until_it_has_ended() {
    for mut scene in [rewinding(), cloning()] {
        primary_next(&mut scene, 2);
        scene.local.lease = LeaseView::default();
        assert_eq!(scene.decide().actions, [Action::CancelJob]);
        assert!(scene.local.cancel_job());
        assert!(!scene.local.cancel_job(), "cancelled before");
        assert_eq!(scene.decide().actions, [], "it may still write");
        scene.local.fail_job("it was cancelled".to_owned(), NOW);
        assert_eq!(
            scene.local.faults.job, None,
            "what was cancelled did not fail"
        );
        assert_eq!(scene.local.data_replacement_job(), None);
        scene.local.set_data(Data::Cluster(cluster()));
        scene.local.wal.settled = Some(at(2, 0x1500, &[2]));
        assert!(starts(&scene.decide()));
    }
}

#[test]
fn a_job_that_replaces_no_data_is_cancelled_at_once() {
    let mut scene = Scene::new();
    scene.local.begin_job(JobKind::DetachAndReadEnd, NOW);
    assert!(scene.local.cancel_job());
    assert_eq!(scene.local.job, None);
    assert!(!scene.local.cancel_job());
}

#[test]
fn status_shows_the_job_and_its_progress() {
    let mut scene = rewinding();
    if let Some(job) = &mut scene.local.job {
        job.progress = Some("1 of 2 MiB rewound from n3".to_owned());
    }
    let why = scene.decide().why;
    assert_eq!(why.state, MemberState::Rewinding);
    assert_eq!(why.detail.as_deref(), Some("1 of 2 MiB rewound from n3"));
    scene.local.cancel_job();
    let detail = scene.decide().why.detail.unwrap_or_default();
    assert!(detail.contains("cancelled"), "{detail}");
}

/// An attached standby may receive more WAL after it has reported its position (P4).
#[test]
fn a_member_with_an_upstream_reports_no_position() {
    let mut scene = Scene::new();
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.revoke(expired());
    assert!(scene.own_report().wal_position.is_some());
    scene.local.run.upstream = Some(Upstream {
        node: name(2),
        epoch: Epoch(1),
        slot: "pgha_t1_n1".to_owned(),
        address: String::new(),
    });
    assert_eq!(scene.own_report().wal_position, None);
}

/// Regression: two rewinds between any two clones loaded the primary every few seconds,
/// indefinitely.
#[test]
fn failing_rewinds_and_clones_alternate_with_a_shared_backoff() {
    let mut scene = rewinding();
    let mut begun = Vec::new();
    for tried in 1..6 {
        scene.local.fail_job("no space".to_owned(), NOW);
        // The source did not answer, and nothing was touched; the pause is over.
        scene.local.data = Data::Cluster(cluster());
        scene.local.wal.settled = Some(at(1, 0x2000, &[]));
        if let Some(failure) = &mut scene.local.faults.job {
            assert_eq!(failure.count, tried, "one row");
            failure.at = Mono::ZERO;
        }
        begun.push(begin_decided_job(&mut scene));
    }
    let clones = |kind: &JobKind| matches!(kind, JobKind::Clone { .. });
    let clones: Vec<bool> = begun.iter().map(clones).collect();
    assert_eq!(clones, [false, true, false, true, false], "{begun:?}");
}

/// A shutdown does not wait for a clone, but a half-finished rewind would leave nothing to start
/// from.
#[test]
fn shutdown_cancels_a_clone_but_not_a_rewind() {
    let mut scene = behind_n3();
    scene.local.planned.shutting_down = true;
    for (kind, ends) in [
        (
            JobKind::Clone {
                from: name(3),
                epoch: scene.state.epoch,
            },
            true,
        ),
        (
            JobKind::Rewind {
                from: name(3),
                epoch: scene.state.epoch,
            },
            false,
        ),
    ] {
        scene.local.job = None;
        scene.local.begin_job(kind, NOW);
        let cancels = scene.decide().actions.contains(&Action::CancelJob);
        assert_eq!(cancels, ends);
        scene.local.cancel_job();
        let again = scene.decide().actions.contains(&Action::CancelJob);
        assert!(!again, "once");
    }
}

#[test]
fn archived_wal_repairs_only_intact_undiverged_data() {
    let sound = || {
        let mut scene = Scene::new();
        scene.run_detached_standby(at(1, 0x800, &[]));
        scene
    };
    let scene = sound();
    assert!(scene.local.lacks_only_wal(&scene.state));
    let doubts: [fn(&mut Scene); 5] = [
        |scene| scene.run_detached_standby(at(7, 0x800, &[])),
        |scene| scene.local.wal.settled = None,
        |scene| {
            scene
                .local
                .request_maintenance(RequestId::unrecorded("a"), Maintenance::Reinit);
        },
        |scene| scene.local.wal.rewound = Some(scene.state.epoch),
        |scene| scene.local.record_start_failure(String::new(), NOW),
    ];
    for (number, doubt) in doubts.into_iter().enumerate() {
        let mut scene = sound();
        doubt(&mut scene);
        assert!(!scene.local.lacks_only_wal(&scene.state), "{number}");
    }
}

#[test]
fn a_rewind_that_cannot_begin_names_its_obstacle() {
    let mut scene = diverged();
    let primary = scene.peers.get_mut(&name(3)).expect("heard");
    primary.report.checkpointed = None;
    let why = scene.decide().why;
    assert_eq!(why.reason, Some(Reason::WaitingForCheckpoint));
    scene.peers.remove(&name(3));
    let why = scene.decide().why;
    assert_eq!(why.reason, Some(Reason::NotStreaming));
    assert!(
        why.detail
            .is_some_and(|it| it.contains("n3 is unreachable"))
    );
}
