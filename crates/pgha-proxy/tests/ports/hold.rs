//! Connections that wait, are served later, or are refused.

use std::time::Duration;

use crate::common::{
    Behavior, Client, GSSAPI, Rig, SSL, Server, TIMEOUT, is_being_connected_to, open, startup,
    wait_until, with_timeout,
};
use pgha_proxy::Route;

const SHORT: Duration = Duration::from_millis(200);

#[tokio::test]
async fn hold_timeout_reports_the_reason() {
    let rig = Rig::start();
    rig.hold_for(SHORT);
    let mut client = Client::begin_login(rig.read_write).await;
    client
        .expect_error(&["\0C57P03\0", "nobody is primary yet"])
        .await;
    client.expect_close().await;
    assert_eq!(rig.count(|stats| &stats.refused_total), 1);
    rig.wait_for_held(0).await;
    rig.stop().await;
}

#[tokio::test]
async fn encryption_is_declined_before_the_error_is_sent() {
    let rig = Rig::start();
    rig.hold_for(SHORT);
    let mut client = Client::connect(rig.read_write).await;
    assert_eq!(client.request_encryption(GSSAPI).await, b'N');
    assert_eq!(client.request_encryption(SSL).await, b'N');
    client.send(&startup()).await;
    assert!(client.error().await.contains("57P03"));
    client.expect_close().await;
    rig.stop().await;
}

#[tokio::test]
async fn a_client_that_insists_on_encryption_is_closed() {
    let rig = Rig::start();
    rig.hold_for(SHORT);
    let mut client = Client::connect(rig.read_write).await;
    assert_eq!(client.request_encryption(SSL).await, b'N');
    client.send(&[22, 3, 1, 0, 2, 1, 0]).await;
    client.expect_close().await;
    rig.stop().await;
}

#[tokio::test]
async fn nothing_is_answered_while_held_and_then_the_server_answers() {
    let rig = Rig::start();
    let server = Server::start(Behavior::Normal).await;
    let mut client = Client::begin_login(rig.read_write).await;
    rig.wait_for_held(1).await;
    assert!(
        client.stream.try_read(&mut [0]).is_err(),
        "answered while held"
    );
    rig.serve(1, server.address);
    client.expect_login().await;
    assert_eq!(client.query("hello").await, "hello");
    rig.wait_for_held(0).await;
    rig.wait_for_count("the session", 1, |stats| &stats.sessions_now)
        .await;
    rig.stop().await;
}

#[tokio::test]
async fn a_route_without_an_open_gate_of_its_epoch_holds() {
    let rig = Rig::start();
    let server = Server::start(Behavior::Normal).await;
    rig.route(|routes| {
        routes.epoch = pgha_core::Epoch(2);
        routes.session_epoch = routes.epoch;
        routes.read_write = Route::Local {
            postgres: rig.postmaster(server.address),
        };
    });
    rig.gate.set(open(1)).unwrap();
    let mut client = Client::begin_login(rig.read_write).await;
    rig.wait_for_held(1).await;
    assert_eq!(server.connections(), 0);
    rig.gate.set(open(2)).unwrap();
    client.expect_login().await;
    rig.stop().await;
}

#[tokio::test]
async fn a_server_that_fails_before_its_first_answer_is_not_seen_by_the_client() {
    for behavior in [Behavior::Closes, Behavior::ShutsDown] {
        let (rig, server) = Rig::primary(behavior).await;
        let mut client = Client::begin_login(rig.read_write).await;
        wait_until("a second try", || server.connections() >= 2).await;
        server.set_behavior(Behavior::Normal);
        client.expect_login().await;
        assert!(rig.count(|stats| &stats.attempts_failed_total) >= 2);
        rig.stop().await;
    }
}

#[tokio::test]
async fn a_silent_server_is_left_for_the_next_primary() {
    let rig = Rig::start();
    let silent = Server::start(Behavior::Silent).await;
    let good = Server::start(Behavior::Normal).await;
    rig.serve(1, silent.address);
    let mut client = Client::begin_login(rig.read_write).await;
    wait_until("the first packet", || silent.packets().len() == 1).await;
    rig.serve(2, good.address);
    client.expect_login().await;
    rig.stop().await;
}

/// Simulates a host that is down and does not even refuse connections: with a full backlog, the
/// kernel drops them.
#[tokio::test]
async fn an_unreachable_member_is_left_for_the_next_primary() {
    // The attempt never times out here, so the client is served only if it is abandoned.
    let rig = Rig::with_limits(|limits| limits.connect_timeout = 10 * TIMEOUT);
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let unreachable = socket.listen(1).unwrap();
    let address = unreachable.local_addr().unwrap();
    let mut filling = Vec::new();
    while let Ok(Ok(stream)) = tokio::time::timeout(
        Duration::from_millis(100),
        tokio::net::TcpStream::connect(address),
    )
    .await
    {
        filling.push(stream);
    }
    let good = Server::start(Behavior::Normal).await;
    rig.forward(1, address);
    let mut client = Client::begin_login(rig.read_write).await;
    wait_until("an attempt", || is_being_connected_to(address)).await;
    rig.serve(2, good.address);
    client.expect_login().await;
    rig.stop().await;
}

#[tokio::test]
async fn startup_is_retried_after_declined_encryption() {
    let (rig, server) = Rig::primary(Behavior::DeclinesThenCloses).await;
    let mut client = Client::connect(rig.read_write).await;
    assert_eq!(client.request_encryption(SSL).await, b'N');
    server.set_behavior(Behavior::Normal);
    client.send(&startup()).await;
    client.expect_login().await;
    let packets = server.packets();
    // Request and startup message on the first connection, the startup message alone on the next.
    assert_eq!(packets.len(), 3);
    assert_eq!(packets[1], packets[2]);
    rig.stop().await;
}

#[tokio::test]
async fn declined_encryption_leads_to_a_plain_session() {
    let (rig, server) = Rig::primary(Behavior::DeclinesEncryption).await;
    let mut client = Client::connect(rig.read_write).await;
    assert_eq!(client.request_encryption(GSSAPI).await, b'N');
    assert_eq!(client.request_encryption(SSL).await, b'N');
    client.send(&startup()).await;
    client.expect_login().await;
    assert_eq!(server.connections(), 1);
    rig.stop().await;
}

#[tokio::test]
async fn garbage_and_silence_are_closed() {
    let rig = Rig::with_limits(|limits| limits.startup_timeout = SHORT);
    let garbage: [&[u8]; 3] = [b"GET / HTTP/1.0\r\n\r\n", &[0, 0, 0, 3], &[0x7f; 64]];
    for bytes in garbage {
        let mut client = Client::connect(rig.read_write).await;
        client.send(bytes).await;
        // Unread data makes the kernel reset. A close or a reset is fine; a response is not.
        assert_eq!(client.read_to_end().await.0, b"");
    }
    let mut slow = Client::connect(rig.read_write).await;
    slow.send(&startup()[..7]).await;
    slow.expect_close().await;
    rig.wait_for_count("rejections", 4, |stats| &stats.rejected_total)
        .await;
    rig.stop().await;
}

#[tokio::test]
async fn a_startup_message_may_come_byte_by_byte() {
    let (rig, _server) = Rig::primary(Behavior::Normal).await;
    let mut client = Client::connect(rig.read_write).await;
    client.stream.set_nodelay(true).unwrap();
    for byte in startup() {
        client.send(&[byte]).await;
        tokio::task::yield_now().await;
    }
    client.expect_login().await;
    rig.stop().await;
}

#[tokio::test]
async fn a_held_client_that_leaves_is_forgotten() {
    let rig = Rig::start();
    let client = Client::begin_login(rig.read_write).await;
    rig.wait_for_held(1).await;
    drop(client);
    rig.wait_for_held(0).await;
    rig.wait_for_count("its end", 0, |stats| &stats.connections_now)
        .await;
    rig.stop().await;
}

#[tokio::test]
async fn no_more_are_held_than_allowed() {
    let rig = Rig::with_limits(|limits| limits.held_max = 1);
    let _first = Client::begin_login(rig.read_write).await;
    rig.wait_for_held(1).await;
    let mut second = Client::begin_login(rig.read_write).await;
    assert!(
        second
            .error()
            .await
            .contains("other connections are already waiting")
    );
    rig.stop().await;
}

#[tokio::test]
async fn silent_connections_are_limited_per_address() {
    let rig = Rig::with_limits(|limits| limits.startups_per_address_max = 2);
    let server = Server::start(Behavior::Normal).await;
    rig.serve(1, server.address);
    let _silent = [
        Client::connect(rig.read_write).await,
        Client::connect(rig.read_write).await,
        Client::connect(rig.read_write).await,
    ];
    // Any of them may be rejected, as their tasks run on different threads.
    rig.wait_for_count("one too many", 1, |stats| &stats.rejected_total)
        .await;
    rig.wait_for_count("both", 2, |stats| &stats.connections_now)
        .await;
    rig.stop().await;
}

#[tokio::test]
async fn connections_over_the_limit_wait_in_the_backlog() {
    let rig = Rig::with_limits(|limits| limits.connections_max = 1);
    let server = Server::start(Behavior::Normal).await;
    rig.serve(1, server.address);
    let first = Client::login(rig.read_write).await;
    let mut second = Client::begin_login(rig.read_write).await;
    drop(first);
    second.expect_login().await;
    rig.stop().await;
}

#[tokio::test]
async fn shutdown_sends_an_error_to_held_clients() {
    let rig = Rig::start();
    let mut client = Client::begin_login(rig.read_write).await;
    rig.wait_for_held(1).await;
    rig.shutdown.cancel();
    assert!(client.error().await.contains("57P03"));
    with_timeout(rig.stop()).await;
}

#[tokio::test]
async fn bind_error_names_the_port_and_setting() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let any = "127.0.0.1:0".parse().unwrap();
    let bound = pgha_proxy::Ports::bind(any, address, pgha_proxy::Limits::default());
    let error = bound.err().unwrap().to_string();
    assert!(error.contains(&address.to_string()), "{error}");
    assert!(
        error.contains("read-only") && error.contains("proxy.read_only"),
        "{error}"
    );
}
