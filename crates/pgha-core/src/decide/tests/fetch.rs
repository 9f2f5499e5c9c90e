//! If an ineligible member has the most WAL, the next primary fetches it before its election.

use super::fixtures::{at, expired, followed, name};
use super::scene::{NOW, Scene};
use crate::decide::*;
use crate::report::Fetch;
use crate::{Level, Lsn, StartKind};
use std::time::Duration;

/// n1 is at 0/800. n3 is at 0/1000, but has priority 0.
fn spared() -> Scene {
    let mut scene = Scene::new();
    scene
        .state
        .members
        .get_mut(&name(3))
        .expect("there")
        .priority = 0;
    scene.revoke(expired());
    scene.was_told(1, 0x1000);
    scene.settled(at(1, 0x800, &[]));
    has(&mut scene, 0x1000);
    scene
}

/// n3 answers the Revoke, and remembers what the old primary reported.
fn has(scene: &mut Scene, end: u64) {
    scene.stands(3, at(1, end, &[]), false);
    let heard = scene.peers.get_mut(&name(3)).expect("heard");
    heard.report.standing.as_mut().expect("answered").running = true;
    heard.report.adopted = scene.state.epoch;
    heard.report.grant.epoch = crate::Epoch(1);
    heard.report.grant.remembers = true;
}

fn ordered(scene: &Scene) -> Option<Fetch> {
    let actions = scene.decide().actions.into_iter();
    actions
        .filter_map(|action| match action {
            Action::OrderFetch(fetch) => Some(fetch),
            _ => None,
        })
        .next()
}

#[test]
fn what_only_a_member_has_that_may_not_lead_is_fetched_first() {
    let mut scene = spared();
    let fetch = ordered(&scene).expect("n1 lacks WAL");
    assert_eq!((&fetch.member, &fetch.from), (&name(1), &name(3)));
    assert_eq!(scene.elects(), None);

    scene.local.orders_fetch(fetch, NOW);
    assert_eq!(scene.tells().fetch.map(|fetch| fetch.member), Some(name(1)));
    let upstream = followed(&scene.decide()).expect("it follows");
    assert_eq!(upstream.node, name(3));
    scene.local.follows(upstream, NOW);
    let probe = scene.local.probe.as_mut().expect("answers");
    probe.received = Lsn(0xFFF);
    assert!(
        super::fixtures::begins(&scene.decide()).is_empty(),
        "a byte is missing"
    );
    assert_eq!(scene.elects(), None);
    scene.local.probe.as_mut().expect("answers").received = Lsn(0x1000);
    assert_eq!(
        super::fixtures::begins(&scene.decide()),
        [JobKind::DetachAndReadEnd]
    );

    scene.local.upstream = None;
    scene.settled(at(1, 0x1000, &[]));
    assert_eq!(scene.elects(), Some((name(1), StartKind::Promotion)));
}

#[test]
fn an_election_does_not_wait_for_it_for_ever() {
    let mut scene = spared();
    let fetch = ordered(&scene).expect("n1 lacks WAL");
    scene
        .local
        .orders_fetch(fetch, NOW - Duration::from_secs(5));
    assert_eq!(
        scene.elects(),
        Some((name(1), StartKind::Promotion)),
        "within the limit"
    );
    scene.state.settings.max_lag_on_failover = 0x100;
    assert_eq!(scene.elects(), None);
    assert_eq!(ordered(&scene), None, "after a pause");
    let (_, ordered_at) = scene.local.fetch.as_mut().expect("ordered");
    *ordered_at = NOW - Duration::from_secs(10);
    assert!(ordered(&scene).is_some(), "nothing else can be done");
}

/// If either member has diverged, streaming would mix two histories (P7).
#[test]
fn nothing_is_fetched_from_another_line() {
    let mut scene = spared();
    scene.stands(3, at(2, 0x1000, &[]), false);
    let heard = scene.peers.get_mut(&name(3)).expect("heard");
    heard.report.standing.as_mut().expect("answered").running = true;
    assert_eq!(ordered(&scene), None);

    let mut scene = spared();
    let fetch = ordered(&scene).expect("n1 lacks WAL");
    scene.local.orders_fetch(fetch, NOW);
    scene.settled(at(2, 0x800, &[]));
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
        scene.settled(at(1, 0x1000, &[]));
        scene.stands(3, at(2, 0x1060, rows), false);
        let heard = scene.peers.get_mut(&name(3)).expect("heard");
        heard.report.standing.as_mut().expect("answered").running = true;
        (ordered(&scene), scene)
    };
    let (order, mut scene) = fetches(&[2]);
    let order = order.expect("the row comes with the WAL");
    scene.local.orders_fetch(order.clone(), NOW);
    assert!(followed(&scene.decide()).is_some());

    let (none, mut scene) = fetches(&[]);
    assert_eq!(none, None);
    assert_eq!(scene.elects(), Some((name(1), StartKind::Promotion)));
    // A Raft leader of an older version requests the fetch anyway.
    scene.local.orders_fetch(order, NOW);
    assert_eq!(followed(&scene.decide()), None);
}

#[test]
fn the_near_member_fetches_what_only_the_far_one_has_and_goes_first() {
    let mut scene = spared();
    scene.state.level = Level::THIRD;
    let far = scene.state.members.get_mut(&name(3)).expect("there");
    (far.priority, far.tags.site) = (900, "far".to_owned());
    let fetch = ordered(&scene).expect("n1 lacks WAL");
    assert_eq!((&fetch.member, &fetch.from), (&name(1), &name(3)));
    assert_eq!(scene.elects(), None);

    let late = NOW - Duration::from_secs(5);
    scene.local.orders_fetch(fetch, late);
    let far = Some((name(3), StartKind::Promotion));
    assert_eq!(scene.elects(), far, "no commit is lost for a site");
    scene.settled(at(1, 0x1000, &[]));
    assert_eq!(scene.elects(), Some((name(1), StartKind::Promotion)));
    scene.state.level = Level::SECOND;
    assert_eq!(scene.elects(), far, "as in release 0.2.0");
    scene.state.level = Level::THIRD;
    scene.state.settings.failover_prefer = crate::settings::Preferred::Priority;
    assert_eq!(scene.elects(), far);
}

#[test]
fn clients_do_not_wait_for_a_near_member_that_lacks_much() {
    let mut scene = spared();
    scene.state.level = Level::THIRD;
    let far = scene.state.members.get_mut(&name(3)).expect("there");
    (far.priority, far.tags.site) = (100, "far".to_owned());
    has(&mut scene, 20 << 20);
    assert_eq!(scene.elects(), Some((name(3), StartKind::Promotion)));
}
