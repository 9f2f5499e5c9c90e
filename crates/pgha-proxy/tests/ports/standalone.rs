//! A standalone proxy, which connects to members' ports as any application does.

use std::net::SocketAddr;

use crate::common::{Behavior, Client, Rig, Server, startup, unused_address};
use pgha_core::{Epoch, MemberName};
use pgha_proxy::{ReadOnlyAddress, ReadOnlyTarget, Route};

fn route_to_members(rig: &Rig, epoch: u64, ports: &[SocketAddr]) {
    let reader = |port: &SocketAddr| ReadOnlyTarget {
        member: MemberName::from("member"),
        address: ReadOnlyAddress::Member { port: *port },
        weight: 1,
        is_distant: false,
    };
    rig.route(|routes| {
        routes.epoch = Epoch(epoch);
        routes.session_epoch = routes.epoch;
        routes.read_write = Route::Members {
            ports: ports.to_vec(),
            epoch: Epoch(epoch),
        };
        routes.read_only = ports.iter().map(reader).collect();
        routes.fallback_to_primary = false;
    });
}

#[tokio::test]
async fn a_member_receives_only_the_client_bytes() {
    let rig = Rig::start();
    let (former, next) = (
        Server::start(Behavior::Normal).await,
        Server::start(Behavior::Normal).await,
    );
    route_to_members(&rig, 1, &[unused_address(), former.address]);
    let mut client = Client::login(rig.read_write).await;
    assert_eq!(client.query("hello").await, "hello");
    assert_eq!(former.packets(), [startup()[4..].to_vec()]);
    // Reordering the ports within an epoch affects only new sessions.
    route_to_members(&rig, 1, &[next.address, former.address]);
    let mut other = Client::login(rig.read_write).await;
    assert_eq!(next.connections(), 1);
    assert_eq!(client.query("again").await, "again");
    route_to_members(&rig, 2, &[next.address]);
    client.expect_reset().await;
    other.expect_reset().await;
    let mut client = Client::login(rig.read_only).await;
    assert_eq!(client.query("read").await, "read");
    assert_eq!(next.queries(), ["read"]);
    rig.stop().await;
}

#[tokio::test]
async fn a_cancel_request_goes_to_the_first_member_that_takes_it() {
    let rig = Rig::start();
    let (first, second) = (
        Server::start(Behavior::Normal).await,
        Server::start(Behavior::Normal).await,
    );
    route_to_members(&rig, 1, &[unused_address(), first.address, second.address]);
    for (port, count) in [(rig.read_write, 1), (rig.read_only, 2)] {
        let mut client = Client::connect(port).await;
        client.cancel(b"pid, key").await;
        client.expect_close().await;
        rig.wait_for_count("the request", count, |stats| &stats.cancels_total)
            .await;
    }
    assert_eq!(first.connections() + second.connections(), 2);
    assert!(first.packets()[0].ends_with(b"pid, key"));
    rig.stop().await;
}
