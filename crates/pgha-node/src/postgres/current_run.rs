//! Facts about the current run of PostgreSQL.

use pgha_core::Mono;
use pgha_core::continuity::RecoveryEnd;
use pgha_postgres::session::WalPositions;
use pgha_proxy::Postmaster;

/// Reset at each start of PostgreSQL.
#[derive(Clone, Debug, Default)]
pub struct CurrentRun {
    /// The length of PostgreSQL's log before this run.
    pub log_start: u64,
    /// Set once a test login has passed through the gate.
    pub postmaster: Option<Postmaster>,
    /// The postmaster's start time in microseconds since 1970.
    pub started_at: Option<i64>,
    /// On a primary: how it left recovery, if that is known exactly.
    pub recovery_end: Option<RecoveryEnd>,
    /// On a primary: its latest WAL positions, and when the query for them was sent.
    pub wal: Option<(Mono, WalPositions)>,
    /// The server-wide `synchronous_commit`, once it has been read.
    pub synchronous_commit: Option<String>,
    /// See [`pgha_core::report::Standbys::opted_out`].
    pub opted_out: Option<String>,
}
