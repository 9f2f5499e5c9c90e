//! Discarded commits (P18), restores (P19), and a backup repository that is ahead (P20).

use super::fixtures::{self, at, begun_jobs, expired, followed, name};
use super::follow::diverged;
use super::operations::{cluster, requested, start};
use super::scene::Scene;
use crate::decide::*;
use crate::journal::Restore;
use crate::lineage::WalRange;
use crate::operation::{
    Change, Maintenance, Obstacle, OutcomeKind, RefusalCode, RequestId, Transition, Update,
};
use crate::settings::OnDivergence;
use crate::{Command, Lsn, Reason, StartKind, TimelineId};

#[test]
fn diverged_data_waits_unless_it_has_no_commits() {
    let mut scene = diverged();
    let (epoch, range) = scene.own_report().lost.expect("a loss");
    scene.apply(Command::Lost {
        epoch,
        range,
        by: name(1),
    });
    scene.state.settings.on_divergence = OnDivergence::Wait;
    assert_eq!(begun_jobs(&scene.decide()), [JobKind::CountCommits]);
    // An automatic repair is no consent.
    scene
        .local
        .request_maintenance(RequestId::unrecorded("repair"), Maintenance::Reinit);
    let ranges = vec![WalRange {
        timeline: TimelineId(1),
        from: Lsn(0x1000),
        to: Lsn(0x1200),
    }];
    for (commits, waits) in [(Some(1), true), (None, true), (Some(0), false)] {
        scene.local.wal.diverged_commits = Some((ranges.clone(), commits));
        let decision = scene.decide();
        assert_eq!(decision.why.reason == Some(Reason::DivergedWaiting), waits);
        assert_eq!(
            decision.actions.contains(&Action::Stop(StopMode::Fast)),
            !waits
        );
    }
}

#[test]
fn each_timeline_has_one_writer() {
    let mut scene = Scene::new();
    assert_eq!(scene.state.writer_of(TimelineId(1)), Some(&name(2)));
    scene.promote_n3(true);
    let writers = [1, 2, 3].map(|it| scene.state.writer_of(TimelineId(it)).cloned());
    assert_eq!(writers, [Some(name(2)), Some(name(3)), None]);
}

/// This member has the data as of 0/800.
fn accepting(who: u64) -> Scene {
    let mut scene = cluster();
    let restore = Restore {
        member: name(who),
        target: "noon".to_owned(),
        timeline: TimelineId(1),
        lsn: Lsn(0x800),
        abandons: TimelineId(1),
    };
    scene.apply(start(requested("a").restore(&restore), None));
    scene
}

#[test]
fn restored_data_follows_nobody_and_is_put_back_after_a_failure() {
    let mut scene = accepting(1);
    scene.local.data = Data::Cluster(DataCluster {
        is_restored: true,
        ..fixtures::cluster()
    });
    scene.local.run.upstream = None;
    scene.run_detached_standby(at(1, 0x900, &[]));
    assert_eq!(followed(&scene.decide()), None);
    assert!(
        scene
            .assert_ends(OutcomeKind::Failed, "failed")
            .contains("ends at 0/900")
    );
    assert!(scene.state.primary().is_some());
    scene.local.tree = Tree::Empty;
    assert_eq!(begun_jobs(&scene.decide()), [JobKind::RevertRestore]);
}

#[test]
fn a_restore_is_done_only_after_a_fork_at_its_target() {
    for (fork, is_done) in [(0x800, true), (0x900, false)] {
        let mut scene = accepting(3);
        scene.settle();
        assert!(
            scene.state.primary().is_some(),
            "the data is not installed yet"
        );
        scene.evidence(3).restored = Some(at(1, 0x800, &[]));
        scene.settle();
        scene.receive_position(3, at(1, 0x800, &[]), false);
        scene.evidence(3).has_restored_data = true;
        assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
        scene.apply(fixtures::primary(2, 3, StartKind::Promotion, 2, 1, 0x800));
        assert_eq!(scene.settle().outcome, None);
        scene.apply(fixtures::opened(2, 2, Some(fork)));
        assert_eq!(
            scene
                .settle()
                .outcome
                .is_some_and(|it| it.kind == OutcomeKind::Done),
            is_done
        );
    }
}

#[test]
fn an_earlier_proposal_does_not_end_a_restore_that_is_being_promoted() {
    let mut scene = accepting(3);
    scene.state.level = crate::Level::V0_7;
    scene.evidence(3).restored = Some(at(1, 0x800, &[]));
    let record = scene.settle();
    scene.receive_position(3, at(1, 0x800, &[]), false);
    scene.evidence(3).has_restored_data = true;
    let promotion = Command::Primary(scene.proposed_primary().expect("elected"));
    let outcome = record.failure(Obstacle::new(RefusalCode::Canceled, "canceled"));
    let update = Update::of(&record, String::new(), Transition::End(outcome), None);
    let end = Command::Track(Box::new(update));
    scene.apply(promotion);
    assert!(scene.state.apply(scene.index + 1, &end).is_err());
}

#[test]
fn restored_data_is_not_promoted_after_its_restore_has_ended() {
    for is_restored in [false, true] {
        let mut scene = Scene::new();
        scene.revoke(expired());
        scene.apply(fixtures::primary(2, 1, StartKind::Promotion, 2, 1, 0x800));
        scene.run_detached_standby(at(1, 0x800, &[]));
        scene.local.lease = fixtures::held(2);
        scene.local.data = Data::Cluster(DataCluster {
            is_restored,
            ..fixtures::cluster()
        });
        let actions = scene.decide().actions;
        assert_eq!(
            actions.contains(&Action::Assume(crate::Epoch(2))),
            !is_restored
        );
        assert_eq!(actions.contains(&Action::DropLease), is_restored);
    }
}

#[test]
fn restored_data_is_not_promoted_on_a_disk_that_has_filled_meanwhile() {
    let mut scene = accepting(3);
    scene.evidence(3).restored = Some(at(1, 0x800, &[]));
    scene.settle();
    scene.receive_position(3, at(1, 0x800, &[]), false);
    scene.evidence(3).has_restored_data = true;
    assert!(scene.elected().is_some());
    let restored = &mut scene.peers.get_mut(&name(3)).expect("heard").report;
    restored.free_space = crate::free_space::FreeSpace::Exhausted;
    assert_eq!(scene.elected(), None);
}

#[test]
fn a_restore_continues_on_the_timeline_of_its_interrupted_promotion() {
    let mut scene = accepting(3);
    scene.evidence(3).restored = Some(at(1, 0x800, &[]));
    scene.settle();
    scene.apply(fixtures::primary(2, 3, StartKind::Promotion, 2, 1, 0x800));
    scene.revoke(expired());
    scene.evidence(3).restored = Some(at(2, 0x840, &[]));
    assert_eq!(scene.settle().outcome, None);
    scene.receive_position(3, at(2, 0x840, &[]), false);
    scene.evidence(3).has_restored_data = true;
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
    scene.apply(fixtures::primary(4, 3, StartKind::Promotion, 3, 2, 0x840));
    scene.apply(fixtures::opened(4, 3, Some(0x840)));
    assert_eq!(
        scene.settle().outcome.map(|it| it.kind),
        Some(OutcomeKind::Done)
    );
    assert!(
        scene
            .state
            .journal
            .last()
            .is_some_and(|it| it.completed_restore().is_some())
    );
}

#[test]
fn a_failover_uses_neither_restored_data_nor_a_taken_timeline() {
    let mut scene = cluster();
    scene.apply(start(
        requested("a").record("skip", ""),
        Some(Change::SkipToTimeline(TimelineId(7))),
    ));
    scene.revoke(expired());
    scene.peers.clear();
    scene.set_reported_flush(1, 0x1000);
    scene.local.data = Data::Missing;
    scene.local.wal.settled = None;
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    let grant = &mut scene.peers.get_mut(&name(3)).expect("a peer").report.grant;
    grant.remembers = true;
    (grant.epoch, grant.flush_lsn) = (crate::Epoch(1), Some(Lsn(0x1000)));
    assert_eq!(
        scene.proposed_primary().map(|it| it.timeline),
        Some(TimelineId(7)),
        "{:?}",
        scene.decide().why
    );
    scene.evidence(3).has_restored_data = true;
    assert_eq!(scene.elected(), None);
}

#[test]
fn the_position_of_restored_data_reaches_the_raft_leader() {
    let mut report = fixtures::report_of(3);
    report.evidence.restored = Some(at(2, 0x800, &[2]));
    let sent = serde_json::to_string(&report).expect("JSON");
    assert_eq!(serde_json::from_str(&sent).ok(), Some(report));
}

#[test]
fn acknowledged_commits_are_not_rewound_unless_they_were_saved() {
    let mut state = Scene::new().state;
    state.settings.set("sync.mode", "async").expect("valid");
    let may = |state: &_| [Some(0), Some(2), None].map(|it| may_rewind_unsaved(state, it));
    assert_eq!(may(&state), [true, false, false]);
    state
        .settings
        .set("on_divergence", "rewind")
        .expect("valid");
    assert_eq!(may(&state), [true; 3]);
}
