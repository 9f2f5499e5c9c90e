//! Members with a collation mismatch or corrupt pages.

use std::time::Duration;

use super::fixtures::{at, expired, name, report_of};
use super::primary::serving_with;
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::integrity::{Damage, Flaws};
use crate::journal::Cause;
use crate::operation::Change;
use crate::report::{MemberReport, MemberState, Reading};
use crate::settings::SyncMode;
use crate::{Command, Epoch, Level, Lsn, MemberName, Phase, StartKind};

const DAMAGE: Damage = Damage(7);

fn differs(sorting_accepted: bool) -> Flaws {
    Flaws {
        sorts_differently: true,
        sorting_accepted,
        ..Flaws::default()
    }
}

fn damaged() -> Flaws {
    Flaws {
        damage: Some(DAMAGE),
        ..Flaws::default()
    }
}

fn clean_after(damage: Damage) -> Flaws {
    Flaws {
        clean_after: [damage].into(),
        ..Flaws::default()
    }
}

/// The epoch of n2 has ended for `cause`. n1 and n3 have all its WAL, and these integrity problems.
fn elected(cause: Cause, own: Flaws, other: Flaws) -> Option<MemberName> {
    let mut scene = Scene::new();
    scene.settled(at(1, 0x1000, &[]));
    scene.revoke(cause);
    scene.was_told(1, 0x1000);
    scene.stands(3, at(1, 0x1000, &[]), false);
    let grant = scene.tells().grant;
    let report = &mut scene.peers.get_mut(&name(3)).expect("heard").report;
    (report.flaws, report.grant) = (other, grant);
    scene.local.flaws = own;
    scene.elects().map(|(name, _)| name)
}

#[test]
fn only_an_operator_lets_a_member_lead_that_sorts_differently() {
    let none = Flaws::default;
    assert_eq!(elected(expired(), none(), none()), Some(name(1)));
    assert_eq!(elected(expired(), differs(false), none()), Some(name(3)));
    assert_eq!(elected(expired(), differs(false), damaged()), Some(name(3)));
    assert_eq!(elected(expired(), differs(false), differs(false)), None);
    assert_eq!(
        elected(expired(), differs(false), differs(true)),
        Some(name(3))
    );
    let ordered = Cause::OperatorFailover {
        target: name(1),
        allow_data_loss: true,
    };
    assert_eq!(elected(ordered, differs(false), none()), Some(name(3)));
}

#[test]
fn a_damaged_member_leads_only_where_no_sound_one_can() {
    assert_eq!(
        elected(expired(), damaged(), Flaws::default()),
        Some(name(3))
    );
    assert_eq!(elected(expired(), damaged(), damaged()), Some(name(1)));
}

#[test]
fn flawed_data_is_not_read() {
    for (flaws, reading) in [
        (differs(false), Reading::Refused),
        (differs(true), Reading::Refused),
        (damaged(), Reading::Refused),
        (clean_after(DAMAGE), Reading::Behind),
    ] {
        let mut scene = Scene::new();
        scene.settled(at(1, 0x900, &[]));
        scene.local.flaws = flaws;
        assert_eq!(scene.tells().reading, Some(reading));
    }
}

#[test]
fn a_named_primary_that_finds_another_order_keeps_its_gate_shut() {
    for (kind, accepted, opens, stops) in [
        (StartKind::Initial, false, false, false),
        (StartKind::Restart, false, false, true),
        (StartKind::Restart, true, true, false),
    ] {
        let mut scene = serving_with(Vec::new());
        let Phase::Primary(record) = &mut scene.state.phase else {
            panic!("no primary")
        };
        (record.kind, record.opened) = (kind, false);
        scene.local.gate_open = None;
        scene.local.flaws = differs(accepted);
        let actions = scene.decide().actions;
        assert_eq!(actions.contains(&Action::OpenGate(Epoch(1))), opens);
        assert_eq!(actions.contains(&Action::Stop(StopMode::Fast)), stops);
    }
}

fn member(id: u64, flaws: Flaws) -> MemberReport {
    let is_primary = id == 2;
    MemberReport {
        state: match is_primary {
            true => MemberState::Running,
            false => MemberState::Streaming,
        },
        gate_open: is_primary.then_some(Epoch(1)),
        timeline: Some(TimelineId(1)),
        received: Some(Lsn::ZERO),
        flaws,
        ..report_of(id)
    }
}

fn successor(scene: &Scene) -> Option<MemberName> {
    scene.decide().actions.into_iter().find_map(|action| {
        let Action::Propose(command) = action else {
            return None;
        };
        match *command {
            Command::Order(order) => match order.change {
                Change::Switchover { to, .. } => to,
                _ => None,
            },
            _ => None,
        }
    })
}

#[test]
fn a_damaged_primary_hands_over_to_a_member_that_has_proved_clean_since() {
    let beside = |flaws| {
        let mut scene = Scene::new();
        scene.state.level = Level::SECOND;
        scene.hears(member(2, damaged()));
        scene.hears(member(3, flaws));
        scene
    };
    assert_eq!(successor(&beside(Flaws::default())), None);
    assert_eq!(successor(&beside(clean_after(Damage(6)))), None);
    let damaged_since = Flaws {
        damage: Some(Damage(8)),
        ..clean_after(DAMAGE)
    };
    assert_eq!(successor(&beside(damaged_since)), None);
    let mut scene = beside(clean_after(DAMAGE));
    assert_eq!(successor(&scene), Some(name(3)));
    scene.since.handover = NOW - Duration::from_secs(60);
    assert_eq!(successor(&scene), None, "the last try was given up");
    scene.since.handover = NOW - Duration::from_secs(300);
    assert_eq!(successor(&scene), Some(name(3)));
    scene.state.paused = true;
    assert_eq!(successor(&scene), None);
}

#[test]
fn a_damaged_replica_is_copied_once_and_from_a_clean_member() {
    let beside = |flaws| {
        let mut scene = Scene::new();
        scene.raft.leads = false;
        scene.settled(at(1, 0x900, &[]));
        scene.hears(member(2, flaws));
        let follows = scene
            .decide()
            .actions
            .into_iter()
            .find_map(|action| match action {
                Action::Follow(upstream) => Some(upstream),
                _ => None,
            });
        scene.local.follows(follows.expect("it follows"), NOW);
        scene.local.detached_since = None;
        scene.local.flaws = damaged();
        scene
    };
    let repairs = |scene: &Scene| scene.decide().actions.contains(&Action::Repair(DAMAGE));
    assert!(!repairs(&beside(Flaws::default())));
    assert!(!repairs(&beside(damaged())));
    let obstacles: [fn(&mut Scene); 4] = [
        |scene| scene.state.paused = true,
        |scene| scene.state.settings.sync_mode = SyncMode::Strict,
        |scene| scene.local.flaws.lacks_room_for_copy = true,
        |scene| scene.local.repaired = Some(DAMAGE),
    ];
    for obstacle in obstacles {
        let mut scene = beside(clean_after(DAMAGE));
        assert!(repairs(&scene));
        obstacle(&mut scene);
        assert!(!repairs(&scene));
    }
    let mut scene = beside(clean_after(DAMAGE));
    scene.hears(member(3, Flaws::default()));
    scene.local.repairs(DAMAGE);
    scene.local.tree = Tree::Empty;
    let copy = Action::Begin(JobKind::Clone {
        from: name(2),
        epoch: Epoch(1),
    });
    assert!(
        scene.decide().actions.contains(&copy),
        "n3 has proved nothing"
    );
}
