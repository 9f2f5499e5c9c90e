//! Commits wait for standbys: which ones, and when a primary opens (P2).

use super::fixtures::{held, name, report_of, serving_primary};
use super::scene::{NOW, Scene};
use crate::command::{Command, SyncStep, Synchronize};
use crate::decide::*;
use crate::journal::{Cause, ReleaseCause};
use crate::report::{MemberReport, MemberState, Standbys};
use crate::settings::{DeclaredSlot, SyncMode, SyncSite};
use crate::sync::{Method, SyncSet};
use crate::{Epoch, Level, Lsn, MemberName, StartKind, TimelineId};
use std::time::Duration;

pub(super) fn set(names: &[u64], count: usize) -> SyncSet<MemberName> {
    let names = names.iter().map(|number| name(*number)).collect();
    SyncSet::new(names, count, Method::Quorum).expect("valid")
}

pub(super) fn apply_step(scene: &mut Scene, step: SyncStep) {
    let from = scene.state.synchronous.as_ref().map(|s| s.index);
    scene.apply(Command::Synchronize(Synchronize {
        epoch: scene.state.epoch,
        from,
        step,
        at: "now".to_owned(),
    }));
}

/// n2 is the primary, and its commits wait for one of n1 and n3.
pub(super) fn synchronous(mode: SyncMode) -> Scene {
    let mut scene = Scene::new();
    scene.state.settings.sync_mode = mode;
    apply_step(&mut scene, SyncStep::To(set(&[1, 3], 1)));
    apply_step(&mut scene, SyncStep::Done);
    scene
}

fn proposed(scene: &Scene) -> Option<SyncStep> {
    let step = |action: Action| match action {
        Action::Propose(command) => match *command {
            Command::Synchronize(change) => Some(change.step),
            _ => None,
        },
        _ => None,
    };
    scene.decide().actions.into_iter().find_map(step)
}

/// n2 reports that these standbys keep up.
fn report_caught_up(scene: &mut Scene, standbys: &[u64], done: Option<u64>) {
    scene.receive(MemberReport {
        standbys: Some(Standbys {
            done,
            caught_up: standbys.iter().map(|number| name(*number)).collect(),
            ..Standbys::default()
        }),
        ..serving_primary()
    });
}

#[test]
fn the_set_follows_the_standbys_that_keep_up() {
    for (mode, alone) in [
        (SyncMode::Sync, Some(SyncStep::To(set(&[1, 3], 0)))),
        // Commits wait until one of them is back.
        (SyncMode::Strict, None),
    ] {
        let mut scene = synchronous(mode);
        report_caught_up(&mut scene, &[1, 3], None);
        assert_eq!(proposed(&scene), None);
        report_caught_up(&mut scene, &[], None);
        assert_eq!(proposed(&scene), alone);
        report_caught_up(&mut scene, &[3], None);
        let fewer = SyncStep::To(set(&[3], 1));
        assert_eq!(proposed(&scene), Some(fewer.clone()));
        let before = scene.index;
        apply_step(&mut scene, fewer);
        report_caught_up(&mut scene, &[3], Some(before));
        assert_eq!(proposed(&scene), None, "an earlier step was done");
        let now = scene.index;
        report_caught_up(&mut scene, &[3], Some(now));
        assert_eq!(proposed(&scene), Some(SyncStep::Done));
    }
}

#[test]
fn a_report_from_before_the_last_step_drops_no_standby() {
    let mut scene = synchronous(SyncMode::Sync);
    report_caught_up(&mut scene, &[], None);
    for (as_of, drops) in [(scene.index - 1, false), (scene.index, true)] {
        let report = &mut scene.peers.get_mut(&name(2)).expect("heard").report;
        report.standbys.as_mut().expect("set").as_of = Some(as_of);
        assert_eq!(proposed(&scene).is_some(), drops);
    }
}

#[test]
fn a_step_whose_standby_left_is_replaced() {
    let mut scene = synchronous(SyncMode::Sync);
    apply_step(&mut scene, SyncStep::To(set(&[3], 1)));
    report_caught_up(&mut scene, &[], None);
    scene.since.opened = NOW;
    assert_eq!(
        proposed(&scene),
        None,
        "it may be on its way to a new primary"
    );
    scene.since.opened = NOW - Duration::from_secs(2);
    assert_eq!(proposed(&scene), Some(SyncStep::To(set(&[3], 0))));
}

#[test]
fn a_receiver_outside_is_waited_for_while_it_keeps_up() {
    let mut scene = synchronous(SyncMode::Sync);
    let slots = &mut scene.state.settings.slots;
    slots.insert("wal".to_owned(), Some(DeclaredSlot::Synchronous));
    let reports = |scene: &mut Scene, receives: bool| {
        report_caught_up(scene, &[1, 3], None);
        if receives {
            let mut report = scene.peers[&name(2)].report.clone();
            let standbys = report.standbys.as_mut().expect("it is the primary");
            standbys.caught_up.insert("wal".into());
            scene.receive(report);
        }
    };
    let standbys = |count| {
        let names = vec![name(1), name(3)];
        SyncSet::new(names, count, Method::Priority).expect("valid")
    };
    let with = |count| standbys(count).with_receiver("wal".into()).expect("valid");
    reports(&mut scene, true);
    for step in [standbys(1), with(1)] {
        let step = SyncStep::To(step);
        assert_eq!(proposed(&scene), Some(step.clone()));
        apply_step(&mut scene, step);
        apply_step(&mut scene, SyncStep::Done);
    }
    assert_eq!(proposed(&scene), None);
    reports(&mut scene, false);
    assert_eq!(proposed(&scene), Some(SyncStep::To(standbys(1))));
    // A member of that name would confirm in its place.
    let members = &mut scene.state.members;
    let member = members[&name(1)].clone();
    members.insert("wal".into(), member);
    assert_eq!(scene.state.receiver(), None);
}

/// The standbys' walsenders were restarted to prove which set they use.
#[test]
fn standbys_that_had_to_connect_again_are_not_lost() {
    let mut scene = restarted();
    let timing = scene.state.settings.lease();
    scene.local.lease.hold =
        crate::lease::Hold::Held(timing.deadlines(NOW + Duration::from_secs(1)));
    let probe = |after: u64, senders: Vec<Sender>| Probe {
        at: NOW + Duration::from_millis(after),
        timeline: TimelineId(2),
        received: Lsn(0x1000),
        senders,
        ..Probe::default()
    };
    let both = || vec![sender(2, 0x1000), sender(3, 0x1000)];
    let local = &mut scene.local;
    let mut caught_up = |after, senders| {
        local.record_probe(probe(after, senders));
        let standbys = local.synchronous.caught_up.iter();
        standbys.map(|name| name.0.clone()).collect::<Vec<_>>()
    };
    assert_eq!(caught_up(0, both()), ["n2", "n3"]);
    assert_eq!(
        caught_up(10, vec![]),
        [""; 0],
        "they are gone by themselves"
    );
    assert_eq!(caught_up(20, both()), ["n2", "n3"]);
    scene
        .local
        .synchronous
        .record_reconnect(&[name(2), name(3)], NOW);
    let local = &mut scene.local;
    let mut caught_up = |after, senders| {
        local.record_probe(probe(after, senders));
        local.synchronous.caught_up.len()
    };
    assert_eq!(caught_up(30, vec![]), 2);
    assert_eq!(caught_up(40, vec![sender(3, 0x1000)]), 2);
    assert_eq!(caught_up(999, vec![]), 2);
    assert_eq!(caught_up(1000, vec![]), 0);
}

/// n2 is the primary. A standby in its site is better than none, unless a commit must never be in
/// one site alone.
#[test]
fn commits_wait_for_another_site() {
    for (mode, near) in [
        (SyncMode::Sync, Some(SyncStep::To(set(&[1], 1)))),
        (SyncMode::Strict, None),
    ] {
        let mut scene = synchronous(mode);
        scene.state.settings.sync_site = SyncSite::Other;
        let members = &mut scene.state.members;
        members.get_mut(&name(3)).expect("known").tags.site = "there".to_owned();
        report_caught_up(&mut scene, &[1, 3], None);
        assert_eq!(proposed(&scene), Some(SyncStep::To(set(&[3], 1))));
        apply_step(&mut scene, SyncStep::To(set(&[3], 1)));
        apply_step(&mut scene, SyncStep::Done);
        assert_eq!(proposed(&scene), None);
        report_caught_up(&mut scene, &[1], None);
        let next = proposed(&scene);
        // The names change first, and 3 stays for one step more.
        assert_eq!(next.is_some(), near.is_some(), "{next:?}");
    }
    let mut scene = synchronous(SyncMode::Sync);
    scene.state.settings.sync_site = SyncSite::Other;
    let text = scene.state.standby_shortage().expect("all are in one site");
    assert!(
        text.contains("the 0 that would be available in another site"),
        "{text}"
    );
}

#[test]
fn asynchronous_again_by_one_entry() {
    let mut scene = synchronous(SyncMode::Async);
    report_caught_up(&mut scene, &[1, 3], None);
    assert_eq!(proposed(&scene), Some(SyncStep::Off));
    apply_step(&mut scene, SyncStep::Off);
    assert_eq!(proposed(&scene), None);
}

pub(super) fn sender(standby: u64, flushed: u64) -> Sender {
    Sender {
        standby: name(standby),
        flushed: Lsn(flushed),
        priority: Some(1),
        ..Sender::default()
    }
}

/// n1 was started as the primary of epoch 2, and its WAL ends at 0x1000.
fn restarted() -> Scene {
    let mut scene = synchronous(SyncMode::Strict);
    scene.revoke(Cause::Switchover);
    scene.apply(super::fixtures::primary(
        2,
        1,
        StartKind::Promotion,
        2,
        1,
        0x1000,
    ));
    let epoch = Epoch(2);
    scene.local.lease = held(2);
    scene.local.tree = Tree::Primary { epoch, since: NOW };
    let opened = crate::command::Opened {
        epoch,
        timeline: TimelineId(2),
        fork_lsn: Some(Lsn(0x1000)),
        fork_row_lsn: None,
        history: None,
        history_prefix: 0,
        steps: Vec::new(),
    };
    scene.local.run.promoted = Some((opened, NOW));
    scene.local.synchronous.record_start(SyncSet::empty(), true);
    scene
}

#[test]
fn a_primary_opens_once_a_standby_has_its_existing_wal() {
    let mut scene = restarted();
    let answers = |scene: &mut Scene, senders: Vec<Sender>| {
        scene.local.record_probe(Probe {
            at: NOW,
            timeline: TimelineId(2),
            received: Lsn(0x1000),
            senders,
            ..Probe::default()
        });
    };
    let opens = |scene: &Scene| {
        let actions = scene.decide().actions;
        actions.contains(&Action::OpenGate(Epoch(2)))
    };
    answers(&mut scene, Vec::new());
    let configures = |action: &Action| matches!(action, Action::Synchronize { barrier: false, .. });
    assert!(scene.decide().actions.iter().any(configures));
    scene
        .local
        .synchronous
        .record_reload(set(&[2, 3], 1), 5, false, NOW);
    assert!(!opens(&scene));
    // The others follow it once they know where its timeline begins.
    assert!(scene.own_report().opened.is_some());
    answers(&mut scene, vec![sender(3, 0xfff)]);
    assert!(!opens(&scene));
    answers(&mut scene, vec![sender(3, 0x1000)]);
    assert!(opens(&scene));
    let mut alone = restarted();
    alone.state.synchronous = None;
    answers(&mut alone, Vec::new());
    assert!(
        !opens(&alone),
        "its commits would wait for nobody, for ever"
    );
    assert!(alone.decide().actions.iter().any(configures));
    let mut unwaited = restarted();
    unwaited
        .local
        .synchronous
        .record_start(SyncSet::empty(), false);
    answers(&mut unwaited, vec![sender(3, 0x1000)]);
    let barrier = |action: &Action| matches!(action, Action::Synchronize { barrier: true, .. });
    assert!(!opens(&unwaited) && unwaited.decide().actions.iter().any(barrier));
}

#[test]
fn replication_is_settled_once_the_replica_is_connected_and_in_the_set() {
    let mut scene = Scene::new();
    let is_settled = |scene: &Scene, connected: &[u64]| {
        let (mut primary, mut replica) = (serving_primary(), report_of(3));
        replica.state = MemberState::Streaming;
        primary.standbys = Some(Standbys {
            caught_up: [name(1)].into(),
            connected: connected.iter().copied().map(name).collect(),
            ..Standbys::default()
        });
        unsettled_replication(&scene.state, &primary, &replica).is_none()
    };
    assert!(is_settled(&scene, &[1, 3]) && !is_settled(&scene, &[1]));
    scene.state.settings.sync_mode = SyncMode::Sync;
    let to = |names| SyncStep::To(set(names, 1));
    for step in [to(&[1]), SyncStep::Done, to(&[1, 3]), SyncStep::Done] {
        assert!(!is_settled(&scene, &[1, 3]), "before {step:?}");
        scene.apply(Command::Synchronize(Synchronize {
            epoch: Epoch(1),
            from: scene.state.synchronous.as_ref().map(|it| it.index),
            step,
            at: String::new(),
        }));
    }
    assert!(is_settled(&scene, &[1, 3]));
}

#[test]
fn a_reconnected_standby_counts_once_its_own_probe_has_shown_that() {
    let mut local = Synchronized::default();
    local.caught_up.insert(name(1));
    local.record_reconnect(&[name(1)], NOW);
    let sender = |number| Sender {
        standby: name(number),
        ..Sender::default()
    };
    let connected = |ms| {
        let probe = Probe {
            at: NOW + Duration::from_millis(ms),
            senders: vec![sender(1), sender(3)],
            ..Probe::default()
        };
        Vec::from_iter(local.connected(&probe))
    };
    assert_eq!(connected(1_900), [name(3)]);
    assert_eq!(connected(2_000), [name(1), name(3)]);
}

#[test]
fn a_new_primary_does_not_wait_for_a_standby_that_is_down() {
    let mut scene = synchronous(SyncMode::Sync);
    scene
        .state
        .members
        .get_mut(&name(1))
        .expect("known")
        .tags
        .no_sync = true;
    apply_step(&mut scene, SyncStep::To(set(&[3], 1)));
    report_caught_up(&mut scene, &[], None);
    scene.since.opened = NOW;
    assert_eq!(proposed(&scene), Some(SyncStep::To(set(&[3], 0))));
    scene.receive(report_of(3));
    assert_eq!(proposed(&scene), None);
}

/// It has WAL that no standby confirmed, so it needs a rewind first.
#[test]
fn a_new_primary_does_not_wait_for_the_one_that_stepped_down() {
    for (why, waits) in [
        ("ordered", true),
        (ReleaseCause::BlockedCommits.as_str(), false),
    ] {
        let mut scene = synchronous(SyncMode::Sync);
        let own = scene.state.members.get_mut(&name(1)).expect("a member");
        own.tags.no_sync = true;
        let why = why.to_owned();
        scene.revoke(Cause::Released { why: why.into() });
        let promotion = super::fixtures::primary(2, 3, StartKind::Promotion, 2, 1, 0x1000);
        scene.apply(promotion);
        scene.apply(super::fixtures::opened(2, 2, Some(0x1000)));
        apply_step(&mut scene, SyncStep::To(set(&[2], 1)));
        let mut primary = report_of(3);
        primary.nonce = scene.state.primary().expect("elected").nonce;
        primary.standbys = Some(Standbys::default());
        scene.receive(primary);
        scene.receive(report_of(2));
        scene.since.opened = NOW;
        assert_eq!(proposed(&scene).is_none(), waits);
    }
}

#[test]
fn the_last_standbys_stay_while_they_advance() {
    let mut scene = restarted();
    let timing = scene.state.settings.lease();
    scene.local.lease.hold =
        crate::lease::Hold::Held(timing.deadlines(NOW + Duration::from_secs(60)));
    scene.receive(report_of(2));
    scene.receive(report_of(3));
    let awaited = |scene: &mut Scene, second: u64, flushed: [u64; 2]| {
        scene.local.record_probe(Probe {
            at: NOW + Duration::from_secs(second),
            timeline: TimelineId(2),
            received: Lsn(100 * (second + 1)),
            senders: vec![sender(2, flushed[0]), sender(3, flushed[1])],
            ..Probe::default()
        });
        Vec::from_iter(scene.own_report().standbys.expect("a primary").caught_up)
    };
    assert_eq!(awaited(&mut scene, 0, [100, 1]), [name(2)]);
    assert_eq!(awaited(&mut scene, 1, [100, 2]), [name(2)]);
    assert_eq!(awaited(&mut scene, 2, [100, 3]), [name(2), name(3)]);
    assert_eq!(awaited(&mut scene, 9, [100, 4]), [name(3)]);
    scene.peers.remove(&name(3));
    assert_eq!(awaited(&mut scene, 10, [100, 4]), [], "its host is lost");
}

#[test]
fn new_values_of_sync_site_wait_for_the_rollout() {
    for (value, level) in [
        ("other", Level::V0_2),
        ("same", Level::V0_5),
        ("auto", Level::V0_5),
    ] {
        let mut settings = crate::Settings::default();
        settings.set("sync.site", value).expect("valid");
        assert_eq!(settings.highest_level_key().map(|it| it.0), Some(level));
    }
}
