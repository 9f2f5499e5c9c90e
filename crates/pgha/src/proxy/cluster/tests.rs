use super::*;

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

/// Three members; the first is primary of epoch 7.
fn cluster() -> Cluster {
    let mut cluster = Cluster::new(Duration::ZERO, false);
    cluster.set_addresses((1..=3).map(address).collect());
    for number in 1..=3 {
        cluster.record_probe(&address(number), health(number, 7, number == 1));
    }
    cluster
}

/// The members by their numbers in the order in which they are tried, and the epoch.
fn read_write(cluster: &mut Cluster) -> (Vec<u8>, u64) {
    match cluster.routes().read_write {
        Route::Members { ports, epoch } => (ports.iter().map(number).collect(), epoch.0),
        _ => (Vec::new(), cluster.epoch.0),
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
    let mut cluster = cluster();
    assert_eq!(read_write(&mut cluster), (vec![1, 2, 3], 1));
    // One missed health check does not affect the sessions.
    cluster.record_probe(&address(1), ProbeResult::Open);
    assert_eq!(read_write(&mut cluster), (vec![2, 3, 1], 1));
    cluster.record_probe(&address(1), health(1, 7, true));
    assert_eq!(read_write(&mut cluster), (vec![1, 2, 3], 1));
    // The former primary's stale answer is still recorded.
    cluster.record_probe(&address(3), health(3, 8, true));
    assert_eq!(read_write(&mut cluster), (vec![3, 1, 2], 1));
    let target = cluster.describe_target().expect("a primary");
    assert!(
        target.ends_with("primary n3 at db3 (10.0.0.3:5432)"),
        "{target}"
    );
    assert!(cluster.conflicting_primaries().is_some());
    cluster.record_probe(&address(1), ProbeResult::Refused);
    assert_eq!(read_write(&mut cluster), (vec![3, 2], 1));
    assert_eq!(cluster.conflicting_primaries(), None);
}

#[test]
fn a_new_primary_closes_sessions_to_a_silent_former_one() {
    let mut cluster = cluster();
    cluster.routes();
    cluster.record_probe(&address(3), health(3, 8, true));
    assert_eq!(read_write(&mut cluster), (vec![3, 1, 2], 1));
    cluster.record_probe(&address(1), ProbeResult::Silent);
    assert_eq!(read_write(&mut cluster), (vec![3, 2], 2));
}

#[test]
fn sessions_to_a_silent_host_are_closed_once() {
    let mut cluster = cluster();
    cluster.routes();
    // No other member is the primary: the network may be down, or the cluster waits for this one.
    for _ in 1..MISSED_POLLS_MAX {
        cluster.record_probe(&address(1), ProbeResult::Silent);
        assert_eq!(read_write(&mut cluster), (vec![2, 3], 1));
    }
    for _ in 0..2 {
        cluster.record_probe(&address(1), ProbeResult::Silent);
        assert_eq!(read_write(&mut cluster), (vec![2, 3], 2));
    }
    // No session went there.
    for _ in 0..3 {
        cluster.record_probe(&address(3), ProbeResult::Silent);
        assert_eq!(read_write(&mut cluster), (vec![2], 2));
    }
}

#[test]
fn members_are_used_without_their_health_checks() {
    let mut cluster = cluster();
    for number in 1..=3 {
        cluster.record_probe(&address(number), ProbeResult::Open);
    }
    let routes = cluster.routes();
    assert_eq!(readers(&routes.read_only), [1, 2, 3]);
    assert_eq!(read_write(&mut cluster), (vec![1, 2, 3], 1));
    let target = cluster.describe_target().expect("a member");
    assert!(
        target.contains("db1 (10.0.0.1:5432), which forwards them"),
        "{target}"
    );
    cluster.set_addresses(vec![address(2)]);
    cluster.record_probe(&address(1), ProbeResult::Open);
    assert_eq!(read_write(&mut cluster), (vec![2], 1));
    cluster.record_probe(&address(2), ProbeResult::Refused);
    assert!(matches!(cluster.routes().read_write, Route::Hold { .. }));
    let target = cluster.describe_target();
    assert_eq!(
        target.as_deref(),
        Some("no member is reachable: holding new connections")
    );
    cluster.set_addresses(vec![address(1), address(2)]);
    assert_eq!(cluster.describe_target(), None);
}

#[test]
fn reads_go_to_replicas_while_there_are_any() {
    let mut cluster = cluster();
    let routes = cluster.routes();
    assert_eq!(readers(&routes.read_only), [2, 3]);
    assert_eq!(readers(&routes.unfit_to_read), [1]);
    for number in 2..=3 {
        cluster.record_probe(&address(number), ProbeResult::Refused);
    }
    assert_eq!(readers(&cluster.routes().read_only), [1]);
}
