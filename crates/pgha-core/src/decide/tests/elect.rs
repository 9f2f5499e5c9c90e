//! Which member is elected, and when none is.

use super::fixtures::{at, expired, name, primary, report_of};
use super::scene::{NOW, Scene};
use crate::command::{Command, Recover};
use crate::decide::*;
use crate::journal::{Cause, LostRange};
use crate::{Epoch, Lsn, Reason, StartKind, TimelineId};
use std::time::Duration;

#[test]
fn a_switchover_without_a_target_takes_a_replica_that_has_everything() {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.revoke(Cause::Switchover);
    scene.receive_position(2, at(1, 0x1000, &[]), true);
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
    // The former primary runs as a replica again, and would be the first one by its name.
    scene.receive_position(2, at(1, 0x1000, &[]), false);
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
}

/// For example, its disk has no space for another segment. It has more WAL than the other member,
/// which is within the limit.
#[test]
fn a_member_with_failing_promotions_yields_to_others() {
    let most = Some((name(3), StartKind::Promotion));
    let other = Some((name(1), StartKind::Promotion));
    // The last one lacks more than may be lost.
    for (end, then) in [(0xF80, other), (0x100, most.clone())] {
        let mut scene = Scene::new();
        scene.state.settings.max_lag_on_failover = 0x100;
        scene.set_reported_flush(1, 0x1000);
        for (timeline, expected) in [(2, &most), (3, &most), (4, &then)] {
            let ended = scene.state.epoch;
            scene.revoke(expired());
            scene.since.phase = NOW - Duration::from_secs(3600);
            scene.run_detached_standby(at(1, end, &[]));
            scene.receive_position(3, at(1, 0x1000, &[]), false);
            let received = scene.peers.get_mut(&name(3)).expect("heard");
            received.report.adopted = scene.state.epoch;
            received.report.grant.epoch = ended;
            received.report.grant.remembers = true;
            assert_eq!(scene.elected(), *expected, "{end:#x} {timeline}");
            let epoch = scene.state.epoch.0;
            let failing = primary(epoch, 3, StartKind::Promotion, timeline, 1, 0x1000);
            let Command::Primary(mut failing) = failing else {
                panic!("another command")
            };
            failing.known_end = Lsn(0x1000);
            scene.apply(Command::Primary(failing));
            scene.set_reported_flush(epoch, 0);
        }
    }
}

/// A switchover must lose nothing, even if its target is within the failover limit or a crash
/// precedes the handover.
#[test]
fn a_switchover_to_a_lagging_target_restarts_the_old_primary() {
    for cause in [Cause::Switchover, expired()] {
        let mut scene = Scene::new();
        scene.local.data = Data::Missing;
        scene.apply(Command::Handover {
            epoch: Epoch(1),
            target: Some(name(3)),
            deadline_ms: 1000,
        });
        scene.revoke(cause);
        scene.set_reported_flush(1, 0x1000);
        scene.receive_position(2, at(1, 0x1000, &[]), true);
        scene.receive_position(3, at(1, 0xFF8, &[]), false);
        assert_eq!(scene.elected(), Some((name(2), StartKind::Restart)));
    }
}

#[test]
fn a_newer_timeline_outranks_more_wal_on_its_parent() {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.promote_n3(false);
    scene.revoke(expired());
    scene.receive_position(2, at(1, 0x5000, &[]), false);
    scene.receive_position(3, at(2, 0x2000, &[2]), false);
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
}

#[test]
fn a_promotion_without_its_row_is_finished_by_its_own_member_only() {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.promote_n3(false);
    scene.revoke(expired());
    scene.receive_position(3, at(2, 0x1060, &[]), false);
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
    scene.peers.clear();
    scene.receive_position(2, at(2, 0x1060, &[]), false);
    assert_eq!(scene.elected(), None);
}

#[test]
fn diverged_data_is_promoted_only_if_the_loss_is_accepted() {
    for allow_data_loss in [false, true] {
        let mut scene = Scene::new();
        scene.local.data = Data::Missing;
        scene.promote_n3(true);
        scene.revoke(Cause::OperatorFailover {
            target: name(2),
            allow_data_loss,
        });
        scene.receive_position(2, at(1, 0x1400, &[]), false);
        let expected = allow_data_loss.then(|| (name(2), StartKind::Promotion));
        assert_eq!(scene.elected(), expected);
    }
}

#[test]
fn a_refused_target_does_not_keep_the_cluster_without_a_primary() {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    let manual = Cause::OperatorFailover {
        target: name(3),
        allow_data_loss: false,
    };
    scene.state.settings.max_lag_on_failover = 0;
    scene.revoke(manual);
    scene.receive_position(3, at(1, 0x500, &[]), false);
    scene.receive_position(2, at(1, 0x1000, &[]), true);
    assert_eq!(scene.elected(), Some((name(2), StartKind::Restart)));
}

/// All nodes lost power, and the returning voters remember none of the primary's renewals (P3).
#[test]
fn an_unknown_loss_does_not_count_as_zero() {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.revoke(expired());
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    assert_eq!(scene.elected(), None);
    let (reason, text) = scene.decide().why.cluster.expect("says why");
    assert_eq!(reason, Reason::LagTooHigh);
    assert!(
        text.contains("start n2") && text.contains("--allow-data-loss"),
        "{text}"
    );
    // The old primary is back, under a sidecar that does not know that it was primary.
    scene.receive_position(2, at(1, 0x1008, &[]), false);
    assert_eq!(scene.elected(), Some((name(2), StartKind::Promotion)));
    // Or a quorum remembers. A single voter may have only stale information.
    scene.peers.remove(&name(2));
    let mut voter = scene.peers[&name(3)].report.clone();
    voter.grant.epoch = Epoch(1);
    voter.grant.flush_lsn = Some(Lsn(0x1000));
    voter.grant.remembers = true;
    scene.receive(voter);
    assert_eq!(scene.elected(), None, "one is no quorum");
    scene.set_reported_flush(1, 0x900);
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
}

/// The gate may have opened without a log entry. Only a quorum that never granted the lease proves
/// that nothing was written.
#[test]
fn only_a_quorum_proves_that_a_primary_never_served() {
    let mut scene = Scene::new();
    scene.promote_n3(false);
    scene.revoke(expired());
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.receive(report_of(2));
    assert_eq!(scene.elected(), None);
    let mut knows = report_of(2);
    knows.grant.epoch = Epoch(2);
    knows.grant.remembers = true;
    scene.receive(knows);
    scene.local.grant.epoch = Epoch(2);
    assert_eq!(scene.elected(), None, "one is no quorum");
    scene.local.grant.remembers = true;
    assert_eq!(scene.elected(), Some((name(1), StartKind::Promotion)));
}

/// Otherwise each promotion that fails before it opens could lose up to the limit again (P3).
#[test]
fn a_failed_promotion_does_not_reset_the_lag_limit() {
    for (known_end, expected) in [
        (0x0FF0, Some((name(1), StartKind::Promotion))),
        (0x1000, None),
    ] {
        let mut scene = Scene::new();
        scene.state.settings.max_lag_on_failover = 0x10;
        scene.revoke(expired());
        let Command::Primary(mut second) = primary(2, 3, StartKind::Promotion, 2, 1, 0x0FF0) else {
            panic!("another command")
        };
        second.known_end = Lsn(known_end);
        scene.apply(Command::Primary(second));
        scene.revoke(expired());
        scene.set_reported_flush(2, 0);
        let mut other = report_of(2);
        other.adopted = scene.state.epoch;
        other.grant.epoch = Epoch(2);
        other.grant.remembers = true;
        scene.receive(other);
        scene.run_detached_standby(at(1, 0x0FE0, &[]));
        assert_eq!(scene.elected(), expected, "{known_end:#x}");
    }
}

/// A loss that an operator accepted is excluded, or every later election would ask again.
#[test]
fn the_entry_records_the_known_end_of_wal() {
    let manual = Cause::OperatorFailover {
        target: name(3),
        allow_data_loss: true,
    };
    for (cause, known_end) in [(expired(), 0x1000), (manual, 0x0FF8)] {
        let mut scene = Scene::new();
        scene.local.data = Data::Missing;
        scene.revoke(cause);
        scene.receive_position(3, at(1, 0x0FF8, &[]), false);
        let peer = scene.peers.get_mut(&name(3)).expect("heard");
        peer.report.grant.epoch = Epoch(1);
        peer.report.grant.remembers = true;
        scene.set_reported_flush(1, 0x1000);
        let named = scene.proposed_primary().map(|primary| primary.known_end);
        assert_eq!(named, Some(Lsn(known_end)));
    }
}

/// No voter that knew the primary's position is left, and an operator chose to continue.
#[test]
fn the_survivor_of_a_lost_quorum_is_taken_whatever_it_lacks() {
    for end in [0x1000, 0x100] {
        let mut scene = Scene::new();
        scene.local.data = Data::Missing;
        let (generation, epoch) = (scene.state.generation, scene.state.epoch);
        scene.apply(Command::Recover(Recover {
            by: String::new(),
            generation: generation.next(),
            epoch: epoch.next(),
            survivor: name(3),
            reported_flush: Some(Lsn(0x1000)),
            at: String::new(),
        }));
        scene.since.phase = NOW - Duration::from_secs(10);
        assert_eq!(scene.elected(), None, "it has not reported");
        scene.receive_position(3, at(1, end, &[]), false);
        assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
        // The flush LSN that was reported before the recovery is journaled.
        let lost = scene.proposed_primary().and_then(|primary| primary.lost);
        let expected = LostRange {
            from: Lsn(end),
            to: Lsn(0x1000),
            is_final: false,
        };
        assert_eq!(lost, (end < 0x1000).then_some(expected));
    }
}

/// All members were stopped in turn, and n3 was named meanwhile. No voter remembers it, so only its
/// own data can show that it never began.
#[test]
fn a_primary_that_was_stopped_before_it_began_wrote_nothing() {
    let promoted = Some((name(1), StartKind::Promotion));
    for (opened, expected) in [(false, promoted), (true, None)] {
        let mut scene = Scene::new();
        scene.promote_n3(opened);
        scene.revoke(expired());
        scene.run_detached_standby(at(1, 0x1000, &[]));
        scene.receive_position(3, at(1, 0x1000, &[]), false);
        assert_eq!(scene.elected(), expected, "opened: {opened}");
    }
}

/// It has the most WAL, and crashes while it starts.
#[test]
fn a_primary_whose_restart_failed_comes_after_a_replica_within_the_limit() {
    for (end, expected) in [
        (0x0FF8, (name(3), StartKind::Promotion)),
        (0x0100, (name(2), StartKind::Restart)),
    ] {
        let mut scene = Scene::new();
        scene.local.data = Data::Missing;
        scene.state.settings.max_lag_on_failover = 0x100;
        scene.revoke(expired());
        let epoch = scene.state.epoch.0;
        scene.apply(primary(epoch, 2, StartKind::Restart, 1, 1, 0x1000));
        scene.revoke(expired());
        scene.receive_position(2, at(1, 0x1000, &[]), true);
        scene.receive_position(3, at(1, end, &[]), false);
        assert_eq!(scene.elected(), Some(expected), "{end:#x}");
    }
}

/// The primary's disk is full, and the replicas lag too far. Two epochs a second would flush the
/// journal within minutes.
#[test]
fn repeated_failed_starts_back_off() {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.state.settings.max_lag_on_failover = 0x100;
    let restart = || Some((name(2), StartKind::Restart));
    let mut delays = Vec::new();
    for _ in 0..5 {
        scene.revoke(expired());
        scene.receive_position(2, at(1, 0x1000, &[]), true);
        scene.receive_position(3, at(1, 0x0100, &[]), false);
        // After a second, the wait for reports is over.
        let delay = (1..60)
            .find(|seconds| {
                scene.since.phase = NOW - Duration::from_secs(*seconds);
                scene.elected().is_some()
            })
            .expect("an election");
        assert_eq!(scene.elected(), restart());
        delays.push(delay);
        let epoch = scene.state.epoch.0;
        scene.apply(primary(epoch, 2, StartKind::Restart, 1, 1, 0x1000));
    }
    assert_eq!(delays, [1, 1, 1, 2, 4]);

    // The hint suggests a command only if it would be accepted.
    scene.revoke(expired());
    scene.receive_position(2, at(1, 0x1000, &[]), true);
    scene.receive_position(3, at(1, 0x0100, &[]), false);
    scene.since.phase = NOW - Duration::from_secs(1);
    let advice = |scene: &mut Scene| scene.decide().why.cluster.expect("says why").1;
    assert!(advice(&mut scene).contains("`pgha-ctl failover --to n3 --allow-data-loss`"));
    scene.peers.remove(&name(3));
    let alone = advice(&mut scene);
    assert!(!alone.contains("--allow-data-loss"), "{alone}");
    let epoch = scene.state.epoch.0;
    scene.apply(primary(epoch, 2, StartKind::Restart, 1, 1, 0x1000));

    // The backoff delays neither an operator's request nor a member that can take over.
    scene.revoke(expired());
    scene.receive_position(2, at(1, 0x1000, &[]), true);
    scene.receive_position(3, at(1, 0x0FF8, &[]), false);
    scene.since.phase = NOW - Duration::from_secs(1);
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
}

/// A manually promoted member has its own timeline even while stopped. `pg_rewind` would confuse it
/// with a forked timeline of the same id.
#[test]
fn the_timeline_of_stopped_data_is_not_assigned() {
    let mut scene = Scene::new();
    scene.run_detached_standby(at(2, 0x1000, &[]));
    scene.local.tree = Tree::Empty;
    scene.local.run.probe = None;
    scene.local.data = Data::Unfinished;
    assert_eq!(scene.own_report().timeline, Some(TimelineId(2)));
    scene.revoke(expired());
    scene.since.phase = NOW - Duration::from_secs(60);
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    let peer = scene.peers.get_mut(&name(3)).expect("heard");
    peer.report.grant.epoch = Epoch(1);
    peer.report.grant.remembers = true;
    scene.set_reported_flush(1, 0x1000);
    let assigned = scene.proposed_primary().map(|primary| primary.timeline);
    assert_eq!(assigned, Some(TimelineId(3)));
}
