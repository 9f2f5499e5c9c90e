//! The read-only port.

use std::net::SocketAddr;

use crate::common::{Behavior, Client, Rig, Server, unused_address};
use pgha_core::Epoch;
use pgha_proxy::{Postmaster, ReadOnlyAddress, ReadOnlyTarget};

fn local(postgres: Postmaster) -> ReadOnlyTarget {
    let address = ReadOnlyAddress::Local { postgres };
    ReadOnlyTarget {
        member: "local".into(),
        address,
        weight: 1,
        is_distant: false,
    }
}

fn remote(name: &str, address: SocketAddr) -> ReadOnlyTarget {
    let address = ReadOnlyAddress::Remote {
        address: address.to_string(),
    };
    ReadOnlyTarget {
        member: name.into(),
        address,
        weight: 1,
        is_distant: false,
    }
}

/// A member with a replica behind its read-only port.
async fn replica() -> (Rig, Server) {
    let (rig, server) = (Rig::start(), Server::start(Behavior::Normal).await);
    rig.route(|routes| {
        routes.epoch = Epoch(1);
        routes.read_only = vec![local(rig.postmaster(server.address))];
        routes.fallback_to_primary = false;
    });
    rig.admission.set(Epoch(1), true).unwrap();
    (rig, server)
}

#[tokio::test]
async fn clients_are_spread_over_local_and_remote_replicas() {
    let (here, here_server) = replica().await;
    let (there, there_server) = replica().await;
    here.route(|routes| routes.read_only.push(remote("there", there.read_only)));
    let mut clients = Vec::new();
    for number in 1..=10 {
        clients.push(Client::login_from(number, here.read_only).await);
    }
    assert_eq!(
        (here_server.connections(), there_server.connections()),
        (5, 5)
    );
    for client in &mut clients {
        assert_eq!(client.query("read").await, "read");
    }
    here.stop().await;
    there.stop().await;
}

/// The sessions of a parallel dump, for example, share a snapshot.
#[tokio::test]
async fn sessions_of_one_address_stay_together() {
    let (here, here_server) = replica().await;
    let (there, there_server) = replica().await;
    here.route(|routes| routes.read_only.push(remote("there", there.read_only)));
    let mut sessions = Vec::new();
    for _ in 0..9 {
        sessions.push(Client::login(here.read_only).await);
    }
    let mut counts = [here_server.connections(), there_server.connections()];
    counts.sort_unstable();
    assert_eq!(counts, [0, 9]);
    here.stop().await;
    there.stop().await;
}

#[tokio::test]
async fn a_failing_replica_is_skipped() {
    let (here, server) = replica().await;
    let unused = unused_address();
    here.route(|routes| {
        routes.read_only.insert(0, remote("gone", unused));
    });
    for _ in 0..4 {
        Client::login(here.read_only).await;
    }
    assert_eq!(server.connections(), 4);
    assert!(here.count(|stats| &stats.attempts_failed_total) >= 1);
    here.stop().await;
}

#[tokio::test]
async fn withdrawn_admission_resets_sessions_and_holds_new_ones() {
    let (rig, server) = replica().await;
    let mut client = Client::login(rig.read_only).await;
    rig.admission.set(Epoch(2), true).unwrap();
    // A new epoch alone terminates no session.
    assert_eq!(client.query("read").await, "read");
    assert!(
        rig.admission.set(Epoch(1), false).is_err(),
        "an order of the past"
    );
    rig.admission.set(Epoch(2), false).unwrap();
    client.expect_reset().await;
    let mut waiting = Client::begin_login(rig.read_only).await;
    rig.wait_for_held(1).await;
    assert_eq!(server.connections(), 1);
    rig.admission.set(Epoch(2), true).unwrap();
    waiting.expect_login().await;
    rig.stop().await;
}

#[tokio::test]
async fn without_a_replica_the_primary_reads_through_its_gate() {
    let (primary, other, _server) = Rig::pair().await;
    for rig in [&primary, &other] {
        let mut client = Client::login(rig.read_only).await;
        assert_eq!(client.query("read").await, "read");
    }
    primary
        .wait_for_count("the forwarded session", 1, |stats| {
            &stats.forwarded_in_total
        })
        .await;
    primary
        .wait_for_count("two sessions", 2, |stats| &stats.sessions_total)
        .await;
    let mut client = Client::login(other.read_only).await;
    primary.gate.close();
    client.expect_reset().await;
    primary.stop().await;
    other.stop().await;
}

#[tokio::test]
async fn without_fallback_a_missing_replica_is_an_error() {
    let (rig, server) = Rig::primary(Behavior::Normal).await;
    rig.hold_for(std::time::Duration::from_millis(100));
    rig.route(|routes| routes.fallback_to_primary = false);
    let mut client = Client::begin_login(rig.read_only).await;
    client.expect_error(&["57P03", "no replica"]).await;
    assert_eq!(server.connections(), 0);
    rig.stop().await;
}

#[tokio::test]
async fn a_forwarded_read_stays_on_the_receivers_replica() {
    let (here, _here_server) = replica().await;
    let (there, there_server) = replica().await;
    // `there` would forward reads to `here` if they were not already forwarded.
    there.route(|routes| routes.read_only.push(remote("here", here.read_only)));
    here.route(|routes| routes.read_only = vec![remote("there", there.read_only)]);
    for _ in 0..4 {
        Client::login(here.read_only).await;
    }
    assert_eq!(there_server.connections(), 4);
    here.stop().await;
    there.stop().await;
}

#[tokio::test]
async fn cancel_requests_go_to_every_replica() {
    let (here, here_server) = replica().await;
    let (there, there_server) = replica().await;
    // A replica that fell behind still has its sessions.
    for rig in [&here, &there] {
        rig.route(|routes| routes.unfit_to_read = std::mem::take(&mut routes.read_only));
    }
    here.route(|routes| routes.read_only.push(remote("there", there.read_only)));
    let mut client = Client::connect(here.read_only).await;
    client.cancel(b"key+code").await;
    client.expect_close().await;
    assert_eq!(
        (here_server.connections(), there_server.connections()),
        (1, 1)
    );
    assert_eq!(here.count(|stats| &stats.cancels_total), 2);
    here.stop().await;
    there.stop().await;
}

#[tokio::test]
async fn a_closed_address_refuses_clients_and_admits_members() {
    let ((closed, _server), other) = (replica().await, Rig::start());
    let networks = |network: &str| Some(vec![network.parse().unwrap()]);
    closed.route(|routes| routes.listen_networks = networks("10.0.0.0/8"));
    let mut refused = Client::begin_login(closed.read_only).await;
    refused.expect_error(&["proxy.listen_addresses"]).await;
    other.route(|routes| {
        routes.epoch = Epoch(1);
        routes.read_only = vec![remote("closed", closed.read_only)];
        routes.listen_networks = networks("127.0.0.0/8");
    });
    Client::login(other.read_only).await;
}
