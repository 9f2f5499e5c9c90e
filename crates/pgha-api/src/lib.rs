//! What others see of a member: the gRPC services, the HTTP port with its health checks, metrics and page.

#![allow(
    missing_docs,
    reason = "the sidecar alone uses this, and most names say all there is to say"
)]

pub mod grpc;
pub mod http;
pub mod services;
#[cfg(test)]
#[allow(dead_code, reason = "the tests of the lease use all of it")]
#[path = "../../pgha-node/src/single_member.rs"]
mod single_member;

/// For tests: what a data member reports first.
#[cfg(test)]
fn begun(name: &str) -> pgha_core::report::MemberReport {
    use pgha_core::{Addresses, Member, MemberKind, Nonce, RaftId};
    let addresses = Addresses::default();
    let member = Member::new(MemberKind::Data, RaftId(1), "s1".into(), addresses);
    pgha_core::report::MemberReport::begun(name.into(), &member, Nonce(1))
}
