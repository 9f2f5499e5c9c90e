//! Races between the end of an epoch and PostgreSQL's final messages.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;

use pgha_core::{Epoch, MemberName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::super::Relay;
use super::super::flow::{Flow, FlowStatus};
use crate::gate::Permit;
use crate::limits::Limits;
use crate::relay::Visibility;
use crate::routes::{Route, Routes};
use crate::runtime::ProxyRuntime;
use crate::shared::{Shared, Wiring};
use crate::stats::Stats;

const EPOCH: Epoch = Epoch(1);
const FINAL_MESSAGE: &[u8] = b"terminating connection due to administrator command";

/// Both ends of a connection.
async fn connection() -> (TcpStream, TcpStream) {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let listener = TcpListener::bind(any).await.unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap());
    let (near, far) = tokio::join!(near, listener.accept());
    (near.unwrap(), far.unwrap().0)
}

/// What a client receives if its relay is not polled from before the server's exit until after
/// `end`.
async fn received_by_client(permit: Permit, end: impl FnOnce()) -> std::io::Result<Vec<u8>> {
    let (mut client, client_side) = connection().await;
    let (server_side, mut server) = connection().await;
    let stats = Arc::new(Stats::new(1));
    let runtime = ProxyRuntime::start(&stats, 1).unwrap();
    let relay = Relay::new(
        (client_side, server_side),
        Vec::new(),
        permit,
        Visibility::Hidden,
        &runtime.workers()[0],
    );
    server.write_all(FINAL_MESSAGE).await.unwrap();
    drop(server);
    end();
    relay.await;
    let mut received = Vec::new();
    client.read_to_end(&mut received).await.map(|_| received)
}

#[tokio::test]
async fn delivered_if_the_epoch_ends_first() {
    let routes = |epoch, read_write| Routes {
        epoch,
        session_epoch: epoch,
        read_write,
        ..Routes::hold("")
    };
    let remote = Route::Remote {
        member: MemberName::from("n2"),
        address: String::new(),
        epoch: EPOCH,
        silent: false,
    };
    let wiring = Wiring {
        gate: Arc::default(),
        admission: Arc::default(),
        routes: watch::Sender::new(Arc::new(Routes::hold(""))).subscribe(),
        cluster: Arc::default(),
    };
    let shared = Shared::new(
        wiring,
        Limits::default(),
        Arc::new(Stats::new(1)),
        Arc::default(),
    );
    shared.follow_routes(&routes(EPOCH, remote));
    let permit = shared.enter_remote(EPOCH).unwrap();
    let next = routes(EPOCH.next(), Route::Hold { why: String::new() });
    let received = received_by_client(permit, || shared.follow_routes(&next));
    assert_eq!(received.await.unwrap(), FINAL_MESSAGE);
}

/// The epoch ends between the read and the write.
#[tokio::test]
async fn kept_if_already_read() {
    let (mut server, mut server_side) = connection().await;
    let (mut client_side, mut client) = connection().await;
    server.write_all(FINAL_MESSAGE).await.unwrap();
    drop(server);
    let (mut flow, mut scratch) = (Flow::default(), [0; 64]);
    for (may_pass, expected) in [(false, FlowStatus::GateShut), (true, FlowStatus::Finished)] {
        let step = poll_fn(|cx| {
            let sockets = (&mut server_side, &mut client_side);
            match flow.pump(cx, sockets, &|| may_pass, &mut scratch, |_| {}) {
                FlowStatus::Waiting => Poll::Pending,
                step => Poll::Ready(step),
            }
        });
        assert_eq!(step.await, expected);
    }
    let mut received = Vec::new();
    client.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, FINAL_MESSAGE);
}
