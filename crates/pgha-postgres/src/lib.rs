//! Drives a PostgreSQL server: initdb, probes, promotion, streaming, base backups and pg_rewind.
//! [`pgha_data`] handles its files, and the guard spawns the postmaster.

mod dsn;
mod initdb;
pub mod job;
pub mod pooler_rules;
pub mod private_processes;
mod remote;
pub mod session;
pub mod slot_sync;
mod source;

use std::time::Duration;

pub use dsn::Dsn;
pub use initdb::{InitdbOptions, PostInit, initdb};
pub use job::{Job, JobError, Progress};
pub use remote::{LibpqTls, TlsStream, certificate_problem};
pub use session::{Probe, Session, SessionError, SessionOptions};
pub use source::{
    SourceError, SourceOptions, SourceProbe, advance_source_slot, check_source_login,
    drop_source_slot, probe_source,
};

/// How long pgha waits for a checkpoint.
pub const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(600);
