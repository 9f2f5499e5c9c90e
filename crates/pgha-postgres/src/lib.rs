//! Drives a PostgreSQL server: initdb, probes, promotion, streaming, base backups and pg_rewind.
//! [`pgha_data`] handles its files, and the guard spawns the postmaster.

mod dsn;
mod initdb;
pub mod job;
pub mod pooler_rules;
mod remote;
pub mod session;
pub mod shadow_processes;
pub mod slot_sync;
mod source;

use std::time::Duration;

pub use dsn::Dsn;
pub use initdb::{Fill, InitdbOptions, initdb};
pub use job::{Job, JobError, Progress};
pub use remote::turns_members_away;
pub use session::{Probe, Session, SessionError, SessionOptions, asks_for_password};
pub use source::{
    SourceAnswer, SourceError, SourceOptions, advance_source_slot, ask_source, drop_source_slot,
    log_in_to_source,
};

/// How long pgha waits for a checkpoint.
pub const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(600);
