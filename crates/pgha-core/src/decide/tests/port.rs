//! A primary to which new clients cannot connect (P22).

use super::fixtures::{name, report_of};
use super::primary::serving_with;
use super::scene::{NOW, Scene};
use crate::decide::{Action, PORT_TEST_INTERVAL};
use crate::impairment::Impairment;
use crate::report::{Links, Offer, OfferKind, PortFailure};
use crate::{Epoch, Level};

/// The primary n2. Both others fail to connect to it, and n1 offers to take over.
fn unreachable(change: impl Fn(u64, &mut Links)) -> Scene {
    let mut scene = serving_with(Vec::new());
    for (id, other) in [(1, 3), (3, 1)] {
        let mut report = report_of(id);
        report.links.port_failure = Some(PortFailure {
            epoch: Epoch(1),
            has_lasted: true,
            working: [name(other)].into(),
            ..PortFailure::default()
        });
        report.links.offer = (id == 1).then(|| Offer {
            epoch: Epoch(1),
            kind: OfferKind::Ready,
            member: name(1),
        });
        change(id, &mut report.links);
        scene.receive(report);
    }
    scene
}

fn steps_down(scene: &Scene) -> bool {
    let is_step = |it: &Action| matches!(it, Action::StepDown(step) if step.impairment == Impairment::UnreachablePort);
    scene.decide().actions.iter().any(is_step)
}

#[test]
fn it_steps_down_only_for_a_quorum_that_reaches_a_successor() {
    let mut scene = unreachable(|_, _| {});
    assert!(steps_down(&scene));
    scene.state.paused = true;
    assert!(!steps_down(&scene));
    let changes: [fn(u64, &mut Links); 4] = [
        |id, links| drop(links.port_failure.take_if(|_| id == 1)),
        |_, links| links.offer = None,
        |_, links| {
            links
                .port_failure
                .iter_mut()
                .for_each(|it| it.working.clear());
        },
        |_, links| {
            links
                .port_failure
                .iter_mut()
                .for_each(|it| it.has_lasted = false);
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        assert!(!steps_down(&unreachable(change)), "change {number}");
    }
}

#[test]
fn failures_count_only_in_a_row_and_while_the_lease_is_renewed() {
    let mut scene = Scene::new();
    scene.state.level = Level::V0_7;
    let mut now = NOW;
    let mut test = |scene: &mut Scene, silent_in: u32, works: bool| {
        scene.local.grant.epoch = Epoch(1);
        scene.local.grant.silent_at = Some(NOW + PORT_TEST_INTERVAL * silent_in);
        let is_wanted = scene.decide().tests_port;
        let tests = &mut scene.local.host.port_tests;
        now = now + PORT_TEST_INTERVAL;
        for member in tests.begin(is_wanted, (&scene.state, &name(1)), now) {
            tests.record(
                Epoch(1),
                member,
                works.then_some(()).ok_or_else(String::new),
            );
        }
        Some(scene.own_report().links.port_failure?.has_lasted)
    };
    let seen = [1, 0, 0, 0, 1, 1, 1].map(|silent_in| test(&mut scene, silent_in, false));
    assert_eq!(
        seen,
        [None, None, None, None, Some(false), Some(false), Some(true)]
    );
    assert_eq!(test(&mut scene, 1, true), None);
}
