//! A value of the cluster's settings with which PostgreSQL does not start.

use std::collections::BTreeMap;

use super::fixtures::{name, report_of, serving_primary};
use super::scene::Scene;
use crate::decide::*;
use crate::operation::{Change, Operation};
use crate::report::{MemberReport, RejectedParameter};
use crate::{Command, Lsn};

const KEY: &str = "postgres.parameters.shared_buffers";

fn set(scene: &mut Scene, value: &str) {
    let settings = &scene.state.settings;
    let mut changed = settings.clone();
    changed.set(KEY, value).expect("valid");
    let change = settings.resolved(&changed);
    scene.apply(Command::Operation(Operation {
        by: "ann@host".to_owned(),
        at: String::new(),
        change: Change::Settings(Box::new(change)),
    }));
}

/// n1 is Raft leader and n2 is primary. The cluster had `1GB` before `9TB`.
fn scene() -> Scene {
    let mut scene = Scene::new();
    set(&mut scene, "1GB");
    set(&mut scene, "9TB");
    scene.local.run.probe = Some(Probe::default());
    reject_value(&mut scene, "9TB");
    scene.receive(pending_restart(serving_primary()));
    scene.receive(pending_restart(report_of(3)));
    scene
}

fn reject_value(scene: &mut Scene, value: &str) {
    let left_out = RejectedParameter {
        value: value.to_owned(),
        why: "no memory".to_owned(),
    };
    scene.local.host.left_out = BTreeMap::from([("shared_buffers".to_owned(), left_out)]);
}

fn running(report: MemberReport) -> MemberReport {
    MemberReport {
        replayed: Some(Lsn(1)),
        ..report
    }
}

fn pending_restart(report: MemberReport) -> MemberReport {
    MemberReport {
        restart_pending: vec!["shared_buffers".to_owned()],
        ..running(report)
    }
}

fn proposal(scene: &Scene) -> Option<Command> {
    let mut actions = scene.decide().actions.into_iter();
    actions.find_map(|action| match action {
        Action::Propose(command) => Some(*command),
        _ => None,
    })
}

#[test]
fn it_is_reverted_once_to_the_previous_value() {
    let mut scene = scene();
    let command = proposal(&scene).expect("no member runs with it");
    scene.apply(command);
    assert_eq!(scene.state.settings.values()[KEY], "1GB");
    let reverted: Vec<_> = scene.state.reverted_settings().collect();
    assert_eq!(reverted.len(), 1);
    assert_eq!(reverted[0].1.why.as_deref(), Some("no memory"));
    assert_eq!(proposal(&scene), None, "the report is of the value before");

    // The previous value fails too, so the key is unset.
    reject_value(&mut scene, "1GB");
    scene.apply(proposal(&scene).expect("another value"));
    assert!(!scene.state.settings.values().contains_key(KEY));

    // An operator who sets it again insists on it.
    set(&mut scene, "9TB");
    assert_eq!(scene.state.reverted_settings().count(), 0);
    reject_value(&mut scene, "9TB");
    assert_eq!(proposal(&scene), None);
}

#[test]
fn it_stays_where_a_member_runs_with_it_or_may() {
    let mut scene = scene();
    for other in [running(report_of(3)), report_of(3)] {
        scene.receive(other);
        assert_eq!(proposal(&scene), None);
    }
    scene.peers.remove(&name(3));
    assert_eq!(proposal(&scene), None, "n3 does not answer");
    scene.receive(pending_restart(report_of(3)));
    assert!(proposal(&scene).is_some());
}
