//! Connections of a local pooler.

use crate::common::{Client, Rig};
use pgha_core::Epoch;
use pgha_core::clients::POOLED;
use pgha_proxy::PortKind;

#[tokio::test]
async fn a_pooler_reaches_a_new_primary_only_once_allowed() {
    let (primary, other, server) = Rig::pair().await;
    for rig in [&primary, &other] {
        for (kind, port) in [
            (PortKind::ReadWrite, rig.read_write),
            (PortKind::ReadOnly, rig.read_only),
        ] {
            Client::login(port).await;
            let before = server.connections();
            let mut pooler = Client::begin_login((POOLED, port.port()).into()).await;
            rig.wait_for_held(1).await;
            assert_eq!(server.connections(), before);
            rig.pooler_fence.allow(kind, Epoch(1));
            pooler.expect_login().await;
        }
    }
    other.stop().await;
    primary.stop().await;
}
