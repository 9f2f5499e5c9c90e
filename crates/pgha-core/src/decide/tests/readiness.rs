//! A member that differs from the others, or whose checks have no result, is the last choice as
//! primary.

use std::time::Duration;

use super::fixtures::{at, expired, name};
use super::scene::{NOW, Scene};
use crate::MemberName;
use crate::decide::*;
use crate::journal::Cause;
use crate::profile::Readiness::{self, Differs, Doubtful, Ready};

/// The epoch of n2 has ended. n1 has all of its WAL, and n3 has it up to `end`.
fn election(cause: Cause, own: Readiness, other: Readiness, end: u64) -> Scene {
    let mut scene = Scene::new();
    scene.run_detached_standby(at(1, 0x1000, &[]));
    scene.revoke(cause);
    scene.set_reported_flush(1, 0x1000);
    scene.receive_position(3, at(1, end, &[]), false);
    let grant = scene.own_report().grant;
    let report = &mut scene.peers.get_mut(&name(3)).expect("heard").report;
    (report.readiness, report.grant) = (other, grant);
    report.wal_position.as_mut().expect("it stands").running = true;
    scene.local.host.readiness = own;
    scene
}

fn elected(scene: &Scene) -> Option<MemberName> {
    scene.elected().map(|(name, _)| name)
}

#[test]
fn it_goes_last_and_is_never_ruled_out() {
    for cause in [expired(), Cause::Switchover] {
        for (own, other, expected) in [
            (Ready, Ready, 1),
            (Doubtful, Ready, 3),
            (Differs, Doubtful, 3),
            (Doubtful, Differs, 1),
            (Differs, Differs, 1),
        ] {
            let scene = election(cause.clone(), own, other, 0x1000);
            assert_eq!(elected(&scene), Some(name(expected)), "{own:?} {other:?}");
        }
    }
}

#[test]
fn a_difference_costs_no_commit() {
    let mut scene = election(expired(), Differs, Ready, 0x900);
    assert_eq!(elected(&scene), None);
    let fetch = scene
        .decide()
        .actions
        .into_iter()
        .find_map(|action| match action {
            Action::RequestFetch(fetch) => Some(fetch),
            _ => None,
        });
    let fetch = fetch.expect("n3 fetches the rest");
    assert_eq!((&fetch.member, &fetch.from), (&name(3), &name(1)));
    scene
        .local
        .request_fetch(fetch, NOW - Duration::from_secs(6));
    assert_eq!(elected(&scene), Some(name(1)), "the fetch has failed");
}

#[test]
fn the_election_waits_briefly_for_a_ready_member() {
    let mut scene = election(expired(), Differs, Ready, 0x1000);
    scene
        .peers
        .get_mut(&name(3))
        .expect("heard")
        .report
        .wal_position = None;
    scene.since.phase = NOW - Duration::from_secs(1);
    assert_eq!(elected(&scene), None);
    scene.since.phase = NOW - Duration::from_secs(3);
    assert_eq!(elected(&scene), Some(name(1)));
}
