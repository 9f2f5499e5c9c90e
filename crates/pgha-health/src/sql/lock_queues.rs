//! Statements that wait for a table while others queue behind them (manual, "Explicit Locking").

use std::time::Duration;

use pgha_data::config::quote_literal;
use pgha_postgres::session::{Session, SessionError};

use super::relations;

/// Reading `pg_locks` briefly blocks all locking, so it is read only if at least two sessions wait.
const HAS_WAITERS_SQL: &str =
    "SELECT count(*) > 1 FROM pg_stat_get_activity(NULL) WHERE wait_event = 'relation'";

/// A session queues behind a head if their lock modes conflict. It does not count if a holder also
/// blocks it, as cancelling the head would not help. The conflict matrix is the manual's, weakest
/// mode first.
const QUEUES: &str = "WITH locks AS MATERIALIZED (
        SELECT pid, database, relation, mode, granted, array_position('{AccessShareLock,RowShareLock,RowExclusiveLock,ShareUpdateExclusiveLock,
            ShareLock,ShareRowExclusiveLock,ExclusiveLock,AccessExclusiveLock}', mode) AS rank
        FROM pg_locks WHERE locktype = 'relation'
    ), conflicts (rank, others) AS (
        VALUES (1, '{8}'::int[]), (2, '{7,8}'), (3, '{5,6,7,8}'), (4, '{4,5,6,7,8}'), (5, '{3,4,6,7,8}'), (6, '{3,4,5,6,7,8}'),
            (7, '{2,3,4,5,6,7,8}'), (8, '{1,2,3,4,5,6,7,8}')
    ), held AS (
        SELECT database, relation, array_agg(DISTINCT rank) AS ranks FROM locks WHERE granted GROUP BY 1, 2
    ), heads AS (
        SELECT head.pid, database, relation, head.mode, count(*) AS behind
        FROM locks AS head JOIN locks AS next USING (database, relation) JOIN held USING (database, relation)
            JOIN conflicts ON conflicts.rank = next.rank
        WHERE NOT head.granted AND NOT next.granted AND head.rank >= 5 AND next.rank < head.rank
            AND head.rank = ANY (others) AND NOT ranks && others
        GROUP BY 1, 2, 3, 4
    )
    SELECT heads.*, usename, query_start, (
        SELECT string_agg(CASE WHEN blocker = 0 THEN 'a prepared transaction'
            ELSE format('process %s (%s, %s since %s)', blocker, coalesce(b.usename, b.backend_type), b.state, date_trunc('second', b.xact_start)) END, ', ')
        FROM (SELECT DISTINCT blocker FROM unnest(pg_blocking_pids(heads.pid)) AS blocker ORDER BY 1 LIMIT 3) AS blockers
            LEFT JOIN pg_stat_activity AS b ON b.pid = blocker
    ) AS holders
    FROM heads JOIN pg_stat_activity USING (pid) WHERE backend_type = 'client backend' ORDER BY query_start";

/// A statement at the head of a queue. Its text is left out, as it may have secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockQueue {
    /// The backend's pid.
    pub pid: i32,
    /// Its role.
    pub user: String,
    /// The lock that it waits for.
    pub mode: String,
    /// A description of the sessions that block it.
    pub holders: String,
    /// How many sessions wait only because of it.
    pub behind: u64,
    query_start: String,
    database: u32,
    relation: u32,
}

impl LockQueue {
    /// Whether both are the same wait of the same statement.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.pid, &self.query_start, self.relation)
            == (other.pid, &other.query_start, other.relation)
    }
}

/// Lists the lock queues, oldest first.
pub async fn lock_queues(
    session: &Session,
    limit: Duration,
) -> Result<Vec<LockQueue>, SessionError> {
    if session.value(HAS_WAITERS_SQL, limit).await?.as_deref() != Some("t") {
        return Ok(Vec::new());
    }
    let rows = session.rows(QUEUES, limit).await?;
    let queues = rows.iter().map(|row| {
        Ok(LockQueue {
            pid: row.required("pid")?,
            user: row.optional("usename")?.unwrap_or_default(),
            mode: row.required("mode")?,
            holders: row.optional("holders")?.unwrap_or_default(),
            behind: row.required("behind")?,
            query_start: row.optional("query_start")?.unwrap_or_default(),
            database: row.required("database")?,
            relation: row.required("relation")?,
        })
    });
    queues.collect()
}

/// Returns the name of the table that the head waits for. Falls back to the OID, as the queue may
/// have used up all connections.
pub async fn awaited_relation(session: &Session, queue: &LockQueue, limit: Duration) -> String {
    let number = queue.relation.to_string();
    let named = relations::relation(session, queue.database, &number, limit).await;
    named
        .ok()
        .flatten()
        .unwrap_or_else(|| format!("relation {number}"))
}

/// Cancels the statement if it still waits, and writes `why` into PostgreSQL's log. Returns whether
/// it did.
pub async fn cancel_head(
    session: &Session,
    queue: &LockQueue,
    why: &str,
    limit: Duration,
) -> Result<bool, SessionError> {
    let LockQueue { pid, relation, .. } = queue;
    let sql = format!(
        "SELECT pg_cancel_backend(pid) FROM pg_locks WHERE pid = {pid} AND relation = {relation} AND NOT granted"
    );
    let is_cancelled = session.value(&sql, limit).await?.as_deref() == Some("t");
    if is_cancelled {
        let raise = format!("BEGIN RAISE LOG '%', {}; END", quote_literal(why)?);
        if let Err(error) = session
            .query(&format!("DO {}", quote_literal(&raise)?), limit)
            .await
        {
            tracing::debug!(%error, "could not write the reason for cancelling a statement to the PostgreSQL log");
        }
    }
    Ok(is_cancelled)
}
