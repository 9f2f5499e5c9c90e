//! A primary that comes back after a planned stop.

use std::time::Duration;

use super::fixtures::{at, cluster, name};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::journal::Cause;
use crate::{Epoch, Lsn, Nonce, StartKind};

/// A new sidecar of n2, the primary of epoch 1.
fn restarted(stopped_epoch: Option<Epoch>) -> Scene {
    let mut scene = Scene::new();
    (scene.me.name, scene.me.nonce) = (name(2), Nonce(99));
    scene.local.tree = Tree::Empty;
    scene.local.data = Data::Cluster(DataCluster {
        shutdown_lsn: Some(Lsn(0x1000)),
        stopped_epoch,
        ..cluster()
    });
    scene
}

fn starts_standby(scene: &Scene) -> bool {
    scene
        .decide()
        .actions
        .contains(&Action::StartStandby { pinned: None })
}

#[test]
fn it_is_preferred_to_a_replica_that_has_all_wal() {
    for cause in [Cause::HolderRestarted, Cause::Switchover] {
        let mut scene = restarted(Some(Epoch(1)));
        scene.revoke(cause);
        scene.receive_position(3, at(1, 0x1078, &[]), false);
        assert!(!starts_standby(&scene));
        assert_eq!(scene.elected(), Some((name(2), StartKind::Restart)));
    }
}

#[test]
fn data_of_another_stop_starts_as_a_standby() {
    for stopped_epoch in [None, Some(Epoch(0))] {
        let mut scene = restarted(stopped_epoch);
        scene.revoke(Cause::HolderRestarted);
        assert!(starts_standby(&scene));
        assert_eq!(scene.own_report().wal_position, None);
        // The same holds if it was replaced under the sidecar that stopped it.
        scene.me.nonce = Nonce(2);
        scene.local.epochs.served = Some(Epoch(1));
        assert!(scene.own_report().wal_position.is_some());
        scene.local.epochs.planned_stop = Some(Epoch(1));
        assert_eq!(scene.own_report().wal_position, None);
    }
}

#[test]
fn it_follows_a_member_that_was_promoted_meanwhile() {
    let mut scene = restarted(Some(Epoch(1)));
    scene.promote_n3(true);
    assert!(starts_standby(&scene));
}

#[test]
fn without_a_quorum_it_waits_unless_reads_may_be_of_any_age() {
    let mut scene = restarted(Some(Epoch(1)));
    (scene.raft.quorum, scene.raft.leads) = (false, false);
    scene.since.phase = NOW - Duration::from_secs(299);
    assert!(!starts_standby(&scene));
    assert_eq!(
        scene.own_report().received,
        Some(Lsn(0x1000)),
        "`quorum recover` needs it"
    );
    scene.since.phase = NOW - Duration::from_secs(300);
    assert!(!starts_standby(&scene));
    scene.state.settings.read_max_age_ms = Some(0);
    assert!(starts_standby(&scene));
}
