//! What passes the gate and what does not, seen from both ends of a session.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::Epoch;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use crate::common::{Behavior, Client, Rig, message, open, wait_until, with_timeout};

/// Long enough for bytes to pass that are not held.
const DELIVERY_DELAY: Duration = Duration::from_millis(200);

#[tokio::test]
async fn closing_resets_silent_sessions_at_once() {
    let (rig, _server) = Rig::primary(Behavior::Normal).await;
    let mut clients = Vec::new();
    for _ in 0..20 {
        clients.push(Client::login(rig.read_write).await);
    }
    rig.gate.close();
    for mut client in clients {
        client.expect_reset().await;
    }
    rig.wait_for_count("cuts", 20, |stats| &stats.cut_total)
        .await;
    rig.wait_for_count("ends", 0, |stats| &stats.sessions_now)
        .await;
    rig.stop().await;
}

/// As after a freeze: the clock has jumped and no timer has run yet. The renewal interval of this
/// test is so long that only the check before the write can be what stops the bytes.
#[tokio::test]
async fn after_a_jump_of_the_clock_no_request_reaches_the_server() {
    let (rig, server) = Rig::primary(Behavior::Normal).await;
    let mut client = Client::login(rig.read_write).await;
    assert_eq!(client.query("before").await, "before");
    rig.clock.jump_to(120_000);
    client.send(&message(b'Q', b"after")).await;
    tokio::time::sleep(DELIVERY_DELAY).await;
    rig.gate.close();
    client.expect_reset().await;
    assert_eq!(server.queries(), ["before"]);
    assert_eq!(rig.count(|stats| &stats.cut_total), 1);
    rig.stop().await;
}

#[tokio::test]
async fn after_a_jump_of_the_clock_no_reply_reaches_the_client() {
    let (rig, server) = Rig::primary(Behavior::Normal).await;
    let mut client = Client::login(rig.read_write).await;
    client.send(&message(b'Q', b"wait")).await;
    wait_until("the query", || server.queries() == ["wait"]).await;
    rig.clock.jump_to(120_000);
    server.answer.notify_one();
    tokio::time::sleep(DELIVERY_DELAY).await;
    rig.gate.close();
    client.expect_reset().await;
    rig.stop().await;
}

#[tokio::test]
async fn after_a_jump_of_the_clock_not_even_a_login_is_answered() {
    let (rig, server) = Rig::primary(Behavior::Normal).await;
    rig.hold_for(Duration::from_millis(100));
    rig.clock.jump_to(120_000);
    let mut client = Client::begin_login(rig.read_write).await;
    assert!(client.error().await.contains("57P03"));
    assert_eq!(server.connections(), 0);
    rig.stop().await;
}

#[tokio::test]
async fn a_new_epoch_resets_the_sessions_of_the_old_one() {
    let (rig, server) = Rig::primary(Behavior::Normal).await;
    let mut old = Client::login(rig.read_write).await;
    rig.serve(2, server.address);
    old.expect_reset().await;
    let mut new = Client::login(rig.read_write).await;
    assert_eq!(new.query("again").await, "again");
    rig.stop().await;
}

#[tokio::test]
async fn a_late_renewal_lets_the_held_bytes_of_a_session_pass() {
    let (rig, server) = Rig::primary(Behavior::Normal).await;
    let mut client = Client::login(rig.read_write).await;
    for step in 1..50 {
        let now = 1000 + step * 1000;
        rig.clock.jump_to(now);
        rig.extend(now + 750, now + 1001).unwrap();
        assert_eq!(client.query("renewed").await, "renewed");
    }
    rig.clock.jump_to(60_000);
    let renews = async {
        tokio::time::sleep(DELIVERY_DELAY).await;
        assert_eq!(server.queries().len(), 49, "held");
        rig.extend(70_000, 80_000).unwrap();
    };
    assert_eq!(tokio::join!(client.query("resumed"), renews).0, "resumed");
    rig.stop().await;
}

#[tokio::test]
async fn new_connections_are_held_from_the_hold_time_until_a_renewal() {
    let (rig, _server) = Rig::primary(Behavior::Normal).await;
    rig.clock.jump_to(60_000);
    let mut client = Client::begin_login(rig.read_write).await;
    rig.wait_for_held(1).await;
    rig.extend(90_000, 150_000).unwrap();
    client.expect_login().await;
    rig.stop().await;
}

/// A server floods a client that does not read; then the gate shuts. What lies in the proxy and
/// in its socket must not be delivered: the stream ends with a reset, far short of what was sent.
#[tokio::test]
async fn replies_not_yet_delivered_are_discarded() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let rig = Rig::start();
    rig.serve(1, listener.local_addr().unwrap());
    let mut client = Client::begin_login(rig.read_write).await;
    let (mut server, _) = with_timeout(listener.accept()).await.unwrap();
    let flood = tokio::spawn(async move {
        let row = message(b'D', &[b'x'; 8000]);
        let mut sent = 0;
        while server.write_all(&row).await.is_ok() {
            sent += row.len();
        }
        sent
    });
    wait_until("a standstill", {
        let stats = Arc::clone(&rig.stats);
        let last = parking_lot::Mutex::new((0, std::time::Instant::now()));
        move || {
            let mut last = last.lock();
            let now = stats.bytes_total()[1];
            if now == 0 || now != last.0 {
                *last = (now, std::time::Instant::now());
            }
            last.1.elapsed() > Duration::from_millis(300)
        }
    })
    .await;
    rig.gate.close();
    rig.wait_for_count("the cut", 1, |stats| &stats.cut_total)
        .await;
    let sent = with_timeout(flood).await.unwrap();
    let (received, end) = client.read_to_end().await;
    assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    assert!(received.len() < sent, "{} of {sent} bytes", received.len());
    rig.stop().await;
}

#[tokio::test]
async fn epochs_never_go_back() {
    let rig = Rig::start();
    rig.gate.set(open(3)).unwrap();
    assert!(rig.gate.set(open(2)).is_err());
    assert_eq!(rig.gate.epoch(), Epoch(3));
    rig.stop().await;
}
