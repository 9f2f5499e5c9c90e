//! The first data directory of a cluster: a new one, or data from before.

use super::fixtures::{IDENTIFIER, begun_jobs, cluster, create, name, report_of};
use super::scene::Scene;
use crate::command::{Adopted, Command};
use crate::decide::*;
use crate::report::MemberState;
use crate::{ClusterState, Epoch, Level, Mono, StartKind, SystemIdentifier, TimelineId};

/// n1 leads the Raft group, and n2 has the data.
fn scene() -> Scene {
    let mut scene = Scene::new();
    scene.state = ClusterState::default();
    let Command::Create(mut created) = create() else {
        unreachable!("the first entry")
    };
    created.adopted = Some(Adopted {
        is_standby: false,
        node: name(2),
        system_identifier: IDENTIFIER,
        timeline: TimelineId(3),
    });
    scene.apply(Command::Create(created));
    scene.state.level = Level::V0_6;
    scene.local.data = Data::Missing;
    scene.local.tree = Tree::Empty;
    scene
}

#[test]
fn only_the_member_with_the_data_becomes_the_first_primary() {
    let mut scene = scene();
    // n2 has been silent for a long time.
    scene.since.epoch = Mono::ZERO;
    let mut without = report_of(3);
    without.system_identifier = None;
    scene.receive(without);
    let decision = scene.decide();
    assert_eq!(decision.actions, [], "nobody else makes any");
    let (_, why) = decision.why.cluster.expect("a reason");
    assert!(why.contains("n2 has the cluster's initial data"), "{why}");

    scene.receive(report_of(2));
    let primary = scene.proposed_primary().expect("named");
    assert_eq!(
        (primary.node.clone(), primary.kind),
        (name(2), StartKind::Initial)
    );
    assert_eq!(primary.timeline, TimelineId(3));
    // A late Bootstrap from a member that took the cluster for empty.
    let other = Command::Bootstrap {
        expected: Epoch(1),
        node: name(3),
    };
    assert!(scene.state.apply(9, &other).is_err());
    scene.apply(Command::Primary(primary));
    assert_eq!(scene.state.lineage.root, TimelineId(3));
}

/// Otherwise an empty directory would be initialized in place of the data, and cloned everywhere.
#[test]
fn missing_adopted_data_is_not_reinitialized() {
    let mut scene = scene();
    scene.me.name = name(2);
    scene.raft.leads = false;
    let other = DataCluster {
        system_identifier: SystemIdentifier(78),
        ..cluster()
    };
    for data in [Data::Missing, Data::Unfinished, Data::Cluster(other)] {
        scene.local.data = data;
        let decision = scene.decide();
        assert_eq!(begun_jobs(&decision), []);
        assert_eq!(decision.why.state, MemberState::Failed);
        let detail = decision.why.detail.unwrap_or_default();
        assert!(
            detail.contains("77") && detail.contains("put it back"),
            "{detail}"
        );
    }
}

/// n2 was asked to bootstrap long ago, and still answers.
fn overdue(fills_data: bool) -> Scene {
    let mut scene = Scene::new();
    scene.state = ClusterState::default();
    scene.apply(create());
    scene.state.level = Level::V0_6;
    scene.apply(Command::Bootstrap {
        expected: Epoch(0),
        node: name(2),
    });
    scene.local.data = Data::Missing;
    scene.since.epoch = Mono::ZERO;
    let mut report = report_of(2);
    report.system_identifier = None;
    report.fills_data = fills_data;
    scene.receive(report);
    scene
}

#[test]
fn another_member_bootstraps_unless_init_scripts_still_run() {
    let reassigns = |scene: Scene| {
        let decision = scene.decide();
        decision.actions.iter().any(|action| {
            matches!(action, Action::Propose(command) if matches!(**command, Command::Bootstrap { .. }))
        })
    };
    assert!(reassigns(overdue(false)));
    assert!(!reassigns(overdue(true)), "they would run twice");
}

#[test]
fn a_member_that_may_not_fail_over_bootstraps_only_if_none_may() {
    let chosen = |tagged: &[u64]| {
        let mut scene = Scene::new();
        scene.state = ClusterState::default();
        scene.apply(create());
        scene.state.level = Level::V0_6;
        scene.local.data = Data::Missing;
        for who in tagged {
            let member = scene.state.members.get_mut(&name(*who)).expect("a member");
            member.priority = 0;
        }
        for who in [2, 3] {
            let mut report = report_of(who);
            report.system_identifier = None;
            scene.receive(report);
        }
        let mut actions = scene.decide().actions.into_iter();
        actions.find_map(|action| match action {
            Action::Propose(command) => match *command {
                Command::Bootstrap { node, .. } => Some(node),
                _ => None,
            },
            _ => None,
        })
    };
    assert_eq!(chosen(&[]), Some(name(1)));
    assert_eq!(chosen(&[1, 2]), Some(name(3)));
    assert_eq!(chosen(&[1, 2, 3]), Some(name(1)));
}

#[test]
fn a_cluster_that_forms_as_a_standby_names_no_primary() {
    let mut scene = Scene::new();
    scene.state = ClusterState::default();
    let Command::Create(mut created) = create() else {
        unreachable!("the first entry")
    };
    created.source = Some(Box::new(crate::Source {
        system_identifier: IDENTIFIER,
        ..crate::Source::default()
    }));
    scene.apply(Command::Create(created));
    assert_eq!(scene.state.level, Level::V0_6);
    (scene.local.data, scene.local.tree) = (Data::Missing, Tree::Empty);
    scene.receive(report_of(2));
    scene.receive(report_of(3));
    let decision = scene.decide();
    assert_eq!(decision.actions, [], "neither initdb nor an election");
    let (_, why) = decision.why.cluster.expect("a reason");
    assert!(why.contains("demote-cluster"), "{why}");
}
