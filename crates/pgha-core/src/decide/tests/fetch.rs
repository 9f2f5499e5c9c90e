//! If an ineligible member has the most WAL, the next primary fetches it before its election.

use super::fixtures::{at, expired, followed, name};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::journal::Cause;
use crate::report::Fetch;
use crate::{Lsn, StartKind};
use std::time::Duration;

/// n1 is at 0/800. n3 is at 0/1000, but has priority 0.
fn ineligible_ahead() -> Scene {
    n3_ahead(0, expired())
}

fn n3_ahead(priority: u32, cause: Cause) -> Scene {
    let mut scene = Scene::new();
    scene
        .state
        .members
        .get_mut(&name(3))
        .expect("there")
        .priority = priority;
    scene.revoke(cause);
    scene.set_reported_flush(1, 0x1000);
    scene.run_detached_standby(at(1, 0x800, &[]));
    set_n3_end(&mut scene, 0x1000);
    scene
}

/// n3 answers the Revoke, and remembers what the old primary reported.
fn set_n3_end(scene: &mut Scene, end: u64) {
    scene.receive_position(3, at(1, end, &[]), false);
    let peer = scene.peers.get_mut(&name(3)).expect("heard");
    peer.report.wal_position.as_mut().expect("answered").running = true;
    peer.report.adopted = scene.state.epoch;
    peer.report.grant.epoch = crate::Epoch(1);
    peer.report.grant.remembers = true;
}

fn requested_fetch(scene: &Scene) -> Option<Fetch> {
    let actions = scene.decide().actions.into_iter();
    actions
        .filter_map(|action| match action {
            Action::RequestFetch(fetch) => Some(fetch),
            _ => None,
        })
        .next()
}

#[test]
fn wal_of_an_ineligible_member_is_fetched_first() {
    let mut scene = ineligible_ahead();
    let fetch = requested_fetch(&scene).expect("n1 lacks WAL");
    assert_eq!((&fetch.member, &fetch.from), (&name(1), &name(3)));
    assert_eq!(scene.elected(), None);

    scene.local.request_fetch(fetch, NOW);
    assert_eq!(
        scene.own_report().fetch.map(|fetch| fetch.member),
        Some(name(1))
    );
    let upstream = followed(&scene.decide()).expect("it follows");
    assert_eq!(upstream.node, name(3));
    scene.local.set_upstream(upstream, NOW);
    let probe = scene.local.run.probe.as_mut().expect("answers");
    probe.received = Lsn(0xFFF);
    assert!(
        super::fixtures::begun_jobs(&scene.decide()).is_empty(),
        "a byte is missing"
    );
    assert_eq!(scene.elected(), None);
    scene.local.run.probe.as_mut().expect("answers").received = Lsn(0x1000);
    assert_eq!(
        super::fixtures::begun_jobs(&scene.decide()),
        [JobKind::DetachAndReadEnd]
    );

    scene.local.run.upstream = None;
    scene.run_detached_standby(at(1, 0x1000, &[]));
    assert_eq!(scene.elected(), Some((name(1), StartKind::Promotion)));
}

#[test]
fn a_fetch_times_out() {
    let mut scene = ineligible_ahead();
    let fetch = requested_fetch(&scene).expect("n1 lacks WAL");
    scene
        .local
        .request_fetch(fetch, NOW - Duration::from_secs(5));
    assert_eq!(
        scene.elected(),
        Some((name(1), StartKind::Promotion)),
        "within the limit"
    );
    scene.state.settings.max_lag_on_failover = 0x100;
    assert_eq!(scene.elected(), None);
    assert_eq!(requested_fetch(&scene), None, "after a pause");
    let (_, requested_at) = scene.local.leader.fetch.as_mut().expect("ordered");
    *requested_at = NOW - Duration::from_secs(10);
    assert!(
        requested_fetch(&scene).is_some(),
        "nothing else can be done"
    );
}

/// If either member has diverged, streaming would mix two histories (P7).
#[test]
fn nothing_is_fetched_from_a_diverged_history() {
    let mut scene = ineligible_ahead();
    scene.receive_position(3, at(2, 0x1000, &[]), false);
    let peer = scene.peers.get_mut(&name(3)).expect("heard");
    peer.report.wal_position.as_mut().expect("answered").running = true;
    assert_eq!(requested_fetch(&scene), None);

    let mut scene = ineligible_ahead();
    let fetch = requested_fetch(&scene).expect("n1 lacks WAL");
    scene.local.request_fetch(fetch, NOW);
    scene.run_detached_standby(at(2, 0x800, &[]));
    assert_eq!(followed(&scene.decide()), None);
}

/// n3 crashed between its promotion and storing its fork id. With that WAL, n1 could never be
/// promoted.
#[test]
fn nothing_is_fetched_from_a_timeline_without_its_fork_id() {
    let fetches = |rows: &[u32]| {
        let mut scene = Scene::new();
        scene.promote_n3(false);
        let n3 = scene.state.members.get_mut(&name(3)).expect("there");
        n3.priority = 0;
        scene.revoke(expired());
        scene.run_detached_standby(at(1, 0x1000, &[]));
        scene.receive_position(3, at(2, 0x1060, rows), false);
        let peer = scene.peers.get_mut(&name(3)).expect("heard");
        peer.report.wal_position.as_mut().expect("answered").running = true;
        (requested_fetch(&scene), scene)
    };
    let (request, mut scene) = fetches(&[2]);
    let request = request.expect("the row comes with the WAL");
    scene.local.request_fetch(request, NOW);
    assert!(followed(&scene.decide()).is_some());

    let (none, scene) = fetches(&[]);
    assert_eq!(none, None);
    assert_eq!(scene.elected(), Some((name(1), StartKind::Promotion)));
}

#[test]
fn a_same_site_member_fetches_missing_wal_and_is_preferred() {
    let mut scene = ineligible_ahead();
    let far = scene.state.members.get_mut(&name(3)).expect("there");
    (far.priority, far.tags.site) = (900, "far".to_owned());
    let fetch = requested_fetch(&scene).expect("n1 lacks WAL");
    assert_eq!((&fetch.member, &fetch.from), (&name(1), &name(3)));
    assert_eq!(scene.elected(), None);

    let late = NOW - Duration::from_secs(5);
    scene.local.request_fetch(fetch, late);
    let far = Some((name(3), StartKind::Promotion));
    assert_eq!(scene.elected(), far, "no commit is lost for a site");
    scene.run_detached_standby(at(1, 0x1000, &[]));
    assert_eq!(scene.elected(), Some((name(1), StartKind::Promotion)));
    scene.state.settings.failover_prefer = crate::settings::Preferred::Priority;
    assert_eq!(scene.elected(), far);
}

#[test]
fn clients_do_not_wait_for_a_near_member_that_lacks_much() {
    let mut scene = ineligible_ahead();
    let far = scene.state.members.get_mut(&name(3)).expect("there");
    (far.priority, far.tags.site) = (100, "far".to_owned());
    set_n3_end(&mut scene, 20 << 20);
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
}

#[test]
fn the_target_of_a_manual_failover_fetches_what_it_lacks() {
    let mut scene = n3_ahead(
        100,
        Cause::OperatorFailover {
            target: name(1),
            allow_data_loss: false,
        },
    );
    scene.state.settings.max_lag_on_failover = 0;
    let fetch = requested_fetch(&scene).expect("n1 lacks WAL");
    assert_eq!((&fetch.member, &fetch.from), (&name(1), &name(3)));
    scene.local.request_fetch(fetch.clone(), NOW);
    assert_eq!(scene.elected(), None);
    scene
        .local
        .request_fetch(fetch, NOW - Duration::from_secs(5));
    assert_eq!(scene.elected(), Some((name(3), StartKind::Promotion)));
    scene.run_detached_standby(at(1, 0x1000, &[]));
    assert_eq!(scene.elected(), Some((name(1), StartKind::Promotion)));
}
