//! Who may be promoted while commits wait for standbys (P2).

use super::fixtures::{at, expired, name, report_of};
use super::scene::Scene;
use super::synchronous::{apply_step, set, synchronous};
use crate::command::SyncStep;
use crate::journal::Cause;
use crate::settings::SyncMode;
use crate::{Epoch, Reason, StartKind};

#[test]
fn a_commit_may_be_on_the_standby_that_has_not_reported() {
    let mut scene = synchronous(SyncMode::Sync);
    scene.revoke(expired());
    // n1 has all WAL that was reported to a quorum. A later commit may be on n3 alone.
    scene.set_reported_flush(1, 0x1000);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    let mut other = report_of(3);
    other.grant.epoch = Epoch(1);
    other.grant.remembers = true;
    scene.receive(other);
    let (reason, text) = scene.decide().why.cluster.expect("says why");
    assert_eq!(reason, Reason::StandbysMissing);
    assert!(
        text.contains("1 of 2") && text.contains("failover --to n1"),
        "{text}"
    );
    scene.receive_position(3, at(1, 0x2000, &[]), false);
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
}

#[test]
fn unconfirmed_wal_does_not_block_a_promotion() {
    let mut scene = synchronous(SyncMode::Sync);
    scene.revoke(expired());
    scene.set_reported_flush(1, 1 << 40);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.receive_position(3, at(1, 0x2000, &[]), false);
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
    scene.state.synchronous = None;
    assert_eq!(
        scene.elected(),
        None,
        "asynchronous: too much would be lost"
    );
}

#[test]
fn unconfirmed_wal_of_a_suspended_primary_does_not_block_a_manual_failover() {
    let mut scene = synchronous(SyncMode::Sync);
    scene.revoke(Cause::OperatorFailover {
        target: name(1),
        allow_data_loss: false,
    });
    scene.set_reported_flush(1, 0x1000);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.receive_position(2, at(1, 0x1500, &[]), true);
    let former = &mut scene.peers.get_mut(&name(2)).expect("there").report;
    former.wal_position.as_mut().expect("reported").running = true;
    let elected = |scene: &Scene| scene.elected().map(|(member, _)| member);
    assert_eq!(elected(&scene), Some(name(2)), "n3 may have confirmed more");
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    assert_eq!(elected(&scene), Some(name(1)));
}

#[test]
fn without_a_standby_only_the_last_primary_is_eligible() {
    let mut scene = synchronous(SyncMode::Sync);
    apply_step(&mut scene, SyncStep::To(set(&[1, 3], 0)));
    apply_step(&mut scene, SyncStep::Done);
    scene.revoke(expired());
    scene.set_reported_flush(1, 0x1000);
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    assert_eq!(scene.elected(), None);
    scene.receive_position(2, at(1, 0x1500, &[]), true);
    assert_eq!(scene.elected(), Some((name(2), StartKind::Restart)));
}

/// n3 replaced n2 at 0x1000 for this cause, and was lost before a standby had followed it.
fn after_second_failure(cause: Cause) -> Scene {
    let mut scene = synchronous(SyncMode::Sync);
    scene.revoke(cause);
    scene.apply(super::fixtures::primary(
        2,
        3,
        StartKind::Promotion,
        2,
        1,
        0x1000,
    ));
    scene.apply(super::fixtures::opened(2, 2, Some(0x1000)));
    scene.revoke(expired());
    scene
}

#[test]
fn a_member_with_the_promotion_point_replaces_a_new_primary() {
    for (own, former, is_elected) in [
        (0x1000, Some(0x1000), true),
        // n2 has diverged, so it has confirmed no commit of n3.
        (0x1000, Some(0x1500), true),
        (0x1000, None, false),
        (0xfff, Some(0x1500), false),
        (0xfff, Some(0xfff), false),
    ] {
        let mut scene = after_second_failure(Cause::Switchover);
        scene.run_detached_standby(at(1, own, &[]));
        if let Some(end) = former {
            scene.receive_position(2, at(1, end, &[]), false);
        }
        let expected = is_elected.then(|| (name(1), StartKind::Promotion));
        assert_eq!(scene.elected(), expected, "{own} {former:?}");
    }
}

#[test]
fn a_lost_primary_is_no_standby_of_its_successor() {
    let mut scene = after_second_failure(expired());
    assert_eq!(scene.state.sync_set(), set(&[1], 1));
    scene.run_detached_standby(at(1, 0x1000, &[]));
    assert_eq!(scene.elected(), Some((name(1), StartKind::Promotion)));
}

#[test]
fn a_standby_with_every_confirmed_commit_spares_a_long_crash_recovery() {
    let (promoted, restarted) = (
        (name(1), StartKind::Promotion),
        (name(2), StartKind::Restart),
    );
    for (redo_mib, has_n3, local_commits, expected) in [
        (500, true, None, &promoted),
        (5, true, None, &restarted),
        (500, false, None, &restarted),
        (500, true, Some("local"), &restarted),
    ] {
        let mut scene = synchronous(SyncMode::Sync);
        scene.state.settings.sync_by_default = true;
        scene.state.journal[0].local_commits = local_commits.map(str::to_owned);
        scene.revoke(Cause::Released {
            why: String::new().into(),
        });
        scene.run_detached_standby(at(1, 0x1000, &[]));
        scene.receive_position(2, at(1, 0x1500, &[]), true);
        let former = &mut scene.peers.get_mut(&name(2)).expect("received").report;
        former.wal_position.as_mut().expect("reported").redo_bytes = Some(redo_mib << 20);
        if has_n3 {
            scene.receive_position(3, at(1, 0x900, &[]), false);
        }
        assert_eq!(scene.elected().as_ref(), Some(expected));
    }
}
