//! Care for a cluster that runs: backups, notifications, the pooler, virtual addresses, and what is wrong.

#![allow(
    missing_docs,
    reason = "the sidecar alone uses this, and most names say all there is to say"
)]

pub mod checks;
pub mod compare;
pub mod doctor;
pub mod survey;
pub mod upkeep;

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
    pgha_core::report::MemberReport::begun(name.into(), &member, Nonce(1))
}
