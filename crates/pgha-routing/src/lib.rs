//! Optional ways for clients to reach the cluster: connection pooling with PgBouncer, and virtual
//! IP addresses.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

mod pgbouncer;
pub mod pooler;
pub mod virtual_ip;

use std::sync::Arc;

use pgha_node::context::Node;
use pgha_proxy::{Gate, Routes};
use tokio::sync::watch;

/// What the pooler and the virtual IP addresses need from their member.
pub struct Routing {
    pub node: Arc<Node>,
    pub gate: Arc<Gate>,
    pub routes: watch::Receiver<Arc<Routes>>,
    /// The Raft index of the handover for which the pooler must hold its clients.
    pub pools_paused: watch::Receiver<Option<u64>>,
}

/// The first report of a data member.
#[cfg(test)]
fn begun(name: &str) -> pgha_core::report::MemberReport {
    use pgha_core::{Addresses, Member, MemberKind, Nonce, RaftId};
    let member = Member::new(
        MemberKind::Data,
        RaftId(1),
        "s1".into(),
        Addresses::default(),
    );
    pgha_core::report::MemberReport::initial(name.into(), &member, Nonce(1))
}
