//! Addresses in `proxy.trusted_proxies` must begin with a PROXY header.

use crate::common::{Behavior, Client, Rig, SSL, Server, startup};
use pgha_core::Epoch;
use pgha_core::clients::POOLED;
use pgha_proxy::PortKind;

const HEADER: &[u8] = b"PROXY TCP4 192.0.2.7 127.0.0.1 40000 5432\r\n";

async fn trusting_loopback() -> (Rig, Server) {
    let rig =
        Rig::with_limits(|limits| limits.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()]);
    let server = Server::start(Behavior::Normal).await;
    rig.serve(1, server.address);
    (rig, server)
}

#[tokio::test]
async fn exactly_one_header_must_come_first() {
    let (rig, server) = trusting_loopback().await;
    let login = [HEADER, &startup()].concat();
    for port in [rig.read_write, rig.read_only] {
        let mut missing = Client::begin_login(port).await;
        missing
            .expect_error(&["127.0.0.1", "no PROXY header"])
            .await;
        let mut late = Client::connect(port).await;
        assert_eq!(late.request_encryption(SSL).await, b'N');
        late.send(&login).await;
        late.expect_close().await;
        let mut twice = Client::connect(port).await;
        twice.send(&[HEADER, &login].concat()).await;
        twice.expect_close().await;
    }
    assert_eq!(server.connections(), 0);
    let mut client = Client::connect(rig.read_write).await;
    client.send(&login).await;
    client.expect_login().await;
    rig.stop().await;
}

#[tokio::test]
async fn members_poolers_and_cancel_requests_need_no_header() {
    let (rig, _server) = trusting_loopback().await;
    let member = Rig::start();
    member.forward(1, rig.read_write);
    Client::login(member.read_write).await;
    rig.pooler_fence.allow(PortKind::ReadWrite, Epoch(1));
    Client::login((POOLED, rig.read_write.port()).into()).await;
    let mut client = Client::connect(rig.read_write).await;
    client.cancel(b"pid, key").await;
    rig.wait_for_count("the request", 1, |stats| &stats.cancels_total)
        .await;
    member.stop().await;
    rig.stop().await;
}
