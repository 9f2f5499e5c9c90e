use std::net::SocketAddr;

use pgha_proxy::{ReadOnlyAddress, ReadOnlyTarget, Route};

use super::*;
use crate::members::probe::Health;
use crate::members::view::{OUTAGE_MAX, SILENCE_MAX};

fn address(number: u8) -> MemberAddress {
    let port = |port| SocketAddr::from(([10, 0, 0, number], port));
    MemberAddress {
        host: format!("db{number}"),
        read_write: port(5432),
        read_only: port(7432),
        health: port(8008),
    }
}

fn health(number: u8, epoch: u64, is_primary: bool) -> ProbeResult {
    ProbeResult::Health(Health {
        name: format!("n{number}"),
        epoch,
        is_primary,
        is_readable: !is_primary,
    })
}

fn set_members(tracker: &Tracker, numbers: &[u8]) {
    let addresses: Vec<_> = numbers.iter().copied().map(address).collect();
    update(&tracker.view, |view| view.set_members(&addresses));
}

fn probe(tracker: &mut Tracker, number: u8, result: ProbeResult) {
    tracker.record_probe(&address(number), result, Mono::ZERO);
}

fn miss(tracker: &mut Tracker, number: u8, after: Duration) {
    tracker.record_probe(&address(number), ProbeResult::Silent, Mono::ZERO + after);
}

fn routes(tracker: &mut Tracker) -> Arc<Routes> {
    tracker.publish_routes();
    Arc::clone(&tracker.routes.borrow())
}

/// Three members; the first is primary of epoch 7.
fn tracker() -> Tracker {
    let mut tracker = Tracker::new(Duration::ZERO, false);
    set_members(&tracker, &[1, 2, 3]);
    for number in 1..=3 {
        probe(&mut tracker, number, health(number, 7, number == 1));
    }
    tracker
}

/// The members by their numbers in the order in which they are tried, and the epoch.
fn read_write(tracker: &mut Tracker) -> (Vec<u8>, u64) {
    let routes = routes(tracker);
    match &routes.read_write {
        Route::Members { ports, epoch } => (ports.iter().map(number).collect(), epoch.0),
        _ => (Vec::new(), routes.epoch.0),
    }
}

fn number(port: &SocketAddr) -> u8 {
    match port {
        SocketAddr::V4(port) => port.ip().octets()[3],
        SocketAddr::V6(_) => 0,
    }
}

fn readers(targets: &[ReadOnlyTarget]) -> Vec<u8> {
    let ports = targets.iter().map(|target| match &target.address {
        ReadOnlyAddress::Member { port } => number(port),
        _ => 0,
    });
    ports.collect()
}

#[test]
fn a_new_primary_comes_first_and_keeps_forwarded_sessions() {
    let mut tracker = tracker();
    assert_eq!(read_write(&mut tracker), (vec![1, 2, 3], 1));
    // One missed health check does not affect the sessions.
    probe(&mut tracker, 1, ProbeResult::Open);
    assert_eq!(read_write(&mut tracker), (vec![2, 3, 1], 1));
    probe(&mut tracker, 1, health(1, 7, true));
    assert_eq!(read_write(&mut tracker), (vec![1, 2, 3], 1));
    // The former primary's stale answer is still recorded.
    probe(&mut tracker, 3, health(3, 8, true));
    assert_eq!(read_write(&mut tracker), (vec![3, 1, 2], 1));
    let target = describe_target(&tracker.view.borrow()).expect("a primary");
    assert!(
        target.ends_with("primary n3 at db3 (10.0.0.3:5432)"),
        "{target}"
    );
    assert!(conflicting_primaries(&tracker.view.borrow()).is_some());
    probe(&mut tracker, 1, ProbeResult::Refused);
    assert_eq!(read_write(&mut tracker), (vec![3, 2], 1));
    assert_eq!(conflicting_primaries(&tracker.view.borrow()), None);
}

#[test]
fn a_new_primary_closes_sessions_to_a_silent_former_one() {
    let mut tracker = tracker();
    routes(&mut tracker);
    probe(&mut tracker, 3, health(3, 8, true));
    assert_eq!(read_write(&mut tracker), (vec![3, 1, 2], 1));
    probe(&mut tracker, 1, ProbeResult::Silent);
    assert_eq!(read_write(&mut tracker), (vec![3, 2], 2));
}

#[test]
fn sessions_to_a_silent_host_are_closed_once() {
    let mut tracker = tracker();
    routes(&mut tracker);
    // No other member is the primary: the network may be down, or the cluster waits for this one.
    for after in [Duration::ZERO, SILENCE_MAX, OUTAGE_MAX - SILENCE_MAX] {
        miss(&mut tracker, 1, after);
        assert_eq!(read_write(&mut tracker), (vec![2, 3], 1));
    }
    for after in [OUTAGE_MAX, OUTAGE_MAX * 2] {
        miss(&mut tracker, 1, after);
        assert_eq!(read_write(&mut tracker), (vec![2, 3], 2));
    }
    // No session went there.
    for after in [OUTAGE_MAX * 2, OUTAGE_MAX * 3] {
        miss(&mut tracker, 3, after);
        assert_eq!(read_write(&mut tracker), (vec![2], 2));
    }
}

#[test]
fn the_silence_of_an_outage_does_not_count_once_the_primary_is_back() {
    let (mut tracker, outage) = (tracker(), OUTAGE_MAX / 2);
    for number in 1..=3 {
        miss(&mut tracker, number, Duration::ZERO);
        routes(&mut tracker);
    }
    probe(&mut tracker, 1, health(1, 7, true));
    miss(&mut tracker, 3, outage);
    let is_lost = |tracker: &Tracker| tracker.view.borrow().members[2].host_silence.is_lost;
    assert!(!is_lost(&tracker));
    miss(&mut tracker, 3, outage + SILENCE_MAX);
    assert!(is_lost(&tracker));
}

#[test]
fn members_are_used_without_their_health_checks() {
    let mut tracker = tracker();
    for number in 1..=3 {
        probe(&mut tracker, number, ProbeResult::Open);
    }
    let current = routes(&mut tracker);
    assert_eq!(readers(&current.read_only), [1, 2, 3]);
    assert_eq!(read_write(&mut tracker), (vec![1, 2, 3], 1));
    let target = describe_target(&tracker.view.borrow()).expect("a member");
    assert!(
        target.contains("db1 (10.0.0.1:5432), which forwards them"),
        "{target}"
    );
    set_members(&tracker, &[2]);
    probe(&mut tracker, 1, ProbeResult::Open);
    assert_eq!(read_write(&mut tracker), (vec![2], 1));
    probe(&mut tracker, 2, ProbeResult::Refused);
    assert!(matches!(
        routes(&mut tracker).read_write,
        Route::Hold { .. }
    ));
    let target = describe_target(&tracker.view.borrow());
    assert_eq!(
        target.as_deref(),
        Some("no member is reachable: holding new connections")
    );
    set_members(&tracker, &[1, 2]);
    assert_eq!(describe_target(&tracker.view.borrow()), None);
}

#[test]
fn reads_go_to_replicas_while_there_are_any() {
    let mut tracker = tracker();
    let current = routes(&mut tracker);
    assert_eq!(readers(&current.read_only), [2, 3]);
    assert_eq!(readers(&current.unfit_to_read), [1]);
    for number in 2..=3 {
        probe(&mut tracker, number, ProbeResult::Refused);
    }
    assert_eq!(readers(&routes(&mut tracker).read_only), [1]);
}
