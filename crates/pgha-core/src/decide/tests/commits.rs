//! A primary whose commits do not complete (P22).

use std::time::Duration;

use super::fixtures::{name, report_of};
use super::primary::serving_with;
use super::scene::{NOW, Scene};
use super::synchronous::{apply_step, sender, set};
use crate::command::SyncStep;
use crate::decide::*;
use crate::journal::{Cause, ReleaseCause};
use crate::report::{Links, MemberReport, Offer, OfferKind};
use crate::settings::SyncMode;
use crate::{Epoch, Lsn, TimelineId};

const END: u64 = 0x2000;

/// The primary n2, whose commits wait for n1 or n3, after `ms` in which each probe has shown this.
fn probed(ms: u64, probe: impl Fn(u64) -> Probe) -> Scene {
    let mut scene = serving_with(Vec::new());
    scene.state.settings.sync_mode = SyncMode::Sync;
    apply_step(&mut scene, SyncStep::To(set(&[1, 3], 1)));
    apply_step(&mut scene, SyncStep::Done);
    scene.local.synchronous.record_start(set(&[1, 3], 1), true);
    for elapsed in (0..=ms).step_by(250) {
        scene.local.record_probe(Probe {
            at: NOW - Duration::from_millis(ms - elapsed),
            timeline: TimelineId(1),
            checkpointed: Some(TimelineId(1)),
            received: Lsn(END),
            ..probe(elapsed)
        });
    }
    receive_offer(&mut scene, None);
    scene
}

fn flushed(lsn: u64) -> Probe {
    Probe {
        senders: vec![sender(1, lsn), sender(3, lsn)],
        ..Probe::default()
    }
}

fn stalled(ms: u64) -> Scene {
    probed(ms, |_| flushed(0x1000))
}

fn disconnected(ms: u64) -> Scene {
    probed(ms, |_| Probe::default())
}

fn receive_offer(scene: &mut Scene, kind: Option<OfferKind>) {
    let offer = kind.map(|kind| Offer {
        epoch: Epoch(1),
        kind,
        member: name(1),
    });
    for (id, offer) in [(1, offer), (3, None)] {
        scene.receive(MemberReport {
            links: Links {
                offer,
                ..Links::default()
            },
            ..report_of(id)
        });
    }
}

fn steps_down(scene: &Scene) -> bool {
    let action = Action::StepDown(StepDown {
        epoch: Epoch(1),
        impairment: crate::impairment::Impairment::BlockedCommits,
        mode: StopMode::Immediate,
    });
    scene.decide().actions.contains(&action)
}

fn keeps_standbys(scene: &Scene) -> bool {
    let standbys = scene.own_report().standbys.expect("it is the primary");
    !standbys.caught_up.is_empty()
}

#[test]
fn neither_an_idle_nor_a_slow_primary_counts_as_blocked() {
    let idle = probed(20_000, |_| flushed(END));
    let slow = probed(20_000, |elapsed| flushed(1 + elapsed / 500));
    for mut scene in [idle, slow] {
        receive_offer(&mut scene, Some(OfferKind::Urgent));
        assert_eq!(scene.commits_finding(), None);
        assert!(!steps_down(&scene));
    }
}

#[test]
fn a_blocked_primary_steps_down_only_if_another_member_could_commit() {
    for (ms, offer, expected) in [
        (1_750, Some(OfferKind::Urgent), false),
        (2_000, Some(OfferKind::Urgent), true),
        // Nothing shows that the primary is at fault, so the stall counts as a hang.
        (11_750, Some(OfferKind::Ready), false),
        (12_000, Some(OfferKind::Ready), true),
        (60_000, None, false),
    ] {
        let mut scene = stalled(ms);
        receive_offer(&mut scene, offer);
        assert_eq!(steps_down(&scene), expected, "{offer:?} after {ms} ms");
    }
}

#[test]
fn a_pause_a_delay_and_an_earlier_step_down_keep_the_primary() {
    let changes: [fn(&mut Scene); 3] = [
        |scene| scene.state.paused = true,
        |scene| (scene.state.settings.set("failover_delay_ms", "9000")).expect("valid"),
        |scene| {
            let entry = scene.state.journal.last_mut().expect("an entry");
            let why = ReleaseCause::BlockedCommits;
            (entry.cause, entry.previous_primary) = (Cause::Released { why }, Some(name(2)));
            scene.since.phase = NOW - Duration::from_secs(29);
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut scene = stalled(5_000);
        receive_offer(&mut scene, Some(OfferKind::Urgent));
        change(&mut scene);
        assert!(!steps_down(&scene), "change {number}");
        assert!(scene.commits_finding().is_some());
    }
}

#[test]
fn the_last_standbys_stay_while_the_primary_may_be_the_bad_end() {
    for (ms, offer, expected) in [
        (250, None, false),
        (250, Some(OfferKind::Ready), true),
        (3_000, Some(OfferKind::Ready), false),
        (3_000, Some(OfferKind::Urgent), true),
    ] {
        let mut scene = disconnected(ms);
        receive_offer(&mut scene, offer);
        assert_eq!(keeps_standbys(&scene), expected, "{offer:?} after {ms} ms");
    }
}

#[test]
fn a_new_primary_keeps_a_standby_that_is_catching_up() {
    let advances: fn(u64) -> Option<Lsn> = |ms| Some(Lsn(ms));
    let cases = [
        (advances, false, true),
        (advances, true, false),
        (|_| Some(Lsn(1)), false, false),
        // Each receiver is rejected, and the next one connects.
        (|ms| (ms % 500 == 0).then_some(Lsn(1)), false, false),
    ];
    for (number, (flushed, is_open, expected)) in cases.into_iter().enumerate() {
        let mut scene = probed(8_000, |ms| Probe {
            attaching: vec![(name(3), flushed(ms))],
            ..Probe::default()
        });
        scene.since.opened = NOW - Duration::from_secs(8);
        scene.local.epochs.gate_open = is_open.then_some(Epoch(1));
        assert_eq!(keeps_standbys(&scene), expected, "case {number}");
    }
}

#[test]
fn a_failed_primary_is_not_awaited_without_evidence_against_its_successor() {
    for (offer, expected) in [(OfferKind::Ready, false), (OfferKind::Urgent, true)] {
        let mut scene = disconnected(250);
        let entry = scene.state.journal.last_mut().expect("an entry");
        (entry.cause, entry.previous_primary) = (Cause::HolderRestarted, Some(name(1)));
        entry.awaits_writes = true;
        receive_offer(&mut scene, Some(offer));
        assert_eq!(keeps_standbys(&scene), expected, "{offer:?}");
    }
}

#[test]
fn the_last_standbys_stay_after_an_outage_of_the_primary() {
    for (ago_ms, expected) in [(3_999, true), (4_000, false)] {
        let mut scene = disconnected(250);
        scene.local.lease.last_gap = Some(crate::lease::Gap {
            ended: NOW - Duration::from_millis(ago_ms),
            length: Duration::from_secs(20),
        });
        assert_eq!(keeps_standbys(&scene), expected);
    }
}

#[test]
fn the_last_standbys_stay_while_the_quorum_shuts_down() {
    let mut scene = disconnected(5_000);
    for (id, expected) in [(1, false), (3, true)] {
        let peer = scene.peers.get_mut(&name(id)).expect("heard");
        peer.report.shutting_down = true;
        assert_eq!(keeps_standbys(&scene), expected);
    }
}

#[test]
fn a_standby_counts_by_its_replay_once_a_commit_waits_for_that() {
    for (waiting_commit, expected) in [(None, true), (Some(7), false)] {
        let scene = probed(5_000, |_| Probe {
            waiting_commit: waiting_commit.map(crate::Mono::from_millis),
            ..flushed(END)
        });
        assert_eq!(keeps_standbys(&scene), expected);
        assert_eq!(scene.commits_finding().is_none(), expected);
    }
}

#[test]
fn a_commit_that_waits_behind_a_backlog_is_reported_and_changes_nothing() {
    let scene = probed(5_000, |step| Probe {
        waiting_commit: Some(crate::Mono::ZERO),
        ..flushed(step)
    });
    let found = scene.commits_finding().expect("commits are blocked");
    assert!(found.text.contains("backlog of WAL"), "{found:?}");
    assert_eq!(scene.own_report().commit_stall(), None);
}

#[test]
fn the_finding_names_the_cause_and_a_hint_for_it() {
    let mut scene = stalled(5_000);
    let assert_names = |scene: &Scene, cause: &str, hint: &str| {
        let found = scene.commits_finding().expect("commits are blocked");
        assert!(
            found.text.contains(cause) && found.hint.contains(hint),
            "{found:?}"
        );
    };
    assert_names(&scene, "no WAL is confirmed by n1, n3", "check the network");
    scene.state.settings.sync_mode = SyncMode::Strict;
    assert_names(&scene, "strict", "sync.mode=sync");
    scene.peers.clear();
    assert_names(&scene, "no voter reaches n2", "failover --to");
    scene.local.host.store_fsync = Duration::from_secs(5);
    assert_names(&scene, "Raft store hangs", "the disk");
}
