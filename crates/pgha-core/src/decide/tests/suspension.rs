//! A primary that loses contact: when it stays suspended, when it is replaced, and how long it is
//! waited for.

use std::time::Duration;

use super::fixtures::{at, expired, held, name, primary, report_of};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::journal::Cause;
use crate::lease::{Gap, Hold, LeaseTiming};
use crate::report::MemberReport;
use crate::sync::SyncSet;
use crate::{Command, Epoch, Lsn, Mono, Nonce, Reason, StartKind, TimelineId};

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// The view of n2, the primary, whose last renewal was granted five seconds ago.
fn lapsed() -> Scene {
    let mut scene = Scene::new();
    (scene.me.name, scene.me.nonce) = (name(2), Nonce(2));
    scene.raft.leads = false;
    scene.local.assume_primary(Epoch(1), Mono::ZERO);
    scene.local.epochs.gate_open = Some(Epoch(1));
    let timing = LeaseTiming::from_millis(1500).expect("valid");
    scene.local.lease = LeaseView {
        hold: Hold::Lapsed,
        deadlines: Some(timing.deadlines(NOW - ms(5000))),
        ..held(1)
    };
    scene
}

fn is_killed(scene: &Scene) -> bool {
    let actions = scene.decide().actions;
    actions.contains(&Action::CloseGate) && actions.contains(&Action::Stop(StopMode::Kill))
}

#[test]
fn a_lapsed_primary_keeps_its_sessions_and_releases_nothing() {
    let scene = lapsed();
    let decision = scene.decide();
    assert_eq!(decision.actions, []);
    assert_eq!(decision.why.reason, Some(Reason::Suspended));
    assert_eq!(scene.own_report().gate_open, None);
}

#[test]
fn a_suspended_primary_is_killed_once_it_cannot_resume() {
    let changes: [fn(&mut Scene); 5] = [
        |scene| {
            let members = scene.state.members.values_mut();
            members.for_each(|it| it.tags.stopped = true);
        },
        |scene| scene.local.lease.hold = Hold::Over,
        |scene| scene.local.run.hung = true,
        |scene| scene.local.planned.shutting_down = true,
        |scene| scene.promote_n3(false),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut scene = lapsed();
        change(&mut scene);
        assert!(is_killed(&scene), "change {number}");
    }
}

#[test]
fn a_hiccup_is_noticed_once_when_it_ends() {
    let timing = LeaseTiming::from_millis(1500).expect("valid");
    let lapsed = lapsed().local.lease;
    assert_eq!(lapsed.hiccup_since(&held(1), timing, NOW), None);
    let resumed = LeaseView {
        last_gap: Some(Gap {
            ended: NOW,
            length: ms(5000),
        }),
        ..held(1)
    };
    let superseded = |view| LeaseView {
        hold: Hold::Superseded,
        ..view
    };
    for after in [resumed, superseded(lapsed)] {
        assert_eq!(after.hiccup_since(&lapsed, timing, NOW), Some(ms(5000)));
        assert_eq!(after.hiccup_since(&after, timing, NOW), None);
    }
    assert_eq!(
        superseded(held(1)).hiccup_since(&held(1), timing, NOW),
        None
    );
}

#[test]
fn a_suspended_primary_is_reinstated_after_a_revoke() {
    let mut scene = lapsed();
    scene.local.lease.hold = Hold::Superseded;
    assert_eq!(scene.decide().actions, [], "the log has not arrived yet");
    scene.revoke(expired());
    assert_eq!(scene.decide().actions, []);
    assert!(scene.own_report().wal_position.is_some_and(|it| it.running));
    assert_eq!(scene.state.session_epoch(), Epoch(1));

    scene.apply(primary(2, 2, StartKind::Reinstatement, 1, 1, 0));
    assert_eq!(scene.decide().actions, [Action::HoldLease(Epoch(2))]);
    scene.local.lease = held(2);
    assert_eq!(scene.decide().actions, [Action::Assume(Epoch(2))]);
    assert_eq!(scene.state.session_epoch(), Epoch(1));
}

/// P11: the Revoke was decided before the promotion, and committed when the new primary served.
#[test]
fn a_revoke_that_overtakes_the_opening_changes_no_primary() {
    let mut scene = lapsed();
    scene.revoke(expired());
    scene.apply(primary(2, 2, StartKind::Promotion, 2, 1, 0x1000));
    scene.local.assume_primary(Epoch(2), NOW);
    scene.local.epochs.gate_open = Some(Epoch(2));
    scene.local.lease = LeaseView {
        hold: Hold::Superseded,
        ..held(2)
    };
    scene.revoke(expired());
    scene.raft.leads = true;
    let named = scene.proposed_primary().expect("it goes on");
    assert_eq!(named.kind, StartKind::Reinstatement);
    scene.apply(Command::Primary(named));
    assert_eq!(scene.state.lineage.head, TimelineId(2));
}

#[test]
fn sessions_end_with_a_release_or_another_primary() {
    let mut promoted = Scene::new();
    promoted.promote_n3(false);
    assert_eq!(promoted.state.session_epoch(), Epoch(2));
    let mut released = Scene::new();
    released.revoke(Cause::Released {
        why: String::new().into(),
    });
    assert_eq!(released.state.session_epoch(), Epoch(2));
}

#[test]
fn an_outage_of_the_primary_does_not_count_against_its_standbys() {
    let gap = |ago| Gap {
        ended: NOW - ms(ago),
        length: ms(3000),
    };
    let back = |ago| LeaseView {
        last_gap: Some(gap(ago)),
        ..held(1)
    };
    let views = [
        (lapsed().local.lease, true),
        (back(2999), true),
        (back(3000), false),
        (held(1), false),
    ];
    for (lease, stays) in views {
        let mut scene = lapsed();
        scene.local.lease = lease;
        scene
            .local
            .synchronous
            .record_start(SyncSet::empty(), false);
        scene.local.synchronous.caught_up.insert(name(3));
        scene.local.record_probe(Probe {
            at: NOW,
            received: Lsn(0x1000),
            ..Probe::default()
        });
        assert_eq!(!scene.local.synchronous.caught_up.is_empty(), stays);
    }
}

/// The view of n1, the Raft leader. It and n3 received the primary's last renewal this long ago.
fn silent_for(silence_ms: u64) -> Scene {
    let mut scene = Scene::new();
    scene.local.data = Data::Missing;
    scene.set_reported_flush(1, 0x1000);
    scene.local.grant.promised = true;
    scene.local.grant.silent_at = Some(NOW + ms(1125) - ms(silence_ms));
    scene.receive(MemberReport {
        grant: scene.own_report().grant,
        ..report_of(3)
    });
    scene
}

fn revoked(scene: &Scene) -> Option<Cause> {
    let cause = |action| match action {
        Action::Propose(command) => Some(command.revoke()?.cause.clone()),
        _ => None,
    };
    scene.decide().actions.into_iter().find_map(cause)
}

#[test]
fn silence_counts_afresh_after_the_voters_lost_contact_with_each_other() {
    let mut scene = silent_for(20_000);
    for (back_for, revokes) in [(0, false), (1124, false), (1125, true)] {
        scene.peers.get_mut(&name(3)).expect("heard").since = NOW - ms(back_for);
        assert_eq!(revoked(&scene).is_some(), revokes, "{back_for}");
    }
}

#[test]
fn the_failover_delay_applies_at_once() {
    for (silence, revokes) in [(1125, false), (9999, false), (10_000, true)] {
        let mut scene = silent_for(silence);
        assert!(revoked(&scene).is_some());
        scene.state.settings.failover_delay_ms = 10_000;
        assert_eq!(revoked(&scene).is_some(), revokes, "{silence}");
    }
}

#[test]
fn a_primary_that_has_resigned_is_not_waited_for() {
    let mut scene = silent_for(1125);
    scene.state.settings.failover_delay_ms = 60_000;
    scene.receive(MemberReport {
        resigned: Some(Epoch(1)),
        reason: Some(Reason::Hung),
        detail: Some("its disk hangs".to_owned()),
        ..report_of(2)
    });
    let text = revoked(&scene).map(|cause| cause.to_string());
    assert!(text.is_some_and(|text| text.ends_with("its disk hangs")));
}

/// The epoch was revoked 400 ms ago, and n3 has all that the last renewal reported.
fn electing(silence_ms: u64) -> Scene {
    let mut scene = silent_for(silence_ms);
    let grant = scene.own_report().grant;
    scene.revoke(expired());
    scene.since.phase = NOW - ms(400);
    scene.receive_position(3, at(1, 0x1000, &[]), false);
    let report = &mut scene.peers.get_mut(&name(3)).expect("heard").report;
    (report.grant, report.adopted) = (grant, Epoch(2));
    scene
}

#[test]
fn an_election_waits_for_a_silent_primary_while_that_costs_nothing() {
    assert_eq!(electing(1350).elected(), None);
    let promoted = Some((name(3), StartKind::Promotion));
    assert_eq!(electing(1352).elected(), promoted);
}

#[test]
fn an_election_waits_for_a_primary_that_is_back() {
    let mut renews = electing(2000);
    renews.local.grant.silent_at = Some(NOW + ms(1000));
    assert_eq!(renews.elected(), None);
    let mut reports = electing(2000);
    reports.receive(report_of(2));
    assert_eq!(reports.elected(), None);
    reports.since.phase = NOW - ms(3000);
    assert!(reports.elected().is_some(), "every wait has an end");
}
