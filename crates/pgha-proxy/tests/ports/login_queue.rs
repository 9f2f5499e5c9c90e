//! Many clients log in at once.

use std::net::SocketAddr;
use std::time::Duration;

use pgha_core::Epoch;
use pgha_core::clients::POOLED;
use pgha_proxy::PortKind;

use crate::common::{Behavior, Client, Rig, SSL, Server, packet, wait_until};

const FORK: Duration = Duration::from_millis(30);

/// A port that sends one login at a time, and whose timeout is far shorter than the queue.
fn rig() -> Rig {
    Rig::with_limits(|limits| {
        limits.workers = 1;
        limits.concurrent_logins = 1;
        limits.queued_max = 100;
        limits.answer_timeout = Duration::from_secs(1);
    })
}

/// Begins logins that are held, in the order of their numbers.
async fn hold_logins(rig: &Rig, count: u8) -> Vec<Client> {
    let mut clients = Vec::new();
    for number in 1..=count {
        let mut client = Client::connect(rig.read_write).await;
        client.send(&packet(196_608, &[number])).await;
        rig.wait_for_held(number.into()).await;
        clients.push(client);
    }
    clients
}

#[tokio::test]
async fn a_storm_is_served_in_order_with_one_fork_for_each_client() {
    for is_forwarded in [false, true] {
        let (primary, other) = (rig(), rig());
        let server = Server::start(Behavior::ForksSlowly(FORK)).await;
        let mut clients = hold_logins(if is_forwarded { &other } else { &primary }, 80).await;
        primary.serve(1, server.address);
        other.forward(1, primary.read_write);
        clients[0].expect_login().await;
        other.hold_for(Duration::ZERO);
        clients.push(Client::begin_login(other.read_write).await);

        let mut cancel = Client::connect(other.read_write).await;
        cancel.cancel(b"pid, key").await;
        cancel.expect_close().await;
        primary.pooler_fence.allow(PortKind::ReadWrite, Epoch(1));
        let pooler: SocketAddr = (POOLED, primary.read_write.port()).into();
        Client::login(pooler).await;
        assert_eq!(clients[0].query("still here").await, "still here");
        assert!(primary.count(|stats| &stats.queued_now) > 0);

        for client in &mut clients[1..] {
            client.expect_login().await;
        }
        assert_eq!(server.connections(), 83);
        assert_eq!(other.count(|stats| &stats.attempts_failed_total), 0);
        // Forwarding may swap neighbours.
        let numbers = server.packets().into_iter().filter(|it| it.len() == 5);
        let order = Vec::from_iter(numbers.map(|it| it[4]));
        let is_in_place = |(number, place): (&u8, u8)| number.abs_diff(place) <= 8;
        assert!(order.iter().zip(1..).all(is_in_place), "{order:?}");
        assert_eq!(primary.count(|stats| &stats.queued_now), 0);
        other.stop().await;
        primary.stop().await;
    }
}

#[tokio::test]
async fn a_long_wait_in_the_queue_does_not_use_up_the_hold_time() {
    let (rig, old) = (rig(), Server::start(Behavior::ForksSlowly(FORK)).await);
    let new = Server::start(Behavior::Normal).await;
    rig.serve(1, old.address);
    rig.hold_for(Duration::from_secs(1));
    let mut clients = Vec::new();
    for _ in 0..90 {
        clients.push(Client::begin_login(rig.read_write).await);
    }
    clients[40].expect_login().await;
    rig.serve(2, new.address);
    clients[89].expect_login().await;
    assert_eq!(clients[89].query("held").await, "held");
    assert_eq!(new.queries(), ["held"]);
    rig.stop().await;
}

#[tokio::test]
async fn logins_that_stall_keep_no_client_out() {
    let (rig, server) = (rig(), Server::start(Behavior::AcceptsEncryption).await);
    rig.serve(1, server.address);
    let mut stalled = Vec::new();
    for _ in 0..100 {
        let mut client = Client::connect(rig.read_write).await;
        assert_eq!(client.request_encryption(SSL).await, b'S');
        stalled.push(client);
    }
    assert_eq!(rig.count(|stats| &stats.queued_total), 0);

    // PostgreSQL does not answer this one, as if its database were locked.
    server.set_behavior(Behavior::Silent);
    stalled.push(Client::begin_login(rig.read_write).await);
    wait_until("the login", || server.packets().len() == 101).await;
    server.set_behavior(Behavior::Normal);
    Client::login(rig.read_write).await;
    assert_eq!(rig.count(|stats| &stats.attempts_failed_total), 0);
    rig.stop().await;
}

#[tokio::test]
async fn a_full_queue_refuses_with_an_error_and_a_client_that_left_costs_no_fork() {
    let primary = Rig::with_limits(|limits| {
        limits.concurrent_logins = 0;
        limits.queued_max = 2;
    });
    let (other, server) = (Rig::start(), Server::start(Behavior::Normal).await);
    primary.serve(1, server.address);
    other.forward(1, primary.read_write);
    let mut waiting = Vec::new();
    for port in [primary.read_write, other.read_write] {
        waiting.push(Client::begin_login(port).await);
    }
    primary
        .wait_for_count("queued logins", 2, |stats| &stats.queued_now)
        .await;
    for port in [primary.read_write, other.read_write] {
        let mut client = Client::begin_login(port).await;
        client
            .expect_error(&["53300", "2 logins are already waiting"])
            .await;
    }
    drop(waiting);
    primary
        .wait_for_count("an empty queue", 0, |stats| &stats.queued_now)
        .await;
    assert_eq!(server.connections(), 0);
    other.stop().await;
    primary.stop().await;
}
