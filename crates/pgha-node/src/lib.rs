//! A cluster member: elects the primary together with its peers, holds or grants the lease, and
//! manages the local PostgreSQL.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

pub mod access;
pub mod adopt;
pub mod agent;
pub mod context;
pub mod discarded_wal;
pub mod facts;
pub mod findings;
#[cfg(test)]
mod fixtures;
pub mod formation;
pub mod lag;
pub mod latency;
pub mod lease;
pub mod membership;
pub mod operations;
pub mod peers;
pub mod postgres;
pub mod prewarm;
pub mod release;
pub mod reload;
pub mod rpc;
pub mod rundir;
pub mod session_proxies;
#[cfg(test)]
mod single_member;
pub mod skipped_timelines;
pub mod status;
pub mod store_rollback;
mod wake;
