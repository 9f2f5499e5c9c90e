//! Queries for a server that has paused at its recovery target.

use std::time::Duration;

use pgha_postgres::{Session, SessionError};

/// When the last transaction that this standby replayed was committed.
pub(crate) async fn last_replay_timestamp(
    session: &Session,
    limit: Duration,
) -> Result<Option<String>, SessionError> {
    let sql = "SELECT pg_catalog.pg_last_xact_replay_timestamp()::pg_catalog.timestamptz(0)";
    session.value(sql, limit).await
}

/// Whether this standby holds an access exclusive lock for an open transaction, which blocks all
/// reads of that table.
pub(crate) async fn has_locked_tables(
    session: &Session,
    limit: Duration,
) -> Result<bool, SessionError> {
    let sql = "SELECT count(*) > 0 FROM pg_catalog.pg_locks \
               WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock' AND granted";
    Ok(session.value(sql, limit).await?.as_deref() == Some("t"))
}
