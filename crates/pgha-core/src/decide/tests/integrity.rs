//! Members with a collation mismatch or corrupt pages.

use std::time::Duration;

use super::fixtures::{at, expired, name, report_of};
use super::primary::serving_with;
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::integrity::{Corruption, Integrity};
use crate::journal::Cause;
use crate::operation::Change;
use crate::report::{MemberReport, MemberState, ReadStatus, Role};
use crate::settings::SyncMode;
use crate::{Command, Epoch, Lsn, MemberName, Phase, StartKind, TimelineId};

const CORRUPTION: Corruption = Corruption(7);

fn mismatched(collation_accepted: bool) -> Integrity {
    Integrity {
        collation_mismatch: true,
        collation_accepted,
        ..Integrity::default()
    }
}

fn corrupt() -> Integrity {
    Integrity {
        corruption: Some(CORRUPTION),
        ..Integrity::default()
    }
}

fn clean_after(corruption: Corruption) -> Integrity {
    Integrity {
        clean_after: [corruption].into(),
        ..Integrity::default()
    }
}

/// The epoch of n2 has ended for `cause`. n1 and n3 have all its WAL, and these integrity problems.
fn elected(cause: Cause, own: Integrity, other: Integrity) -> Option<MemberName> {
    let mut scene = Scene::new();
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.revoke(cause);
    scene.set_reported_flush(1, 0x1000);
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    let grant = scene.own_report().grant;
    let report = &mut scene.peers.get_mut(&name(3)).expect("heard").report;
    (report.integrity, report.grant) = (other, grant);
    scene.local.host.integrity = own;
    scene.elected().map(|(name, _)| name)
}

#[test]
fn a_collation_mismatch_blocks_promotion_unless_accepted() {
    let none = Integrity::default;
    assert_eq!(elected(expired(), none(), none()), Some(name(1)));
    assert_eq!(elected(expired(), mismatched(false), none()), Some(name(3)));
    assert_eq!(
        elected(expired(), mismatched(false), corrupt()),
        Some(name(3))
    );
    assert_eq!(
        elected(expired(), mismatched(false), mismatched(false)),
        None
    );
    assert_eq!(
        elected(expired(), mismatched(false), mismatched(true)),
        Some(name(3))
    );
    let manual = Cause::OperatorFailover {
        target: name(1),
        allow_data_loss: true,
    };
    assert_eq!(elected(manual, mismatched(false), none()), Some(name(3)));
}

#[test]
fn a_corrupt_member_is_promoted_only_as_a_last_resort() {
    assert_eq!(
        elected(expired(), corrupt(), Integrity::default()),
        Some(name(3))
    );
    assert_eq!(elected(expired(), corrupt(), corrupt()), Some(name(1)));
}

#[test]
fn data_with_integrity_problems_is_not_read() {
    for (integrity, reading) in [
        (mismatched(false), ReadStatus::Refused),
        (mismatched(true), ReadStatus::Refused),
        (corrupt(), ReadStatus::Refused),
        (clean_after(CORRUPTION), ReadStatus::Behind),
    ] {
        let mut scene = Scene::new();
        scene.run_detached_standby(at(1, 0x900, &[]));
        scene.local.host.integrity = integrity;
        assert_eq!(scene.own_report().reading, Some(reading));
    }
}

#[test]
fn a_named_primary_with_a_collation_mismatch_keeps_its_gate_closed() {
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
        scene.local.epochs.gate_open = None;
        scene.local.host.integrity = mismatched(accepted);
        let actions = scene.decide().actions;
        assert_eq!(actions.contains(&Action::OpenGate(Epoch(1))), opens);
        assert_eq!(actions.contains(&Action::Stop(StopMode::Fast)), stops);
    }
}

fn member(id: u64, integrity: Integrity) -> MemberReport {
    let is_primary = id == 2;
    MemberReport {
        role: if is_primary {
            Role::Primary
        } else {
            Role::Replica
        },
        state: match is_primary {
            true => MemberState::Running,
            false => MemberState::Streaming,
        },
        gate_open: is_primary.then_some(Epoch(1)),
        timeline: Some(TimelineId(1)),
        received: Some(Lsn::ZERO),
        integrity,
        ..report_of(id)
    }
}

fn successor(scene: &Scene) -> Option<MemberName> {
    scene.decide().actions.into_iter().find_map(|action| {
        let Action::Propose(command) = action else {
            return None;
        };
        match *command {
            Command::Operation(operation) => match operation.change {
                Change::Switchover { to, .. } => to,
                _ => None,
            },
            _ => None,
        }
    })
}

#[test]
fn a_corrupt_primary_hands_over_to_a_member_with_a_later_clean_scrub() {
    let beside = |integrity| {
        let mut scene = Scene::new();
        scene.receive(member(2, corrupt()));
        scene.receive(member(3, integrity));
        scene
    };
    assert_eq!(successor(&beside(Integrity::default())), None);
    assert_eq!(successor(&beside(clean_after(Corruption(6)))), None);
    let corrupt_since = Integrity {
        corruption: Some(Corruption(8)),
        ..clean_after(CORRUPTION)
    };
    assert_eq!(successor(&beside(corrupt_since)), None);
    let mut scene = beside(clean_after(CORRUPTION));
    assert_eq!(successor(&scene), Some(name(3)));
    scene.since.handover = NOW - Duration::from_secs(60);
    assert_eq!(successor(&scene), None, "the last try was given up");
    scene.since.handover = NOW - Duration::from_secs(300);
    assert_eq!(successor(&scene), Some(name(3)));
    scene.state.paused = true;
    assert_eq!(successor(&scene), None);
}

#[test]
fn a_corrupt_replica_is_recloned_once_from_a_clean_member() {
    let beside = |integrity| {
        let mut scene = Scene::new();
        scene.raft.leads = false;
        scene.run_detached_standby(at(1, 0x900, &[]));
        scene.receive(member(2, integrity));
        let follows = scene
            .decide()
            .actions
            .into_iter()
            .find_map(|action| match action {
                Action::Follow(upstream) => Some(upstream),
                _ => None,
            });
        scene.local.set_upstream(follows.expect("it follows"), NOW);
        scene.local.run.detached_since = None;
        scene.local.host.integrity = corrupt();
        scene
    };
    let repairs = |scene: &Scene| scene.decide().actions.contains(&Action::Repair(CORRUPTION));
    assert!(!repairs(&beside(Integrity::default())));
    assert!(!repairs(&beside(corrupt())));
    let obstacles: [fn(&mut Scene); 4] = [
        |scene| scene.state.paused = true,
        |scene| scene.state.settings.sync_mode = SyncMode::Strict,
        |scene| scene.local.host.integrity.lacks_space_for_clone = true,
        |scene| scene.local.faults.repaired = Some(CORRUPTION),
    ];
    for obstacle in obstacles {
        let mut scene = beside(clean_after(CORRUPTION));
        assert!(repairs(&scene));
        obstacle(&mut scene);
        assert!(!repairs(&scene));
    }
    let mut scene = beside(clean_after(CORRUPTION));
    scene.receive(member(3, Integrity::default()));
    scene.local.request_repair(CORRUPTION);
    scene.local.tree = Tree::Empty;
    let clone = Action::Begin(JobKind::Clone {
        from: name(2),
        epoch: Epoch(1),
    });
    assert!(
        scene.decide().actions.contains(&clone),
        "n3 has proved nothing"
    );
}
