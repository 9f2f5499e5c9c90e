//! Everything that pgha does with a local PostgreSQL: initialise it, probe it, promote it, have it follow, clone and rewind. What
//! there is on its disk is in [`pgha_data`], and passed on here. The guard spawns the postmaster itself.

pub mod copies;
mod dsn;
mod initdb;
pub mod job;
pub mod pooler_rules;
mod remote;
pub mod session;
pub mod shadow_processes;
mod source;

use std::time::Duration;

pub use dsn::Dsn;
pub use initdb::{Fill, InitdbOptions, initdb};
pub use job::{Job, JobError, Progress};
pub use pgha_data::*;
pub use remote::turns_members_away;
pub use session::{Probe, Session, SessionError, SessionOptions, asks_for_password};
pub use source::{
    SourceAnswer, SourceError, SourceOptions, advance_source_slot, ask_source, drop_source_slot,
    log_in_to_source,
};

/// How long pgha waits for a checkpoint.
pub const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(600);
