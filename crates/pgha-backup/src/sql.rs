//! Queries for the primary, and for a server that runs on restored data.

use std::time::Duration;

use anyhow::{Context as _, Result};
use pgha_core::Lsn;
use pgha_node::postgres::LocalPostgres;
use pgha_postgres::{Session, SessionError};

const TIMEOUT: Duration = Duration::from_secs(5);

/// How far the local primary has flushed its WAL, and the size of a segment.
pub(crate) async fn wal_end(server: &LocalPostgres) -> Result<(Lsn, u64)> {
    let sql = "SELECT pg_catalog.pg_current_wal_flush_lsn() AS lsn, bytes_per_wal_segment AS bytes \
               FROM pg_catalog.pg_control_init()";
    let read = async {
        let rows = Session::connect(&server.session_options(), TIMEOUT)
            .await?
            .rows(sql, TIMEOUT)
            .await?;
        anyhow::Ok((rows.one()?.required("lsn")?, rows.one()?.required("bytes")?))
    };
    read.await
        .context("could not read the primary's WAL position")
}

/// Disables all subscriptions, and separates them from their slots on the publishers, which even
/// `DROP SUBSCRIPTION` would drop. Returns their names.
pub(crate) async fn detach_subscriptions(session: &Session) -> Result<Vec<String>, SessionError> {
    let sql = "SELECT datname, pg_catalog.quote_ident(subname) AS name FROM pg_catalog.pg_subscription \
               JOIN pg_catalog.pg_database d ON d.oid = subdbid";
    let mut names = Vec::new();
    for row in session.rows(sql, TIMEOUT).await?.iter() {
        let (database, name): (String, String) = (row.required("datname")?, row.required("name")?);
        let sql = format!(
            "ALTER SUBSCRIPTION {name} DISABLE; ALTER SUBSCRIPTION {name} SET (slot_name = NONE)"
        );
        session
            .connect_to_database(&database, TIMEOUT)
            .await?
            .query(&sql, TIMEOUT)
            .await?;
        names.push(format!("{name} in database {database}"));
    }
    Ok(names)
}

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
