//! Under another primary: attached, rewound, cloned, or left alone.

use std::time::Duration;

use super::fixtures::{
    at, begun_jobs, cluster, expired, followed, name, report_of, serving_primary,
};
use super::scene::{NOW, Scene};
use crate::command::Command;
use crate::decide::*;
use crate::journal::LostRange;
use crate::report::{MemberState, Role, SlotReport};
use crate::{Epoch, Lsn, Mono, Nonce, Reason, TimelineId};

/// n3 serves on timeline 2, has checkpointed there, and is reachable.
fn n3_serves(scene: &mut Scene) {
    let mut serving = report_of(3);
    serving.gate_open = Some(scene.state.epoch);
    serving.clone_turn = Some(name(1));
    serving.checkpointed = Some(TimelineId(2));
    scene.receive(serving);
    scene.raft.leads = false;
}

/// n3 serves on timeline 2, and n1 has WAL beyond the fork point.
pub(super) fn diverged() -> Scene {
    let mut scene = Scene::new();
    scene.promote_n3(true);
    scene.run_detached_standby(at(1, 0x1200, &[]));
    n3_serves(&mut scene);
    scene
}

/// Rows of a forked timeline must not be read, with or without a quorum.
#[test]
fn diverged_data_is_not_read_without_a_quorum() {
    let mut scene = diverged();
    scene.raft.quorum = false;
    assert_eq!(scene.decide().why.reason, Some(Reason::Diverged));
    scene.local.wal.settled = Some(at(1, 0x1000, &[]));
    assert_eq!(scene.decide().why.reason, Some(Reason::NoQuorum));
}

#[test]
fn no_data_is_replaced_while_the_primary_is_unreachable() {
    for data in [Data::Cluster(cluster()), Data::Unfinished, Data::Missing] {
        let mut scene = diverged();
        scene.apply(Command::Lost {
            epoch: Epoch(2),
            range: LostRange {
                from: Lsn(0x1000),
                to: Lsn(0x1200),
                is_final: true,
            },
            by: name(1),
        });
        scene.local.tree = Tree::Empty;
        scene.local.data = data;
        assert_eq!(begun_jobs(&scene.decide()).len(), 1);
        scene.peers.get_mut(&name(3)).expect("heard").at = NOW - Duration::from_millis(800);
        assert_eq!(begun_jobs(&scene.decide()), []);
    }
}

#[test]
fn a_replica_behind_what_its_slot_keeps_is_cloned_once_following_was_tried() {
    let mut scene = Scene::new();
    scene.promote_n3(true);
    scene.run_detached_standby(at(2, 0x1500, &[2]));
    n3_serves(&mut scene);
    let slot = SlotReport {
        name: slot_name(TimelineId(2), &name(1)),
        restart_lsn: Some(Lsn(0x1600)),
        lost: false,
    };
    scene.peers.get_mut(&name(3)).expect("heard").report.slots = vec![slot];
    scene.since.phase = NOW - Duration::from_secs(1);
    assert!(followed(&scene.decide()).is_some());
    scene.since.phase = NOW - Duration::from_secs(31);
    assert_eq!(scene.decide().actions, [Action::Stop(StopMode::Fast)]);
    // The slot keeps nothing then, and the WAL may be there all the same.
    scene.state.settings.use_slots = false;
    assert!(followed(&scene.decide()).is_some());
    scene.since.phase = NOW - Duration::from_secs(1);
    reject_receivers(&mut scene.local);
    assert_eq!(scene.decide().actions, [Action::Stop(StopMode::Fast)]);
    scene.local.tree = Tree::Empty;
    assert!(matches!(
        begun_jobs(&scene.decide())[..],
        [JobKind::Clone { .. }]
    ));
}

#[test]
fn a_slot_that_moves_back_retains_no_more_wal() {
    let mut scene = Scene::new();
    scene.run_detached_standby(at(1, 0x2000, &[]));
    for lsn in [0x1600, 0x1500] {
        let slots = vec![SlotReport {
            name: slot_name(TimelineId(1), &name(3)),
            restart_lsn: Some(Lsn(lsn)),
            lost: false,
        }];
        scene.local.record_probe(Probe {
            at: NOW,
            slots,
            ..Probe::default()
        });
        assert_eq!(scene.own_report().slots[0].restart_lsn, Some(Lsn(0x1600)));
    }
}

/// The primary accepts three receivers, and has no WAL for them.
pub(super) fn reject_receivers(local: &mut Local) {
    let settled = local.wal.settled.clone();
    let upstream = Upstream {
        node: name(3),
        epoch: Epoch(2),
        slot: String::new(),
        address: String::new(),
    };
    local.set_upstream(upstream, NOW - Duration::from_secs(1));
    for ms in [900, 600, 300] {
        let at = NOW - Duration::from_millis(ms);
        for (at, receiver) in [(at, Some(ms)), (at + Duration::from_millis(50), None)] {
            let probe = local.run.probe.clone().expect("answered");
            local.record_probe(Probe {
                at,
                streaming: receiver.is_some(),
                receiver,
                ..probe
            });
        }
    }
    local.run.upstream = None;
    local.wal.settled = settled;
}

#[test]
fn a_restarted_sidecar_does_not_follow_itself() {
    let mut scene = Scene::new();
    scene.me.name = name(2);
    scene.me.nonce = Nonce(20);
    scene.raft.leads = false;
    scene.run_detached_standby(at(1, 0x1000, &[]));
    assert_eq!(scene.decide().actions, []);
    scene.local.data = Data::Missing;
    scene.local.tree = Tree::Empty;
    assert_eq!(scene.decide().actions, []);
}

/// n1 streams from n2.
fn streaming() -> Scene {
    let mut scene = Scene::new();
    scene.raft.leads = false;
    scene.local.tree = Tree::Standby {
        since: NOW,
        pinned: None,
    };
    scene.local.run.upstream = Some(Upstream {
        node: name(2),
        epoch: Epoch(1),
        slot: slot_name(TimelineId(1), &name(1)),
        address: scene.state.members[&name(2)].addresses.postgres.clone(),
    });
    scene.local.run.probe = Some(Probe {
        in_recovery: true,
        ..Probe::default()
    });
    scene
}

/// The slots are never used again, and each retains WAL until the disk is full.
#[test]
fn a_replica_drops_the_slots_of_the_time_when_it_was_primary() {
    let mut scene = streaming();
    assert_eq!(scene.decide().actions, []);
    let probe = scene.local.run.probe.as_mut().expect("it answers");
    probe.slots = vec![SlotReport {
        name: slot_name(TimelineId(1), &name(3)),
        restart_lsn: None,
        lost: false,
    }];
    assert_eq!(scene.decide().actions, [Action::KeepSlots(Vec::new())]);
}

/// A replica that still takes the member for the primary would attach, and switch to its timeline.
#[test]
fn a_manually_promoted_member_drops_its_slots() {
    for (timeline, dropped) in [(1, false), (2, true)] {
        let mut scene = Scene::new();
        scene.me.name = name(2);
        scene.me.nonce = Nonce(20);
        scene.raft.leads = false;
        scene.run_detached_standby(at(timeline, 0x1000, &[]));
        let probe = scene.local.run.probe.get_or_insert_default();
        probe.slots = vec![SlotReport {
            name: slot_name(TimelineId(1), &name(1)),
            restart_lsn: None,
            lost: false,
        }];
        let drops = scene.decide().actions == [Action::KeepSlots(Vec::new())];
        assert_eq!(drops, dropped, "on timeline {timeline}");
    }
}

/// PostgreSQL pauses replay until it is restarted with higher settings.
#[test]
fn a_replica_whose_settings_are_too_low_for_the_primary_is_restarted() {
    let mut scene = streaming();
    let probe = scene.local.run.probe.as_mut().expect("it answers");
    probe.settings_too_low = true;
    let restarts = |scene: &mut Scene| {
        let decision = scene.decide();
        assert_eq!(decision.actions, [Action::Stop(StopMode::Fast)]);
        assert_eq!(decision.why.reason, Some(Reason::SettingsTooLow));
    };
    restarts(&mut scene);
    // A change of primary came first. The received WAL would never be replayed.
    scene.revoke(expired());
    restarts(&mut scene);
}

#[test]
fn a_replica_serves_reads_after_losing_primary_and_quorum() {
    let mut scene = streaming();
    scene.raft.quorum = false;
    assert_eq!(scene.decide().why.state, MemberState::Streaming);
    for seconds in [1, 60] {
        scene.local.run.detached_since = Some(NOW - Duration::from_secs(seconds));
        let decision = scene.decide();
        let why = (decision.why.role, decision.why.state, decision.why.reason);
        let expected = (Role::Replica, MemberState::Fenced, Some(Reason::NoQuorum));
        assert_eq!(why, expected);
        assert_eq!(decision.actions, []);
    }
    scene.local.run.probe = None;
    assert_eq!(scene.decide().why.reason, Some(Reason::NotStreaming));
}

#[test]
fn rewound_data_that_never_gets_consistent_is_cloned() {
    let mut scene = Scene::new();
    scene.receive(serving_primary());
    scene.local.wal.rewound = Some(Epoch(1));
    scene.local.tree = Tree::Standby {
        since: NOW,
        pinned: None,
    };
    scene.local.run.upstream = Some(Upstream {
        node: name(2),
        epoch: Epoch(1),
        slot: "pgha_t1_n1".to_owned(),
        address: String::new(),
    });
    scene.local.run.detached_since = Some(NOW - Duration::from_secs(60));
    assert_eq!(begun_jobs(&scene.decide()), [JobKind::DetachAndReadEnd]);
    scene.local.faults.job = Some(JobFailure {
        kind: JobKind::DetachAndReadEnd,
        at: NOW,
        count: 3,
        detail: "no answer".to_owned(),
    });
    let decision = scene.decide();
    assert!(
        decision
            .actions
            .contains(&Action::Stop(StopMode::Immediate))
    );
    scene.local.record_exit();
    scene.local.set_data(Data::Cluster(cluster()));
    assert!(matches!(
        begun_jobs(&scene.decide())[..],
        [JobKind::Clone { .. }]
    ));
}

/// If a setting keeps PostgreSQL from starting, each new clone would replace the directory moved
/// aside by the last, and eventually the member's original data (P8).
#[test]
fn a_fresh_clone_that_does_not_start_is_not_recloned() {
    let mut scene = Scene::new();
    scene.receive(serving_primary());
    scene.local.tree = Tree::Empty;
    let mut cloned = |never_replayed, failures| {
        scene.local.set_data(Data::Cluster(DataCluster {
            never_replayed,
            ..cluster()
        }));
        scene.local.faults.start.count = failures;
        scene.local.faults.start.at = NOW - Duration::from_secs(31);
        scene.decide()
    };
    assert!(matches!(
        begun_jobs(&cloned(false, 3))[..],
        [JobKind::Clone { .. }]
    ));
    for failures in [3, 30] {
        let decision = cloned(true, failures);
        assert_eq!(decision.actions, [Action::StartStandby { pinned: None }]);
        assert_eq!(decision.why.state, MemberState::Failed);
        assert_eq!(decision.why.reason, Some(Reason::StartFailed));
    }
}

/// An operator who requests a change of primary should know whose clone it would abort.
#[test]
fn the_clone_source_is_reported() {
    let mut scene = Scene::new();
    let source = |scene: &Scene| scene.own_report().clones_from;
    assert_eq!(source(&scene), None);
    let (from, epoch) = (name(3), Epoch(1));
    scene.local.begin_job(JobKind::Clone { from, epoch }, NOW);
    assert_eq!(source(&scene), Some(name(3)));
}

/// Without its upstream, rewound data would wait forever for the rest of its WAL.
#[test]
fn a_started_sidecar_attaches_what_an_earlier_one_rewound() {
    let mut scene = Scene::new();
    scene.receive(serving_primary());
    scene.local.tree = Tree::Empty;
    let rewound_to = |epoch: u64| {
        Data::Cluster(DataCluster {
            rewound: Some(Epoch(epoch)),
            ..cluster()
        })
    };
    scene.local.set_data(rewound_to(1));
    assert!(matches!(
        scene.decide().actions[..],
        [Action::StartAttached(_)]
    ));
    // Only a quorum knows whether n2 is still the primary, and without an upstream the data would
    // not become consistent.
    scene.raft.quorum = false;
    let alone = scene.decide();
    assert_eq!(alone.actions, []);
    assert_eq!(alone.why.state, MemberState::Stopped);
    assert_eq!(alone.why.reason, Some(Reason::NoQuorum));
    scene.raft.quorum = true;
    // If the primary has changed, the WAL that completes the rewind is unknown.
    scene.local.set_data(rewound_to(0));
    assert!(matches!(
        begun_jobs(&scene.decide())[..],
        [JobKind::Clone { .. }]
    ));
    // An inspection from before PostgreSQL answered is obsolete.
    scene.local.record_start(Tree::Standby {
        since: NOW,
        pinned: None,
    });
    scene.local.record_probe(Probe::default());
    scene.local.set_data(rewound_to(1));
    assert_eq!(scene.local.wal.rewound, None);
}

/// A fresh clone of an empty cluster must not show 16 MiB of lag.
#[test]
fn a_replica_that_catches_up_after_its_start_reports_no_lag() {
    let mut scene = Scene::new();
    scene.run_detached_standby(at(1, 0x900, &[]));
    let catches_up = |scene: &mut Scene, lag| {
        scene.local.run.probe.as_mut().expect("answered").lag = lag;
        scene.own_report().catches_up
    };
    assert!(catches_up(&mut scene, None));
    assert!(catches_up(&mut scene, Some(1 << 24)));
    assert!(!catches_up(&mut scene, Some(0)));
    scene.local.tree = Tree::Standby {
        since: Mono::ZERO,
        pinned: None,
    };
    assert!(!catches_up(&mut scene, Some(7)));
}

#[test]
fn clones_that_never_stream_are_not_repeated_at_once() {
    let mut scene = Scene::new();
    scene.receive(serving_primary());
    scene.local.tree = Tree::Empty;
    let mut clones = 0;
    loop {
        scene.local.set_data(Data::Cluster(cluster()));
        scene.local.faults.start.count = 3;
        let Some(job) = begun_jobs(&scene.decide()).pop() else {
            break;
        };
        assert_eq!(scene.local.is_disposable(&scene.state), clones > 0);
        clones += 1;
        assert!(clones <= 3);
        scene.local.begin_job(job, NOW);
        scene.local.finish_job(JobDone::Replaced {
            lost: None,
            commits: None,
            rewound: None,
        });
    }
    assert_eq!((clones, scene.decide().why.state), (3, MemberState::Failed));
    scene.local.faults.unproven_clones = Some((3, NOW - Duration::from_secs(60)));
    assert_eq!(begun_jobs(&scene.decide()).len(), 1);
}
