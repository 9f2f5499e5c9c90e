//! How long an election waits, and for whom.

use super::fixtures::{at, expired, name, report_of};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::journal::Cause;
use crate::report::MemberReport;
use crate::settings::OnPrimaryCrash;
use crate::{Epoch, Lsn, MemberKind, Nonce, Reason, StartKind};
use std::time::Duration;

#[test]
fn waiting_for_reports_that_do_not_come_is_no_busy_loop() {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.revoke(expired());
    // `Scene::decide` checks the wake time.
    assert_eq!(
        scene.decide().why.cluster.expect("says why").0,
        Reason::NoCandidate
    );
}

fn n3_has_all_reported_wal(scene: &mut Scene) {
    two_voters_remember_0x1000(scene, 0x1000);
}

fn two_voters_remember_0x1000(scene: &mut Scene, end_of_n3: u64) {
    scene.set_reported_flush(1, 0x1000);
    scene.receive_position(3, at(1, end_of_n3, &[]), false);
    let other = scene.peers.get_mut(&name(3)).expect("heard");
    other.report.grant.epoch = Epoch(1);
    other.report.grant.remembers = true;
}

/// All members were stopped and start again. The replica that answers first has all WAL up to the
/// position that the voters know, and the old primary wrote on after it reported that position.
#[test]
fn the_old_primary_that_comes_back_is_waited_for_whatever_the_others_have() {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.revoke(Cause::HolderRestarted);
    scene.since.phase = NOW - Duration::from_secs(1);
    n3_has_all_reported_wal(&mut scene);
    let comes_back = |scene: &mut Scene, seconds| {
        let mut report = report_of(2);
        report.nonce = Nonce(22);
        scene.receive(report);
        let peer = scene.peers.get_mut(&name(2)).expect("heard");
        peer.since = NOW - Duration::from_secs(seconds);
    };
    comes_back(&mut scene, 2);
    assert_eq!(scene.elected(), None);
    let mut granted = scene.local.clone();
    granted.grant.promised = true;
    granted.grant.silent_at = Some(NOW + Duration::from_millis(1));
    std::mem::swap(&mut scene.local, &mut granted);
    assert_eq!(scene.elected(), None, "n3 could not get the lease yet");
    scene.local.grant.silent_at = Some(NOW);
    let next = Some((name(3), StartKind::Promotion));
    assert_eq!(scene.elected(), next, "as if it had stayed away");
    scene.local = granted;
    comes_back(&mut scene, 3);
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
    comes_back(&mut scene, 2);
    scene.receive_position(2, at(1, 0x2000, &[]), true);
    assert_eq!(scene.elected(), Some((name(2), StartKind::Restart)));
}

#[test]
fn a_reachable_former_primary_is_waited_for() {
    for on_crash in [OnPrimaryCrash::Restart, OnPrimaryCrash::Auto] {
        let mut scene = Scene::new();
        scene.local.data = Data::Missing;
        scene.state.settings.on_primary_crash = on_crash;
        scene.revoke(expired());
        scene.since.phase = NOW - Duration::from_secs(2);
        n3_has_all_reported_wal(&mut scene);
        scene.receive(report_of(2));
        assert_eq!(scene.elected(), None);
        scene.since.phase = NOW - Duration::from_secs(3);
        assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
    }
}

/// The fenced primary reports first: it has nothing to stop.
#[test]
fn failover_mode_waits_longer_for_a_replica_until_a_timeout() {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.state.settings.on_primary_crash = OnPrimaryCrash::Failover;
    scene.revoke(expired());
    scene.receive_position(2, at(1, 0x1000, &[]), true);
    scene.receive(report_of(3));
    scene.since.phase = NOW - Duration::from_secs(1);
    assert_eq!(scene.elected(), None);
    scene.since.phase = NOW - Duration::from_secs(10);
    assert_eq!(scene.elected(), Some((name(2), StartKind::Restart)));
    scene.since.phase = NOW - Duration::from_secs(1);
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
    // It runs as a replica again.
    scene.set_reported_flush(1, 0x1000);
    scene.receive_position(2, at(1, 0x1000, &[]), false);
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
}

/// The old primary may still report a later position to such a voter.
#[test]
fn a_voter_that_has_not_adopted_the_epoch_is_waited_for() {
    let mut scene = Scene::new();
    scene.revoke(expired());
    scene.since.phase = NOW - Duration::from_millis(100);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.set_reported_flush(1, 0x1000);
    let member = scene.state.members.get_mut(&name(3)).expect("a member");
    member.kind = MemberKind::Witness;
    let mut witness = report_of(3);
    witness.adopted = Epoch(1);
    scene.receive(witness.clone());
    assert_eq!(scene.elected(), None);
    let reported = scene.decide().why.cluster.expect("says why");
    assert_eq!(reported.0, Reason::NoPrimary, "{reported:?}");
    witness.adopted = scene.state.epoch;
    witness.grant.epoch = Epoch(1);
    witness.grant.remembers = true;
    scene.receive(witness);
    assert_eq!(scene.elected(), Some((name(1), StartKind::Promotion)));
}

/// The returning old primary's voter report reveals the loss before its data can be inspected.
#[test]
fn a_returning_member_is_waited_for_if_candidates_lack_wal() {
    for (end, away, expected) in [
        (0x0FF8, Duration::from_millis(100), None),
        (0x0FF8, Duration::from_secs(2), Some(3)),
        (0x1000, Duration::from_millis(100), Some(3)),
    ] {
        let mut scene = Scene::new();
        scene.local.data = Data::Missing;
        scene.revoke(expired());
        scene.receive_position(3, at(1, end, &[]), false);
        let mut reported = report_of(2);
        reported.grant.epoch = Epoch(1);
        reported.grant.flush_lsn = Some(Lsn(0x1000));
        reported.grant.remembers = true;
        scene.set_reported_flush(1, 0x900);
        scene.receive(reported);
        let returned = scene.peers.get_mut(&name(2)).expect("heard");
        returned.since = NOW - away;
        let expected = expected.map(|who| (name(who), StartKind::Promotion));
        assert_eq!(scene.elected(), expected, "{end:#x} {away:?}");
    }
}

/// A busy host is slow to find its end of WAL.
#[test]
fn a_slow_member_is_waited_for_if_candidates_lack_wal() {
    for (end, seconds, expected) in [(0x0FF8, 1, None), (0x0FF8, 4, Some(3))] {
        let mut scene = Scene::new();
        scene.local.data = Data::Missing;
        scene.revoke(expired());
        two_voters_remember_0x1000(&mut scene, end);
        scene.receive(report_of(2));
        scene.since.phase = NOW - Duration::from_secs(seconds);
        let expected = expected.map(|who| (name(who), StartKind::Promotion));
        assert_eq!(scene.elected(), expected, "{end:#x} after {seconds} s");
    }
}

/// Its clone cannot proceed until there is a primary.
#[test]
fn a_cloning_member_delays_no_election() {
    let cloning = MemberReport {
        wants_clone: true,
        ..report_of(2)
    };
    let has_none = MemberReport {
        reason: Some(Reason::DataMissing),
        ..report_of(2)
    };
    for (other, expected) in [
        (cloning, Some(3)),
        (has_none, Some(3)),
        (report_of(2), None),
    ] {
        let mut scene = Scene::new();
        scene.local.data = Data::Missing;
        scene.revoke(expired());
        two_voters_remember_0x1000(&mut scene, 0x0FF8);
        scene.receive(other);
        scene.since.phase = NOW - Duration::from_millis(100);
        let expected = expected.map(|who| (name(who), StartKind::Promotion));
        assert_eq!(scene.elected(), expected);
    }
}
