//! When the Raft leader revokes the epoch of a live primary, and when it transfers its own
//! leadership.

use std::collections::BTreeSet;
use std::time::Duration;

use super::fixtures::{expired, held, name, primary, report_of};
use super::scene::{NOW, Scene};
use crate::command::Revoke;
use crate::decide::*;
use crate::health::DiskState;
use crate::journal::Cause;
use crate::lease::Quorums;
use crate::report::{MemberReport, MemberState, Role};
use crate::settings::OnPrimaryCrash;
use crate::{Command, Epoch, Lsn, Mono, Nonce, RaftId, StartKind, TimelineId};

/// n2 has been restarting in place for `minutes` with WAL up to 0/5000. n3 is at `replica_end`.
fn restarting(minutes: u64, replica_end: u64) -> Scene {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.state.settings.max_lag_on_failover = 0x1000;
    scene.revoke(expired());
    scene.apply(primary(2, 2, StartKind::Restart, 1, 1, 0x5000));
    scene.since.phase = NOW - Duration::from_secs(60 * minutes);
    scene.receive(report_of(2));
    scene.receive(MemberReport {
        role: Role::Replica,
        state: MemberState::Fenced,
        timeline: Some(TimelineId(1)),
        received: Some(Lsn(replica_end)),
        reading: Some(crate::report::ReadStatus::Current),
        ..report_of(3)
    });
    scene
}

fn is_revoked(scene: &Scene) -> bool {
    let ends = |action: &Action| match action {
        Action::Propose(command) => matches!(
            &**command,
            Command::Revoke(Revoke {
                cause: Cause::PromotionFailed { .. },
                ..
            })
        ),
        _ => false,
    };
    scene.decide().actions.iter().any(ends)
}

#[test]
fn a_stalled_restart_fails_over_to_a_replica() {
    assert!(is_revoked(&restarting(3, 0x4000)));
    assert!(
        !is_revoked(&restarting(1, 0x4000)),
        "crash recovery takes its time"
    );
}

/// n3 was named this long ago and has not opened.
fn promoting(seconds: u64) -> Scene {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.revoke(expired());
    scene.apply(primary(2, 3, StartKind::Promotion, 2, 1, 0x5000));
    scene.since.phase = NOW - Duration::from_secs(seconds);
    scene.receive(report_of(3));
    scene
}

#[test]
fn a_promotion_that_no_quorum_hears_of_is_ended_like_a_hang() {
    for (seconds, is_heard_by_n2, expected) in
        [(9, false, false), (10, true, false), (10, false, true)]
    {
        let mut scene = promoting(seconds);
        scene.peers.clear();
        let mut n2 = report_of(2);
        n2.links.silent.extend((!is_heard_by_n2).then(|| name(3)));
        scene.receive(n2);
        assert_eq!(is_revoked(&scene), expected, "{seconds} {is_heard_by_n2}");
    }
}

#[test]
fn a_primary_with_a_hung_disk_is_revoked_if_it_does_not_hear_its_successor() {
    for is_heard in [true, false] {
        let mut scene = Scene::new();
        scene.local.data = Data::Missing;
        let mut primary = super::fixtures::serving_primary();
        primary.health.disk = DiskState::Hung;
        primary.links.silent.extend((!is_heard).then(|| name(3)));
        scene.receive(primary);
        let mut successor = report_of(3);
        successor.health.disk = DiskState::Working;
        successor.reading = Some(crate::report::ReadStatus::Current);
        scene.receive(successor);
        let revokes = |it: &Action| matches!(it, Action::Propose(it) if it.revoke().is_some());
        assert_eq!(scene.decide().actions.iter().any(revokes), !is_heard);
    }
}

/// P10: however healthy the member seems, another one gets its turn.
#[test]
fn a_promotion_that_does_not_open_is_ended_after_a_minute() {
    assert!(!is_revoked(&promoting(59)));
    assert!(is_revoked(&promoting(60)));
}

/// A Revoke would only restart crash recovery, over and over.
#[test]
fn a_restart_has_no_timeout_without_a_promotable_replica() {
    assert!(!is_revoked(&restarting(60, 0x3FFF)), "it lacks too much");
    let mut excluded = restarting(60, 0x5000);
    let member = excluded.state.members.get_mut(&name(3)).expect("a member");
    member.excluded = true;
    assert!(!is_revoked(&excluded));
    let mut configured = restarting(60, 0x5000);
    configured.state.settings.on_primary_crash = OnPrimaryCrash::Restart;
    assert!(!is_revoked(&configured));
}

/// P11: a newly elected or partitioned leader has no reports.
#[test]
fn unreachable_voters_do_not_count_towards_expiry() {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    let silent = |number| {
        let mut report = report_of(number);
        report.grant.epoch = scene.state.epoch;
        report.grant.silent = true;
        report
    };
    let (second, third) = (silent(2), silent(3));
    let revokes = |scene: &Scene| {
        let is_revoke = |action: &Action| match action {
            Action::Propose(command) => matches!(**command, Command::Revoke(_)),
            _ => false,
        };
        scene.decide().actions.iter().any(is_revoke)
    };
    assert!(!revokes(&scene), "nobody was heard");
    scene.receive(third);
    assert!(!revokes(&scene), "one of three says so");
    scene.receive(second);
    assert!(revokes(&scene), "a quorum does");
}

/// n2 is both primary and Raft leader.
fn leading_primary() -> Scene {
    let mut scene = Scene::new();
    scene.me.name = name(2);
    scene.me.nonce = Nonce(2);
    scene.raft.leader = Some(name(2));
    scene.raft.transfer_tried = None;
    scene.local.lease = held(1);
    scene.local.epochs.gate_open = Some(Epoch(1));
    scene.receive(report_of(1));
    scene.receive(report_of(3));
    scene.local.leader.outranked_since = Some(Mono::ZERO);
    scene
}

fn is_transferred(scene: &Scene) -> bool {
    let mut actions = scene.decide().actions.into_iter();
    actions.any(|action| matches!(action, Action::TransferLeadership(_)))
}

#[test]
fn raft_leadership_moves_away_from_the_primary() {
    assert!(is_transferred(&leading_primary()));
}

/// An idle Raft leader sleeps for up to a second, and a transfer triggered by the primary's failure
/// would delay the failover.
#[test]
fn raft_leadership_moves_as_soon_as_it_is_due() {
    let mut scene = leading_primary();
    let due = NOW + Duration::from_millis(10);
    let begun = Mono::from_nanos(due.as_nanos() - 3_000_000_000);
    for (phase, tried) in [(begun, None), (Mono::ZERO, Some(begun))] {
        (scene.since.phase, scene.raft.transfer_tried) = (phase, tried);
        assert!(!is_transferred(&scene));
        assert_eq!(scene.decide().wake_at, due);
    }
}

/// The first voter may never be able to take over, for example if its log disk hangs.
#[test]
fn a_failed_transfer_tries_another_voter() {
    let asked_after = |tried: u64| {
        let mut scene = leading_primary();
        scene.raft.transfer_tried = Some(Mono::from_millis(tried));
        let mut actions = scene.decide().actions.into_iter();
        actions.find_map(|action| match action {
            Action::TransferLeadership(to) => Some(to),
            _ => None,
        })
    };
    let asked = [6000, 9001].map(asked_after);
    assert_eq!(asked, [Some(name(1)), Some(name(3))]);
}

/// Regression: a leaderless interval during a voter change cost a primary its lease.
#[test]
fn raft_leadership_stays_while_the_voters_change() {
    let set = |ids: &[u64]| -> BTreeSet<RaftId> { ids.iter().copied().map(RaftId).collect() };
    let mut joint = leading_primary();
    joint.raft.quorums = Quorums::new([set(&[1, 2]), set(&[1, 2, 3])]);
    assert!(!is_transferred(&joint));

    let mut learner = leading_primary();
    learner.raft.quorums = Quorums::new([set(&[1, 2])]);
    learner.raft.voters.remove(&RaftId(3));
    assert!(!is_transferred(&learner));
    // An unreachable learner gets no vote for now.
    learner.peers.remove(&name(3));
    assert!(is_transferred(&learner));
    // A leader that is shutting down cannot wait.
    joint.local.planned.shutting_down = true;
    assert!(is_transferred(&joint));
}
