//! A real guard over real process trees: shells, and PostgreSQL.

#[path = "../../examples/pgha-guard-test/protocol.rs"]
mod protocol;

mod adopted;
mod commands;
mod crash;
mod fencing;
mod postgres;
mod proc;
mod releasing;
mod sidecar;
mod standby;
mod suspension;
mod world;
