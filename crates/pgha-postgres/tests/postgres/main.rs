//! Everything that this crate does, on real PostgreSQL servers.

mod common;
mod failover;
mod initdb;
mod jobs;
mod logins;
mod newer;
mod parameters;
mod quoting;
mod released;
mod sessions;
mod statistics;
mod user_changes;
mod wal;
