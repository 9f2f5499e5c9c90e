//! A primary to which new clients cannot connect (P22).

use super::fixtures::{at, expired, name, primary, report_of};
use super::primary::serving_with;
use super::scene::{NOW, Scene};
use crate::decide::{Action, Data, PORT_TEST_INTERVAL};
use crate::impairment::Impairment;
use crate::report::{Links, Offer, OfferKind, PortFailure};
use crate::settings::OnPrimaryCrash;
use crate::{Epoch, Level, StartKind};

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

#[test]
fn failures_outlast_a_restart_in_place_and_count_again_after_one_more() {
    let mut scene = Scene::new();
    let mut now = NOW;
    let fail = |scene: &mut Scene, now| {
        let (tests, epoch) = (&mut scene.local.host.port_tests, scene.state.epoch);
        for member in tests.begin(true, (&scene.state, &name(1)), now) {
            tests.record(epoch, member, Err(String::new()));
        }
        let failure = scene.own_report().links.port_failure;
        failure.map(|it| (it.epoch, it.has_lasted))
    };
    for _ in 0..3 {
        now = now + PORT_TEST_INTERVAL;
        fail(&mut scene, now);
    }
    scene.revoke(expired());
    assert_eq!(fail(&mut scene, now), Some((Epoch(1), false)));
    scene.apply(primary(2, 2, StartKind::Restart, 1, 1, 0x1000));
    assert_eq!(fail(&mut scene, now), Some((Epoch(2), true)));
    scene.promote_n3(true);
    assert_eq!(fail(&mut scene, now + PORT_TEST_INTERVAL), None);
}

#[test]
fn a_primary_that_failed_the_tests_is_not_restarted_in_place() {
    for (has_lasted, elected) in [(false, 2), (true, 3)] {
        let mut scene = Scene::new();
        scene.local.data = Data::Missing;
        scene.state.settings.on_primary_crash = OnPrimaryCrash::Restart;
        scene.revoke(expired());
        for id in [2, 3] {
            scene.receive_position(id, at(1, 0x1000, &[]), id == 2);
        }
        for peer in scene.peers.values_mut() {
            peer.report.links.port_failure = Some(PortFailure {
                epoch: Epoch(1),
                has_lasted,
                working: [name(3)].into(),
                ..PortFailure::default()
            });
        }
        assert_eq!(scene.elected().map(|it| it.0), Some(name(elected)));
    }
}
