//! When a primary last acknowledged commits, by its own account and by that of the others.

use std::time::Duration;

use super::fixtures::{name, report_of};
use super::scene::{NOW, Scene};
use crate::command::Command;
use crate::decide::*;
use crate::downtime::{Basis, LastWritable, SendTime};
use crate::{Epoch, Mono};

#[test]
fn the_downtime_begins_with_the_last_commit_of_a_drain() {
    let ago = |seconds| NOW - Duration::from_secs(seconds);
    let mut scene = Scene::new();
    scene.local.epochs.last_writable = Some(LastWritable {
        epoch: Epoch(1),
        at: NOW,
        basis: Basis::Serving,
        downtime_ms: None,
    });
    for (drain, commit, expected) in [(None, 3, 0), (Some(5), 3, 3), (Some(5), 60, 5)] {
        scene.local.planned.draining_since = drain.map(ago);
        scene.local.wal.advanced_at = ago(commit);
        assert_eq!(
            scene.own_report().last_writable.map(|it| it.at),
            Some(ago(expected))
        );
    }
}

#[test]
fn the_downtime_of_a_crash_begins_with_its_first_sign() {
    let ago = |ms| NOW - Duration::from_millis(ms);
    for (has_answered_since, expected) in [(false, 1_900), (true, 400)] {
        let mut scene = super::primary::serving_with(Vec::new());
        scene.local.epochs.last_writable = Some(LastWritable {
            epoch: Epoch(1),
            at: NOW,
            basis: Basis::Serving,
            downtime_ms: None,
        });
        scene.local.record_failure(ago(1_900));
        if has_answered_since {
            let probe = scene.local.run.probe.clone().expect("it serves");
            scene.local.record_probe(probe);
        }
        scene.local.record_failure(ago(400));
        scene.local.record_exit();
        let last = scene.own_report().last_writable;
        assert_eq!(last.map(|it| it.at), Some(ago(expected)));
    }
}

/// A primary whose stop, requested at the returned time, still waits for logins.
fn awaiting_logins() -> (Scene, Mono) {
    let mut scene = super::primary::serving_with(Vec::new());
    let requested = NOW - Duration::from_secs(4);
    scene.local.run.probe.as_mut().expect("serves").at = NOW;
    scene.local.request_stop(StopMode::Fast, requested);
    scene.local.run.is_stop_delayed = true;
    (scene, requested)
}

/// When the downtime begins if PostgreSQL gets the signal now.
fn send_stop(scene: &mut Scene) -> Option<Mono> {
    scene.local.epochs.last_writable = scene.last_writable();
    scene.local.run.is_stop_delayed = false;
    scene.local.epochs.last_writable = scene.last_writable();
    scene.local.epochs.last_writable.map(|it| it.at)
}

#[test]
fn commits_while_a_stop_waits_for_logins_are_no_downtime() {
    for (committed_s, expected_s) in [(1, 1), (60, 4)] {
        let ((mut scene, _), ago) = (awaiting_logins(), |it| NOW - Duration::from_secs(it));
        scene.local.wal.advanced_at = ago(committed_s);
        assert_eq!(send_stop(&mut scene), Some(ago(expected_s)));
        // Later WAL is PostgreSQL's own.
        scene.local.wal.advanced_at = NOW;
        assert_eq!(scene.last_writable().map(|it| it.at), Some(ago(expected_s)));
    }
}

#[test]
fn only_an_earlier_outage_lasts_through_a_delayed_stop() {
    // The decision to stop counts as a stop, until it turns out that it waits for logins.
    for (stopped_before_ms, lasts) in [(30_000, true), (1, false)] {
        let (mut scene, requested) = awaiting_logins();
        let stopped_at = requested - Duration::from_millis(stopped_before_ms);
        scene.local.epochs.last_writable = Some(LastWritable {
            epoch: Epoch(1),
            at: stopped_at,
            basis: Basis::Stopped,
            downtime_ms: None,
        });
        scene.local.wal.advanced_at = NOW;
        scene.local.epochs.last_writable = scene.last_writable();
        let expected = if lasts { stopped_at } else { NOW };
        assert_eq!(send_stop(&mut scene), Some(expected));
    }
}

#[test]
fn wal_that_a_frozen_sidecar_notices_late_does_not_shorten_the_downtime() {
    let (mut scene, requested) = awaiting_logins();
    scene.local.run.probe.as_mut().expect("serves").at = requested;
    scene.local.record_probe(Probe {
        at: NOW,
        received: crate::Lsn(1),
        ..Probe::default()
    });
    let began = send_stop(&mut scene).expect("has served");
    assert!((requested..requested + Duration::from_secs(1)).contains(&began));
}

#[test]
fn commits_that_a_standby_releases_during_a_shutdown_end_the_downtime() {
    for (is_confirmed, is_stop_delayed, known) in [
        (true, true, None),
        (false, true, None),
        // No decision falls between the commit and the stop.
        (true, false, Some(Epoch(1))),
        (true, false, None),
    ] {
        let (mut scene, requested) = awaiting_logins();
        scene.local.run.is_stop_delayed = is_stop_delayed;
        scene.local.epochs.gate_opened_at = Some(requested);
        scene.local.epochs.last_writable = known.map(|epoch| LastWritable {
            epoch,
            at: requested,
            basis: Basis::Stopped,
            downtime_ms: None,
        });
        scene.local.wal.advanced_at = requested;
        if is_confirmed {
            scene.local.synchronous.confirmed_at = NOW;
        }
        let expected = if is_confirmed { NOW } else { requested };
        assert_eq!(send_stop(&mut scene), Some(expected));
    }
}

#[test]
fn a_commit_that_the_gate_holds_ends_no_outage() {
    let mut scene = super::primary::serving_with(Vec::new());
    scene.local.epochs.gate_opened_at = Some(NOW - Duration::from_secs(20));
    scene.local.synchronous.confirmed_at = NOW;
    let millisecond = Duration::from_millis(1);
    for (hold, expected) in [(NOW + millisecond, Some(NOW)), (NOW - millisecond, None)] {
        let crate::lease::Hold::Held(deadlines) = &mut scene.local.lease.hold else {
            panic!("not held")
        };
        deadlines.hold = hold;
        scene.local.lease.deadlines = Some(*deadlines);
        assert_eq!(scene.last_writable().map(|it| it.at), expected);
    }
}

#[test]
fn a_primary_counts_as_writable_once_it_has_answered_behind_its_open_gate() {
    let mut scene = super::primary::serving_with(Vec::new());
    let gap = crate::lease::Gap {
        ended: NOW,
        length: Duration::from_secs(4),
    };
    for opening in [(Some(NOW), None), (None, Some(gap))] {
        (
            scene.local.epochs.gate_opened_at,
            scene.local.lease.last_gap,
        ) = opening;
        for (age_ms, basis) in [(10, None), (0, Some(Basis::Serving))] {
            scene.local.run.probe.as_mut().expect("it answers").at =
                NOW - Duration::from_millis(age_ms);
            assert_eq!(scene.own_report().last_writable.map(|it| it.basis), basis);
        }
    }
}

#[test]
fn the_downtime_of_a_primary_that_failed_at_once_is_journaled() {
    let (epoch, downtime_ms) = (Epoch(1), Some(2000));
    let mut scene = Scene::new();
    scene.state.journal[0].awaits_writes = true;
    scene.promote_n3(false);
    scene.since.phase = NOW;
    let expected = Action::Propose(Box::new(Command::Writable {
        epoch,
        downtime_ms,
        routed_ms: None,
    }));
    for (basis, is_journaled) in [(Basis::LastContact, false), (Basis::Stopped, true)] {
        let mut former = report_of(2);
        former.last_writable = Some(LastWritable {
            epoch,
            at: NOW,
            basis,
            downtime_ms,
        });
        scene.receive(former);
        assert_eq!(scene.decide().actions.contains(&expected), is_journaled);
    }
}

#[test]
fn a_primary_decides_again_when_its_last_probe_expires() {
    let mut scene = super::primary::serving_with(Vec::new());
    scene.local.run.probe.as_mut().expect("it answers").at = NOW - Duration::from_millis(1999);
    assert_eq!(scene.decide().wake_at, NOW + Duration::from_millis(1));
}

#[test]
fn a_reported_stop_is_certain_only_if_the_primary_cannot_have_resumed() {
    let ago = |ms| NOW - Duration::from_millis(ms);
    for (gate_open, heard_ms, expected) in [
        (None, 0, Basis::SeenStopping),
        (Some(Epoch(1)), 0, Basis::LastContact),
        (Some(Epoch(1)), 1500, Basis::Unobserved),
    ] {
        let (mut scene, mut primary) = (Scene::new(), report_of(2));
        primary.gate_open = gate_open;
        primary.last_writable = Some(LastWritable {
            epoch: Epoch(1),
            at: ago(3000),
            basis: Basis::Stopped,
            downtime_ms: None,
        });
        scene.receive(primary);
        let peer = scene.peers.get_mut(&name(2)).expect("heard");
        peer.sent = SendTime::new(None, ago(heard_ms), ago(heard_ms));
        renew(&mut scene);
        let seen = scene.last_writable().map(|it| (it.at, it.basis));
        assert_eq!(seen, Some((ago(3000), expected)));
    }
}

#[test]
fn a_primary_that_renews_but_never_reports_may_have_served() {
    for (named_ms, expected) in [(2000, None), (2001, Some(Basis::Unobserved))] {
        let mut scene = Scene::new();
        scene.since.phase = NOW - Duration::from_millis(named_ms);
        renew(&mut scene);
        assert_eq!(scene.last_writable().map(|it| it.basis), expected);
    }
}

#[test]
fn the_downtime_is_unknown_after_a_lost_primary_that_no_member_remembers() {
    for (has_opened, expected) in [(false, Some(5000)), (true, None)] {
        let mut scene = super::primary::serving_with(Vec::new());
        scene.promote_n3(has_opened);
        let entry = scene.state.journal.last_mut().expect("journaled");
        (entry.is_synchronous, entry.awaits_writes) = (true, true);
        scene.revoke(super::fixtures::expired());
        let kind = crate::StartKind::Promotion;
        let parent = 1 + u32::from(has_opened);
        scene.apply(super::fixtures::primary(3, 2, kind, 3, parent, 0x2000));
        scene.local.lease = super::fixtures::held(3);
        scene.local.epochs.gate_open = Some(Epoch(3));
        scene.local.epochs.gate_opened_at = Some(NOW - Duration::from_millis(1));
        scene.local.synchronous.confirmed_at = NOW;
        scene.local.epochs.last_writable = Some(LastWritable {
            epoch: Epoch(1),
            at: NOW - Duration::from_secs(5),
            basis: Basis::Stopped,
            downtime_ms: None,
        });
        let measured = scene.last_writable().expect("it serves");
        assert_eq!((measured.epoch, measured.downtime_ms), (Epoch(3), expected));
    }
}

/// The primary of epoch 1 has just renewed its lease here.
fn renew(scene: &mut Scene) {
    scene.local.grant = LocalGrant {
        epoch: Epoch(1),
        silent_at: Some(NOW + scene.state.settings.lease().silent_after()),
        promised: true,
        ..LocalGrant::default()
    };
}
