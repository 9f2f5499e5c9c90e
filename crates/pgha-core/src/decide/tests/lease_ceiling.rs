//! The wait of restarted voters returns to `lease_ms` once no lease depends on a longer promise.

use std::time::Duration;

use super::fixtures::{expired, held};
use super::primary::serving_with;
use super::scene::{NOW, Scene};
use crate::Command;
use crate::decide::*;
use crate::lease::{Hold, LeaseTiming};

/// The primary serves, and `lease_ms` was lowered from 10 s to 1.5 s long ago.
fn shortened() -> Scene {
    let mut scene = serving_with(Vec::new());
    scene.raft.leads = true;
    scene.state.settings.lease_ceiling_ms = 10_000;
    scene.local.lease = held(scene.state.epoch.0);
    scene.since.phase = NOW - Duration::from_secs(60);
    scene.since.settings = NOW - Duration::from_secs(11);
    scene
}

fn proposal(scene: &Scene) -> Option<Command> {
    let mut actions = scene.decide().actions.into_iter();
    let proposed = actions.find_map(|action| match action {
        Action::Propose(command) => Some(*command),
        _ => None,
    });
    proposed.filter(|command| matches!(command, Command::LowerLeaseCeiling { .. }))
}

#[test]
fn the_ceiling_is_lowered_once_the_longer_lease_has_expired() {
    let mut scene = shortened();
    scene.apply(proposal(&scene).expect("no longer promise is needed"));
    assert_eq!(scene.state.settings.lease_ceiling_ms, 1500);
    assert_eq!(proposal(&scene), None);
}

#[test]
fn the_ceiling_stays_while_a_longer_lease_may_be_in_use() {
    let changes: [fn(&mut Scene); 4] = [
        |scene| scene.since.settings = NOW - Duration::from_secs(10),
        |scene| scene.local.lease.granted_timing = None,
        |scene| scene.local.lease.granted_timing = LeaseTiming::from_millis(10_000).ok(),
        |scene| scene.local.lease.hold = Hold::Lapsed,
    ];
    for (index, change) in changes.iter().enumerate() {
        let mut scene = shortened();
        change(&mut scene);
        assert_eq!(proposal(&scene), None, "change {index}");
    }
    let overtaking: [fn(&mut Scene); 2] = [
        |scene| scene.state.settings.version += 1,
        |scene| scene.revoke(expired()),
    ];
    for change in overtaking {
        let mut scene = shortened();
        let late = proposal(&scene).expect("proposed");
        change(&mut scene);
        assert!(scene.state.apply(100, &late).is_err());
    }
}
