//! A standby cluster: no member becomes primary, and data is checked against the source's timeline
//! history.

use super::fixtures::{
    IDENTIFIER, at, begun_jobs, cluster, expired, followed, held, name, report_of,
};
use super::scene::{NOW, Scene};
use crate::command::Command;
use crate::decide::*;
use crate::journal::Cause;
use crate::operation::{Change, Operation};
use crate::report::MemberState;
use crate::{
    ForkId, Level, Lsn, Mono, Phase, Reason, Source, SourceHistory, SourceStatus, StartKind,
    SystemIdentifier, TimelineId,
};
use std::time::Duration;

const SOURCE_ADDRESS: &str = "10.1.0.1:5432";

fn operation(change: Change) -> Command {
    Command::Operation(Operation {
        by: "ann@desk".to_owned(),
        at: String::new(),
        change,
    })
}

fn source(system_identifier: SystemIdentifier) -> Change {
    Change::DemoteCluster(Box::new(Source {
        addresses: vec![SOURCE_ADDRESS.to_owned()],
        user: "site_b".to_owned(),
        password: crate::Secret::new("secret".to_owned()),
        slots: true,
        require_tls: false,
        system_identifier,
        index: 0,
        consent: None,
    }))
}

/// The source left timeline 1 at 0/1000, for timeline 2.
fn history(system_identifier: SystemIdentifier) -> SourceHistory {
    SourceHistory {
        system_identifier,
        timeline: TimelineId(2),
        left: [(TimelineId(1), Lsn(0x1000))].into(),
        fork_ids: [(TimelineId(2), ForkId::from("f2"))].into(),
    }
}

/// The cluster was demoted and has no primary. The source has answered this member.
fn demoted(system_identifier: SystemIdentifier) -> Scene {
    let mut scene = Scene::new();
    scene.apply(operation(source(system_identifier)));
    scene.revoke(expired());
    scene.local.stream.source = Some(ObservedSource {
        address: SOURCE_ADDRESS.to_owned(),
        status: SourceStatus {
            history: history(system_identifier),
            end: Lsn(0x2000),
        },
        oldest_wal: None,
        checkpointed: TimelineId(2),
        slot: Some("pgha_main_n1".to_owned()),
        at: NOW,
    });
    scene
}

fn adopt_history(scene: &mut Scene) {
    let taken = scene
        .decide()
        .actions
        .into_iter()
        .find_map(|action| match action {
            Action::Propose(command) => Some(*command),
            _ => None,
        });
    scene.apply(taken.expect("the line of the source is new"));
    assert!(
        scene
            .decide()
            .actions
            .iter()
            .all(|action| !matches!(action, Action::Propose(_)))
    );
}

#[test]
fn the_primary_stops_and_no_other_takes_its_place() {
    let mut scene = Scene::new();
    scene.me.name = name(2);
    scene.me.nonce = crate::Nonce(2);
    scene.raft.leads = false;
    scene.apply(operation(source(IDENTIFIER)));
    scene.local.tree = Tree::Primary {
        epoch: scene.state.epoch,
        since: Mono::ZERO,
    };
    scene.local.lease = held(1);
    scene.local.epochs.gate_open = Some(scene.state.epoch);
    scene.local.run.probe = Some(Probe {
        timeline: TimelineId(1),
        ..Probe::default()
    });
    scene.since.handover = NOW;
    assert!(matches!(
        begun_jobs(&scene.decide())[..],
        [JobKind::Checkpoint { .. }]
    ));
    scene.local.planned.prepared = scene.state.handover.as_ref().map(|handover| handover.index);
    let stops = |scene: &Scene| {
        let actions = scene.decide().actions;
        actions.contains(&Action::Stop(StopMode::Fast))
    };
    assert!(stops(&scene));
    scene.local.planned.prepared = None;
    scene.apply(Command::HandoverEnd {
        epoch: scene.state.epoch,
        why: String::new(),
    });
    assert!(stops(&scene), "also without the checkpoint");

    let mut scene = demoted(IDENTIFIER);
    scene.set_reported_flush(1, 0x1000);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    assert_eq!(scene.elected(), None);
    let elected =
        super::fixtures::primary(scene.state.epoch.0, 3, StartKind::Promotion, 9, 1, 0x1000);
    assert!(
        scene.state.apply(99, &elected).is_err(),
        "a standby cluster has no primary"
    );
}

#[test]
fn a_replica_follows_the_source_once_their_histories_are_compared() {
    let followed = |scene: &Scene| {
        let upstream = followed(&scene.decide());
        upstream.map(|upstream| (upstream.address, upstream.slot))
    };
    let mut scene = demoted(IDENTIFIER);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    assert_eq!(
        followed(&scene),
        None,
        "the members have not taken its line over"
    );
    adopt_history(&mut scene);
    let there = (SOURCE_ADDRESS.to_owned(), "pgha_main_n1".to_owned());
    assert_eq!(followed(&scene), Some(there));

    scene.state.settings.on_divergence = crate::settings::OnDivergence::Rewind;
    scene.run_detached_standby(at(1, 0x1001, &[]));
    assert_eq!(
        followed(&scene),
        None,
        "it has more than the source took over"
    );
    scene.local.tree = Tree::Empty;
    scene.local.run.probe = None;
    assert!(matches!(
        begun_jobs(&scene.decide())[..],
        [JobKind::Rewind { .. }]
    ));
    scene.run_detached_standby(at(2, 0x1100, &[]));
    scene.local.wal.settled.as_mut().expect("read").fork_ids =
        [(TimelineId(2), "other".into())].into();
    scene.local.tree = Tree::Empty;
    assert!(matches!(
        begun_jobs(&scene.decide())[..],
        [JobKind::Clone { .. }]
    ));
}

#[test]
fn a_long_history_does_not_hold_back_the_level_that_can_carry_it() {
    let mut scene = demoted(IDENTIFIER);
    (scene.state.level, scene.me.knows) = (Level::V0_6, Level::KNOWN);
    scene.receive(report_of(2));
    scene.receive(report_of(3));
    let long = &mut scene
        .local
        .stream
        .source
        .as_mut()
        .expect("it answers")
        .status
        .history;
    long.timeline = TimelineId(5000);
    long.left = (1..5000)
        .map(|it| (TimelineId(it), Lsn(it.into())))
        .collect();
    for _ in 0..2 {
        for action in scene.decide().actions {
            let Action::Propose(command) = action else {
                continue;
            };
            for entry in command.into_entries(scene.state.level).expect("it fits") {
                scene.apply(entry);
            }
        }
    }
    assert_eq!(scene.state.lineage.head, TimelineId(5000));
}

#[test]
fn only_one_member_clones_from_the_source() {
    let mut scene = demoted(SystemIdentifier(1234));
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.local.tree = Tree::Empty;
    scene.local.run.probe = None;
    assert!(
        begun_jobs(&scene.decide()).is_empty(),
        "the source may be another one"
    );
    adopt_history(&mut scene);
    let clone_source = |scene: &Scene| match &begun_jobs(&scene.decide())[..] {
        [JobKind::Clone { from, .. }] => Some(from.to_string()),
        _ => None,
    };
    assert_eq!(clone_source(&scene).as_deref(), Some(SOURCE_ADDRESS));
    let mut other = report_of(3);
    other.state = MemberState::Streaming;
    other.system_identifier = Some(SystemIdentifier(1234));
    scene.receive(other);
    assert_eq!(clone_source(&scene).as_deref(), Some("n3"));

    scene.me.name = name(2);
    let mut first = report_of(1);
    first.wants_clone = true;
    scene.receive(first);
    assert_eq!(clone_source(&scene), None, "n1 goes first");
}

#[test]
fn a_promoted_cluster_chooses_a_primary_on_a_new_timeline() {
    let mut scene = demoted(IDENTIFIER);
    adopt_history(&mut scene);
    let (before, member) = (scene.state.epoch, scene.decide().why);
    assert_eq!(member.cluster.expect("says so").0, Reason::StandbyCluster);
    scene.apply(operation(Change::PromoteCluster));
    assert!(scene.state.epoch > before);
    assert!(matches!(
        &scene.state.phase,
        Phase::Revoked(revoked) if revoked.cause == Cause::ClusterPromoted
    ));
    scene.run_detached_standby(at(2, 0x1200, &[2]));
    scene.receive_position(3, at(2, 0x1100, &[2]), false);
    let next = scene.proposed_primary().expect("elected");
    assert_eq!(
        (next.node, next.timeline, next.parent),
        (name(1), TimelineId(33), TimelineId(2))
    );
}

#[test]
fn members_stream_from_the_first_one_while_it_is_close() {
    let mut scene = demoted(IDENTIFIER);
    adopt_history(&mut scene);
    scene.me.name = name(2);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    let mut upstream = |end: u64, from: &str, left: Option<Mono>| {
        let mut first = report_of(1);
        first.state = MemberState::Streaming;
        first.system_identifier = Some(IDENTIFIER);
        (first.received, first.upstream) = (Some(Lsn(end)), Some(from.into()));
        scene.receive(first);
        scene.local.stream.left_upstream = left.map(|at| (name(1), at));
        followed(&scene.decide()).expect("it follows").node.0
    };
    assert_eq!(upstream(0x2000, SOURCE_ADDRESS, None), "n1");
    assert_eq!(
        upstream(1 << 30, SOURCE_ADDRESS, None),
        SOURCE_ADDRESS,
        "n1 may lack the WAL"
    );
    assert_eq!(
        upstream(0x2000, "n3", None),
        SOURCE_ADDRESS,
        "no chain, no circle"
    );
    assert_eq!(
        upstream(0x2000, SOURCE_ADDRESS, Some(NOW)),
        SOURCE_ADDRESS,
        "n1 has just failed"
    );
}

fn clones_once_stopped(scene: &mut Scene) -> bool {
    assert!(
        scene
            .decide()
            .actions
            .contains(&Action::Stop(StopMode::Fast))
    );
    scene.local.record_exit();
    scene.local.set_data(Data::Cluster(cluster()));
    matches!(begun_jobs(&scene.decide())[..], [JobKind::Clone { .. }])
}

#[test]
fn a_member_whose_wal_the_source_has_removed_is_cloned_once() {
    let mut scene = demoted(IDENTIFIER);
    adopt_history(&mut scene);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    let upstream = followed(&scene.decide()).expect("it follows");
    scene.local.set_upstream(upstream, Mono::ZERO);
    super::follow::reject_receivers(&mut scene.local);
    scene.local.run.upstream = None;
    scene.run_detached_standby(at(1, 0x1000, &[]));
    assert!(clones_once_stopped(&mut scene));
    scene.local.finish_job(JobDone::Replaced {
        lost: None,
        commits: None,
        rewound: None,
    });
    scene.run_detached_standby(at(1, 0x1000, &[]));
    assert!(followed(&scene.decide()).is_some());
}

#[test]
fn rewound_data_that_never_becomes_consistent_is_cloned() {
    let mut scene = demoted(IDENTIFIER);
    adopt_history(&mut scene);
    scene.local.tree = Tree::Standby {
        since: Mono::ZERO,
        pinned: None,
    };
    scene.local.wal.rewound = Some(scene.state.epoch);
    assert_eq!(
        scene.decide().actions,
        [Action::Stop(StopMode::Fast)],
        "it has no upstream"
    );
    for _ in 0..3 {
        scene.local.begin_job(JobKind::DetachAndReadEnd, Mono::ZERO);
        scene
            .local
            .fail_job("not yet accepting connections".to_owned(), Mono::ZERO);
    }
    assert!(clones_once_stopped(&mut scene));
}

#[test]
fn a_bad_link_to_the_source_causes_no_clone() {
    let mut scene = demoted(IDENTIFIER);
    adopt_history(&mut scene);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    super::follow::reject_receivers(&mut scene.local);
    scene
        .local
        .stream
        .source
        .as_mut()
        .expect("it answers")
        .oldest_wal = Some(Lsn(0x1000));
    assert!(followed(&scene.decide()).is_some());
    scene
        .local
        .stream
        .source
        .as_mut()
        .expect("it answers")
        .oldest_wal = Some(Lsn(0x1001));
    assert!(clones_once_stopped(&mut scene));
}

/// A standby that has been attached to the source for a minute.
fn attached() -> Scene {
    let mut scene = demoted(IDENTIFIER);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    adopt_history(&mut scene);
    let upstream = followed(&scene.decide()).expect("it follows");
    scene
        .local
        .set_upstream(upstream, NOW - Duration::from_secs(60));
    scene.local.run.detached_since = None;
    scene
}

#[test]
fn a_member_is_restarted_for_the_same_faults_as_any_replica() {
    let stops = |scene: &Scene| {
        scene
            .decide()
            .actions
            .contains(&Action::Stop(StopMode::Fast))
    };
    assert!(!stops(&attached()));

    let mut logins_fail = attached();
    for at in [NOW - Duration::from_secs(10), NOW] {
        logins_fail
            .local
            .health
            .record_login(Some("no memory".into()), at);
    }
    assert!(stops(&logins_fail));

    let mut waits_for_record = attached();
    waits_for_record.local.record_probe(Probe {
        at: NOW - Duration::from_secs(5),
        is_at_abandoned_record: true,
        ..waits_for_record.local.run.probe.clone().expect("it runs")
    });
    assert!(stops(&waits_for_record));
}

#[test]
fn failed_starts_back_off_and_do_not_replace_a_fresh_clone() {
    let failing = |count, data: DataCluster| {
        let mut scene = attached();
        scene.local.record_exit();
        scene.local.set_data(Data::Cluster(data));
        for _ in 0..count {
            scene
                .local
                .record_start_failure("it exited".to_owned(), NOW);
        }
        scene.raft.leads = false;
        scene.decide()
    };
    let rewound = DataCluster {
        rewound: Some(crate::Epoch(2)),
        ..cluster()
    };
    assert!(matches!(
        failing(0, rewound.clone()).actions[..],
        [Action::StartAttached(_)]
    ));
    assert_eq!(failing(1, rewound).actions, []);

    assert!(matches!(
        begun_jobs(&failing(3, cluster()))[..],
        [JobKind::Clone { .. }]
    ));
    let fresh = DataCluster {
        never_replayed: true,
        ..cluster()
    };
    assert_eq!(begun_jobs(&failing(3, fresh)), []);
}
