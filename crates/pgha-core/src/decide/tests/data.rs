//! Data that is not the cluster's.

use super::fixtures::{at, begun_jobs, cluster, expired, held, name, primary, serving_primary};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::lease::Hold;
use crate::report::MemberState;
use crate::{Epoch, Nonce, Reason, StartKind, SystemIdentifier};

#[test]
fn foreign_data_is_started_in_no_phase() {
    let mut earlier_life = Scene::new();
    earlier_life.me.name = name(2);
    earlier_life.me.nonce = Nonce(20);
    earlier_life.raft.leads = false;
    let mut revoked = Scene::new();
    revoked.revoke(expired());
    revoked.raft.leads = false;
    let mut own = Scene::new();
    own.revoke(expired());
    own.apply(primary(2, 1, StartKind::Promotion, 2, 1, 0x1000));
    own.raft.leads = false;
    own.local.lease = held(2);
    for mut scene in [earlier_life, revoked, own, Scene::new()] {
        scene.local.data = Data::Cluster(DataCluster {
            system_identifier: SystemIdentifier(78),
            ..cluster()
        });
        scene.local.tree = Tree::Empty;
        let decision = scene.decide();
        let touches = |action: &Action| {
            matches!(
                action,
                Action::StartStandby { .. }
                    | Action::StartPrimary { .. }
                    | Action::StartAttached(_)
                    | Action::Begin(_)
            )
        };
        assert!(!decision.actions.iter().any(touches), "{decision:?}");
        let why = decision.why;
        assert_eq!(why.reason, Some(Reason::DataForeign));
        let detail = why.detail.unwrap_or_default();
        assert!(detail.contains("78") && detail.contains("77"), "{detail}");

        scene.local.tree = Tree::Standby {
            since: NOW,
            pinned: None,
        };
        let stop = Action::Stop(StopMode::Fast);
        assert!(scene.decide().actions.contains(&stop));
    }
}

#[test]
fn data_that_was_made_here_and_never_served_is_replaced() {
    let mut scene = Scene::new();
    let foreign = DataCluster {
        system_identifier: SystemIdentifier(78),
        ..cluster()
    };
    scene.local.tree = Tree::Empty;
    scene.local.data = Data::Cluster(foreign.clone());
    assert_eq!(scene.decide().why.reason, Some(Reason::DataForeign));
    scene.local.data = Data::Cluster(DataCluster {
        never_served: true,
        ..foreign
    });
    scene.receive(serving_primary());
    assert!(matches!(
        begun_jobs(&scene.decide())[..],
        [JobKind::Clone { .. }]
    ));
}

/// Starting this member's unused `initdb` result would serve data that is not the cluster's, and
/// invite a manual promotion.
#[test]
fn unused_bootstrap_data_is_not_started_without_a_primary() {
    let mut scene = Scene::new();
    scene.local.tree = Tree::Empty;
    scene.revoke(expired());
    assert!(
        scene
            .decide()
            .actions
            .iter()
            .any(|action| matches!(action, Action::StartStandby { .. }))
    );
    scene.local.data = Data::Cluster(DataCluster {
        system_identifier: SystemIdentifier(99),
        never_served: true,
        ..cluster()
    });
    assert_eq!(scene.decide().actions, []);
    assert_eq!(scene.decide().why.state, MemberState::Stopped);
}

/// PostgreSQL itself takes up to a minute to notice, and a primary acknowledges commits until then.
#[test]
fn postgres_is_stopped_when_its_data_directory_is_removed() {
    let mut scene = Scene::new();
    scene.me.name = name(2);
    scene.me.nonce = Nonce(2);
    scene.raft.leads = false;
    scene.local.lease = held(1);
    let primary = Tree::Primary {
        epoch: Epoch(1),
        since: NOW,
    };
    let standby = Tree::Standby {
        since: NOW,
        pinned: None,
    };
    for (tree, gate_open) in [(primary, Some(Epoch(1))), (standby, None)] {
        scene.local.tree = tree;
        scene.local.epochs.gate_open = gate_open;
        scene.local.record_data_removed();
        let decision = scene.decide();
        let mut expected = vec![Action::Stop(StopMode::Immediate)];
        if gate_open.is_some() {
            expected.insert(0, Action::CloseGate);
        }
        assert_eq!(decision.actions, expected);
        assert_eq!(decision.why.reason, Some(Reason::DataMissing));
        scene.local.record_exit();
        assert!(
            !scene
                .decide()
                .actions
                .contains(&expected[expected.len() - 1])
        );
    }
}

/// It would be chosen for its data, get no lease, and be chosen again.
#[test]
fn a_standby_that_hangs_does_not_stand_for_election() {
    let mut scene = Scene::new();
    scene.revoke(expired());
    scene.run_detached_standby(at(1, 0x1000, &[]));
    assert!(scene.own_report().wal_position.is_some());
    scene.local.set_hung(true);
    assert!(scene.own_report().wal_position.is_none());
    scene.local.set_hung(false);
    assert!(
        scene.own_report().wal_position.is_some(),
        "it answers again"
    );
}

/// Its lease expires without renewals, and the next lease would too.
#[test]
fn a_primary_that_hangs_is_killed_and_not_reinstated() {
    let mut scene = Scene::new();
    scene.me.name = name(2);
    scene.me.nonce = Nonce(2);
    scene.raft.leads = false;
    scene.local.tree = Tree::Primary {
        epoch: Epoch(1),
        since: NOW,
    };
    scene.local.epochs.served = Some(Epoch(1));
    scene.local.epochs.gate_open = Some(Epoch(1));
    scene.local.lease = held(1);
    let kill = Action::Stop(StopMode::Kill);
    scene.local.set_hung(true);
    assert!(!scene.decide().actions.contains(&kill), "it may answer yet");

    scene.revoke(expired());
    scene.local.lease.hold = Hold::Superseded;
    let decision = scene.decide();
    assert!(decision.actions.contains(&kill), "{:?}", decision.actions);
    assert_eq!(decision.why.reason, Some(Reason::Hung));
    assert!(
        scene.own_report().wal_position.is_none(),
        "as it is it cannot go on"
    );
    scene.local.set_hung(false);
    assert!(
        scene
            .own_report()
            .wal_position
            .is_some_and(|position| position.running)
    );
    scene.local.set_hung(true);
    scene.local.record_exit();
    assert!(
        !scene.local.run.hung,
        "what is started next answers or does not"
    );
}
