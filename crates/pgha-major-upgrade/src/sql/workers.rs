//! Monitors the workers of a migration's subscription, and finds out why they fail. PostgreSQL has
//! no view of their errors.

use std::pin::pin;

use bytes::Bytes;
use futures_util::SinkExt as _;
use pgha_postgres::session::logical::SHORT_TIMEOUT;
use pgha_postgres::session::{Session, SessionError};

use super::PINNED_SETTINGS;
use super::subscribe::OWN_SUBSCRIPTIONS;

/// This much of the end of the server's log is read.
const LOG_BYTES: u32 = 256 << 10;

/// The state of a migration's subscription.
#[derive(Clone, Debug, Default)]
pub(crate) struct Workers {
    /// The tables that are not copied yet.
    pub waiting: u64,
    /// All tables.
    pub tables: u64,
    /// How often a worker has failed. PostgreSQL counts that since version 15.
    pub errors: u64,
    /// The table and the process ID of each worker. The apply worker has table 0.
    pub running: Vec<(u32, u32)>,
}

/// The state of this database's subscription.
pub(crate) async fn workers(session: &Session) -> Result<Workers, SessionError> {
    let errors = match session.version().major {
        15.. => {
            "(SELECT sum(value::bigint) FROM pg_stat_subscription_stats t, jsonb_each_text(to_jsonb(t)) \
                 WHERE subid = s.oid AND key LIKE '%error_count')"
        }
        _ => "0",
    };
    let sql = format!(
        "SELECT (SELECT count(*) FROM pg_subscription_rel WHERE srsubid = s.oid AND srsubstate NOT IN ('r', 's')) AS waiting, \
         (SELECT count(*) FROM pg_subscription_rel WHERE srsubid = s.oid) AS tables, {errors} AS errors, coalesce(relid, 0) AS relid, pid \
         FROM (SELECT subid, relid, pid FROM pg_stat_subscription) AS w, {OWN_SUBSCRIPTIONS} AND w.subid = s.oid"
    );
    let rows = session.rows(&sql, SHORT_TIMEOUT).await?;
    let running = rows.iter().filter(|row| row.text("pid").is_some());
    let running = running.map(|row| Ok((row.required("relid")?, row.required("pid")?)));
    Ok(Workers {
        waiting: rows.one()?.required("waiting")?,
        tables: rows.one()?.required("tables")?,
        errors: rows.one()?.required("errors")?,
        running: running.collect::<Result<_, SessionError>>()?,
    })
}

/// PostgreSQL's error for a worker that fails: from its log if this session may read that, else by
/// repeating the copy of a table.
pub(crate) async fn worker_error(
    session: &Session,
    source: &Session,
) -> Result<Option<String>, SessionError> {
    let tail = format!(
        "SELECT encode(pg_read_binary_file(path, greatest(size - {LOG_BYTES}, 0), {LOG_BYTES}), 'escape') \
         FROM coalesce(pg_current_logfile('stderr'), '/proc/self/fd/2') AS path, pg_stat_file(path) WHERE size > 0"
    );
    let log = session.value(&tail, SHORT_TIMEOUT).await.ok().flatten();
    if let Some(error) = log.and_then(|log| worker_errors(&log).pop()) {
        return Ok(Some(error));
    }
    let sql = format!(
        "SELECT srrelid::regclass FROM pg_subscription_rel, {OWN_SUBSCRIPTIONS} AND srsubid = s.oid AND srsubstate = 'd' \
         AND NOT EXISTS (SELECT FROM pg_stat_subscription WHERE relid = srrelid)"
    );
    for table in session.rows(&sql, SHORT_TIMEOUT).await?.first_column() {
        let sessions = [source, session];
        for visited in sessions {
            visited
                .query(&format!("BEGIN; {PINNED_SETTINGS}"), SHORT_TIMEOUT)
                .await?;
        }
        let copied = copy_table(session, source, &table).await;
        for visited in sessions {
            visited.query("ROLLBACK", SHORT_TIMEOUT).await?;
        }
        if let Some(error) = copied
            .as_ref()
            .err()
            .and_then(tokio_postgres::Error::as_db_error)
        {
            return Ok(Some(format!("table {table}: {}", error.message())));
        }
    }
    Ok(None)
}

async fn copy_table(
    session: &Session,
    source: &Session,
    table: &str,
) -> Result<u64, tokio_postgres::Error> {
    let mut rows = pin!(
        source
            .client()
            .copy_out(&format!("COPY {table} TO STDOUT"))
            .await?
    );
    let mut sink = pin!(
        session
            .client()
            .copy_in::<_, Bytes>(&format!("COPY {table} FROM STDIN"))
            .await?
    );
    sink.send_all(&mut rows).await?;
    sink.finish().await
}

/// The errors with which logical replication workers have exited, each with the context that names
/// its table.
pub(crate) fn worker_errors(log: &str) -> Vec<String> {
    let lines: Vec<_> = log.lines().collect();
    let error = |(at, line): (usize, &&str)| {
        let (_, exit) = line.split_once("LOG:  background worker \"logical replication")?;
        let (pid, _) = exit.split_once("(PID ")?.1.split_once(") exited")?;
        let is_own = |prefix: &str| {
            prefix
                .split(|c: char| !c.is_ascii_digit())
                .any(|number| number == pid)
        };
        let mut own = lines[..at]
            .iter()
            .rev()
            .filter_map(|line| line.split_once(":  "))
            .filter(|(prefix, _)| is_own(prefix));
        let mut context = String::new();
        loop {
            match own.next()? {
                (prefix, text) if prefix.ends_with("ERROR") => {
                    return Some(format!("{text}{context}"));
                }
                // What follows the name of the table may hold the values of a row.
                (prefix, text) if prefix.ends_with("CONTEXT") => {
                    context = format!(" ({})", text.split(':').next()?);
                }
                (prefix, _) if prefix.ends_with("FATAL") || prefix.ends_with("LOG") => return None,
                _ => {}
            }
        }
    };
    lines.iter().enumerate().filter_map(error).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_only_errors_of_exited_workers() {
        let log = "[7001] ERROR:  duplicate key\n[7001] DETAIL:  Key (secret)\n[7001] CONTEXT:  COPY t, line 1: \"secret\"\n\
                   [17001] ERROR:  syntax error\n\
                   [9] LOG:  background worker \"logical replication worker\" (PID 7001) exited with exit code 1\n\
                   [7002] FATAL:  terminating\n\
                   [9] LOG:  background worker \"logical replication apply worker\" (PID 7002) exited with exit code 1\n";
        assert_eq!(worker_errors(log), ["duplicate key (COPY t, line 1)"]);
    }
}
