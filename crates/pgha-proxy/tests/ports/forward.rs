//! Connections that one sidecar forwards to another.

use std::time::Duration;

use crate::common::{
    Behavior, Client, Rig, Server, key, message, open, startup, tag, unused_address, wait_until,
};
use pgha_core::{ClusterId, Epoch};
use pgha_proxy::{ClusterTag, OriginKey, PortKind, Preamble};

fn preamble(epoch: u64) -> Preamble {
    Preamble {
        epoch: Epoch(epoch),
        kind: PortKind::ReadWrite,
        cluster: tag(),
    }
}

/// Connects and sends a sidecar's preamble and the startup message.
async fn connect_as_sidecar(rig: &Rig, preamble: Preamble) -> Client {
    let mut client = Client::connect(rig.read_write).await;
    let mut sent = preamble.encode_with_client(([192, 0, 2, 7], 1).into(), &key());
    sent.extend(startup());
    client.send(&sent).await;
    client
}

#[tokio::test]
async fn a_client_of_another_member_reaches_the_primary_through_its_gate() {
    let (primary, other, server) = Rig::pair().await;
    let mut client = Client::login(other.read_write).await;
    assert_eq!(client.query("hello").await, "hello");
    // The backend answers its client without waiting for the port.
    primary
        .wait_for_count("the session", 1, |stats| &stats.sessions_now)
        .await;
    assert_eq!(primary.count(|stats| &stats.forwarded_in_total), 1);
    assert_eq!(other.count(|stats| &stats.forwarded_out_total), 1);
    primary.clock.jump_to(120_000);
    client.send(&message(b'Q', b"late")).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    primary.gate.close();
    client.expect_reset().await;
    assert_eq!(server.queries(), ["hello"]);
    primary.stop().await;
    other.stop().await;
}

#[tokio::test]
async fn only_the_exact_epoch_and_cluster_are_served() {
    let rig = Rig::start();
    let server = Server::start(Behavior::Normal).await;
    rig.serve(5, server.address);
    let foreign = ClusterTag::of(&ClusterId::from("another"));
    let refused = [
        preamble(4),
        preamble(6),
        Preamble {
            cluster: foreign,
            ..preamble(5)
        },
        Preamble {
            kind: PortKind::ReadOnly,
            ..preamble(5)
        },
    ];
    for sent in refused {
        connect_as_sidecar(&rig, sent).await.expect_close().await;
    }
    assert_eq!(server.connections(), 0);
    assert_eq!(rig.count(|stats| &stats.forward_refused_total), 4);
    connect_as_sidecar(&rig, preamble(5))
        .await
        .expect_login()
        .await;
    rig.stop().await;
}

/// Under the sender's own address, the client could match a rule for that host.
#[tokio::test]
async fn a_client_whose_address_no_member_has_signed_is_refused() {
    let (rig, server) = Rig::primary(Behavior::Normal).await;
    let forged = OriginKey::of(&pgha_core::Secret::new("guessed".to_owned()));
    let address = ([192, 0, 2, 7], 1).into();
    for sent in [
        preamble(1).encode().to_vec(),
        preamble(1).encode_with_client(address, &forged),
    ] {
        let mut client = Client::connect(rig.read_write).await;
        client.send(&[sent, startup()].concat()).await;
        client.expect_close().await;
    }
    assert_eq!(server.connections(), 0);
    rig.stop().await;
}

/// A member learns its cluster while its ports are already running.
#[tokio::test]
async fn nothing_is_forwarded_before_there_is_a_cluster() {
    let (early, cluster) = Rig::start_without_cluster();
    let server = Server::start(Behavior::Normal).await;
    early.serve(5, server.address);
    connect_as_sidecar(&early, preamble(5))
        .await
        .expect_close()
        .await;
    let other = Rig::start();
    other.serve(5, server.address);
    let (sender, of_sender) = Rig::start_without_cluster();
    sender.forward(5, other.read_write);
    let mut held = Client::begin_login(sender.read_write).await;
    sender.wait_for_held(1).await;
    assert_eq!(server.connections(), 0);
    cluster.set(tag()).unwrap();
    connect_as_sidecar(&early, preamble(5))
        .await
        .expect_login()
        .await;
    of_sender.set(tag()).unwrap();
    sender.forward(5, other.read_write);
    held.expect_login().await;
    for rig in [early, other, sender] {
        rig.stop().await;
    }
}

#[tokio::test]
async fn a_primary_that_knows_a_higher_epoch_refuses_its_own() {
    let rig = Rig::start();
    let server = Server::start(Behavior::Normal).await;
    rig.serve(5, server.address);
    rig.route(|routes| (routes.epoch, routes.session_epoch) = (Epoch(6), Epoch(6)));
    connect_as_sidecar(&rig, preamble(5))
        .await
        .expect_close()
        .await;
    rig.gate.close();
    rig.serve(7, server.address);
    rig.gate.close();
    connect_as_sidecar(&rig, preamble(7))
        .await
        .expect_close()
        .await;
    assert_eq!(server.connections(), 0);
    rig.stop().await;
}

#[tokio::test]
async fn a_forwarded_connection_is_never_forwarded_nor_held() {
    let (primary, middle, server) = Rig::pair().await;
    connect_as_sidecar(&middle, preamble(1))
        .await
        .expect_close()
        .await;
    // A connection with two preambles is refused too.
    let mut twice = Client::connect(primary.read_write).await;
    let sent = [preamble(1).encode(), preamble(1).encode()].concat();
    twice.send(&[sent, startup()].concat()).await;
    assert_eq!(twice.read_to_end().await.0, b"");
    assert_eq!(server.connections(), 0);
    primary.stop().await;
    middle.stop().await;
}

#[tokio::test]
async fn a_refused_forward_waits_for_the_next_primary() {
    let (old, new, other) = (Rig::start(), Rig::start(), Rig::start());
    let server = Server::start(Behavior::Normal).await;
    // `old` knows already that it is no longer primary.
    old.gate.set(open(1)).unwrap();
    other.forward(1, old.read_write);
    let mut client = Client::begin_login(other.read_write).await;
    wait_until("refusals", || {
        old.count(|stats| &stats.forward_refused_total) >= 2
    })
    .await;
    new.serve(2, server.address);
    other.forward(2, new.read_write);
    client.expect_login().await;
    assert_eq!(client.query("moved").await, "moved");
    for rig in [old, new, other] {
        rig.stop().await;
    }
}

#[tokio::test]
async fn a_new_epoch_resets_sessions_with_the_primary_of_the_old_one() {
    let (primary, other, _server) = Rig::pair().await;
    let mut client = Client::login(other.read_write).await;
    // A temporarily unknown primary terminates no session: the primary's own gate decides.
    other.route(|routes| {
        routes.read_write = pgha_proxy::Route::Hold {
            why: "no quorum".to_owned(),
        };
    });
    assert_eq!(client.query("still here").await, "still here");
    other.route(|routes| (routes.epoch, routes.session_epoch) = (Epoch(2), Epoch(2)));
    client.expect_reset().await;
    assert_eq!(other.count(|stats| &stats.cut_total), 1);
    primary.stop().await;
    other.stop().await;
}

#[tokio::test]
async fn cancel_requests_find_the_primary() {
    let (primary, other, server) = Rig::pair().await;
    // Cancel requests pass even while new connections are held.
    primary.gate.drain(Epoch(1));
    for port in [primary.read_write, other.read_write] {
        let mut client = Client::connect(port).await;
        client.cancel(b"key+code").await;
        client.expect_close().await;
    }
    let packets = server.packets();
    assert_eq!(packets.len(), 2);
    assert!(packets.iter().all(|packet| packet.ends_with(b"key+code")));
    primary.stop().await;
    other.stop().await;
}

#[tokio::test]
async fn connect_and_dns_errors_are_reported_after_the_hold_timeout() {
    let rig = Rig::start();
    rig.hold_for(Duration::from_millis(300));
    let unused = unused_address();
    rig.forward(1, unused);
    let mut client = Client::begin_login(rig.read_write).await;
    client
        .expect_error(&["primary other", &unused.to_string()])
        .await;
    rig.route(|routes| {
        routes.epoch = Epoch(2);
        routes.session_epoch = routes.epoch;
        routes.read_write = pgha_proxy::Route::Remote {
            member: "other".into(),
            address: "no-such-host.invalid:5432".to_owned(),
            epoch: Epoch(2),
            silent: false,
        };
    });
    let mut client = Client::begin_login(rig.read_write).await;
    client
        .expect_error(&["could not resolve no-such-host.invalid"])
        .await;
    rig.stop().await;
}
