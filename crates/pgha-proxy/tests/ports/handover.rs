//! A switchover, as clients see it.

use crate::common::{Behavior, Client, Rig, Server, TIMEOUT, message, wait_until};
use pgha_core::Epoch;

#[tokio::test]
async fn stopping_relay_closes_idle_sessions_and_lets_busy_ones_finish() {
    let rig = Rig::with_limits(|limits| limits.shutdown_grace = TIMEOUT);
    let server = Server::start(Behavior::Normal).await;
    rig.relay_to(server.address);
    let mut idle = Client::login(rig.read_write).await;
    let mut transaction = Client::login(rig.read_write).await;
    transaction.query("begin").await;
    let mut waiting = Client::login(rig.read_write).await;
    waiting.send(&message(b'Q', b"wait")).await;
    wait_until("the query", || {
        server.queries().contains(&"wait".to_owned())
    })
    .await;

    rig.shutdown.cancel();
    assert!(idle.error().await.contains("57P01"));
    idle.expect_close().await;

    assert_eq!(transaction.query("in between").await, "in between");
    assert_eq!(transaction.query("commit").await, "commit");
    assert!(transaction.error().await.contains("57P01"));

    server.answer.notify_one();
    assert_eq!(waiting.message().await.0, b'D');
    assert_eq!(waiting.message().await.0, b'Z');
    assert!(waiting.error().await.contains("57P01"));
    rig.wait_for_count("the ends", 3, |stats| &stats.drained_total)
        .await;
    assert_eq!(rig.count(|stats| &stats.cut_total), 0);
    rig.stop().await;
}

#[tokio::test]
async fn reconnects_are_held_and_served_by_the_new_primary() {
    let (old, _server) = Rig::primary(Behavior::Normal).await;
    let (new, next) = (Rig::start(), Server::start(Behavior::Normal).await);
    let mut client = Client::login(old.read_write).await;
    old.gate.drain(Epoch(1));
    assert_eq!(client.query("until the stop").await, "until the stop");
    let mut again = Client::begin_login(old.read_write).await;
    old.wait_for_held(1).await;
    old.gate.close();
    new.serve(2, next.address);
    old.forward(2, new.read_write);
    again.expect_login().await;
    assert_eq!(again.query("new").await, "new");
    assert_eq!(next.queries(), ["new"]);
    assert_eq!(old.count(|stats| &stats.refused_total), 0);
    old.stop().await;
    new.stop().await;
}

#[tokio::test]
async fn primary_port_holds_and_forwards_but_refuses_new_clients_of_another_primary() {
    let (rig, (primary, server)) = (Rig::start(), Rig::primary(Behavior::Normal).await);
    let is_refused = || {
        std::net::TcpStream::connect(rig.primary_port)
            .is_err_and(|it| it.kind() == std::io::ErrorKind::ConnectionRefused)
    };
    let mut held = Client::begin_login(rig.primary_port).await;
    rig.wait_for_held(1).await;
    rig.forward(1, primary.read_write);
    held.expect_login().await;
    wait_until("a refusal", is_refused).await;
    assert_eq!(held.query("forwarded").await, "forwarded");
    rig.serve(2, server.address);
    wait_until("the listener", || !is_refused()).await;
    assert_eq!(
        Client::login(rig.primary_port).await.query("own").await,
        "own"
    );
}

#[tokio::test]
async fn a_login_under_way_is_waited_for() {
    let (rig, _server) = Rig::primary(Behavior::Challenges).await;
    let mut client = Client::begin_login(rig.read_write).await;
    assert_eq!(client.message().await.0, b'R');
    rig.gate.drain(Epoch(1));
    assert_eq!(rig.gate.logins(Epoch(1)), 1);
    client.send(&message(b'p', b"secret\0")).await;
    client.expect_login().await;
    wait_until("the end of the login", || rig.gate.logins(Epoch(1)) == 0).await;
    rig.stop().await;
}

#[tokio::test]
async fn unanswered_client_is_served_by_the_new_primary() {
    let (old, silent) = Rig::primary(Behavior::Silent).await;
    let (new, next) = (Rig::start(), Server::start(Behavior::Normal).await);
    let mut client = Client::begin_login(old.read_write).await;
    wait_until("the startup message", || silent.packets().len() == 1).await;
    old.gate.drain(Epoch(1));
    old.wait_for_held(1).await;
    assert_eq!(old.gate.logins(Epoch(1)), 0);
    old.gate.close();
    new.serve(2, next.address);
    old.forward(2, new.read_write);
    client.expect_login().await;
    old.stop().await;
    new.stop().await;
}

#[tokio::test]
async fn shutdown_drains_idle_sessions_and_resets_busy_ones() {
    let rig = Rig::with_limits(|limits| {
        limits.shutdown_grace = std::time::Duration::from_millis(200);
    });
    let server = Server::start(Behavior::Normal).await;
    rig.relay_to(server.address);
    let mut idle = Client::login(rig.read_write).await;
    let mut busy = Client::login(rig.read_write).await;
    busy.query("begin").await;
    rig.stop().await;
    assert!(idle.error().await.contains("57P01"));
    busy.expect_reset().await;
}
