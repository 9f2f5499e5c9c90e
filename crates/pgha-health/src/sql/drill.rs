//! Queries for a failover drill.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pgha_core::clients::POOLED;
use pgha_core::drill::Application;
use pgha_core::text::single_line;
use pgha_data::config::quote_literal;
use pgha_postgres::session::{Session, SessionError};

const APPLICATIONS_MAX: usize = 10_000;

/// Lists the applications with TCP sessions on this primary. The members are excluded, and so is the
/// pooler, as it connects on demand. Optionally skips sessions younger than one second.
pub async fn applications(
    session: &Session,
    replication_user: &str,
    skip_recent: bool,
    limit: Duration,
) -> Result<Vec<Application>, SessionError> {
    let sql = format!(
        "SELECT application_name AS name, usename, host(client_addr) AS host, count(*) AS sessions, \
         bool_and(state = 'idle' AND state_change < now() - interval '1 min') AS was_idle \
         FROM pg_stat_activity WHERE client_addr <> '{POOLED}' AND usename <> {} \
         AND NOT ({skip_recent} AND backend_start > now() - interval '1 s') \
         GROUP BY 1, 2, 3 ORDER BY 1, 2, 3 LIMIT {APPLICATIONS_MAX}",
        quote_literal(replication_user)?
    );
    let rows = session.rows(&sql, limit).await?;
    let applications = rows.iter().map(|row| {
        Ok(Application {
            name: row.required("name")?,
            user: single_line(&row.required::<String>("usename")?),
            host: row.required("host")?,
            sessions: row.required("sessions")?,
            was_idle: row.flag("was_idle"),
        })
    });
    applications.collect()
}

/// A counter that grows by one with each write transaction.
pub async fn transaction_counter(session: &Session, limit: Duration) -> Result<u64, SessionError> {
    let sql = "SELECT pg_snapshot_xmax(pg_current_snapshot()) AS next";
    session.rows(sql, limit).await?.one()?.required("next")
}

/// Whether PostgreSQL writes each failed statement to its standard error, in English.
pub async fn logs_failures(session: &Session, limit: Duration) -> Result<bool, SessionError> {
    let sql = "SELECT current_setting('logging_collector') = 'off' AND current_setting('log_destination') ~ 'stderr' \
         AND NOT EXISTS (SELECT FROM pg_file_settings WHERE applied AND CASE name \
          WHEN 'lc_messages' THEN setting !~ '^(C|POSIX|en|$)' \
          WHEN 'log_min_error_statement' THEN lower(setting) IN ('log', 'fatal', 'panic') END)";
    Ok(session.value(sql, limit).await?.as_deref() == Some("t"))
}

/// Loads the library of each C function in all databases. Returns the errors by library. A standby
/// replays without them, so nothing else shows a missing one before a client calls it.
pub async fn broken_libraries(
    session: &Session,
    limit: Duration,
) -> Result<BTreeMap<String, String>, SessionError> {
    let sql = "RESET dynamic_library_path; SELECT DISTINCT probin FROM pg_proc WHERE probin IS NOT NULL AND oid >= 16384 \
               AND prolang = (SELECT oid FROM pg_language WHERE lanname = 'c')";
    let (mut tried, mut broken) = (BTreeSet::new(), BTreeMap::new());
    for database in session.databases().await? {
        let there = session.connect_to_database(&database.name, limit).await?;
        for library in there.rows(sql, limit).await?.first_column() {
            if !tried.insert(library.clone()) {
                continue;
            }
            match there
                .query(&format!("LOAD {}", quote_literal(&library)?), limit)
                .await
            {
                Err(SessionError::Server { message, .. }) => {
                    broken.insert(library, message);
                }
                loaded => drop(loaded?),
            }
        }
    }
    Ok(broken)
}
