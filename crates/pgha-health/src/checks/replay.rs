//! Warns of the objects whose transactions `pgha proxy --replay` would not replay.

use std::error::Error;
use std::time::Duration;

use pgha_guard::clock;
use pgha_node::postgres::{STATEMENT_TIMEOUT, opened_timeline};
use pgha_postgres::session::with_timeout;
use pgha_postgres::{Session, SessionError};
use pgha_runtime::tick;
use pgha_session::{Functions, Row};
use tokio::time::Instant;
use tokio_postgres::types::{FromSql, Type};

use super::warning_about;
use crate::{HealthMonitor, sql};

const NAME: &str = "transaction replay";
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A scan reads the functions of every database, so the time between scans doubles up to this.
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(300);
const PAUSE_PER_DATABASE: Duration = Duration::from_secs(2);

pub(super) async fn watch(monitor: &HealthMonitor, session: &Session) -> Result<!, SessionError> {
    let (mut interval, mut next_scan) = (POLL_INTERVAL, Instant::now());
    let mut logged = None;
    loop {
        tick::next(POLL_INTERVAL).await;
        if !serves_replaying_proxy(monitor) {
            (interval, next_scan) = (POLL_INTERVAL, Instant::now());
            clear(monitor);
            continue;
        }
        if Instant::now() < next_scan {
            continue;
        }
        let (mut objects, databases) = (Vec::new(), sql::database_names(session).await?);
        let least = PAUSE_PER_DATABASE * u32::try_from(databases.len()).unwrap_or_default();
        for name in databases {
            match with_timeout(STATEMENT_TIMEOUT, blockers(session, &name)).await {
                Ok(found) => objects.extend(found.iter().map(|it| format!("{it} in {name}"))),
                Err(error) => objects.push(format!("possibly objects in {name} ({error})")),
            }
        }
        next_scan = Instant::now() + interval.max(least);
        interval = (interval * 2).min(SCAN_INTERVAL_MAX);
        let warning = warning_about(
            objects.into_iter(),
            "`pgha proxy --replay` does not replay transactions that use these objects",
            "make sure that the application retries those transactions after error 40001",
        );
        if let Some(warning) = warning.as_ref().filter(|_| warning != logged) {
            tracing::info!("{}", pgha_core::text::single_line(&warning.text));
        }
        logged.clone_from(&warning);
        monitor.node.findings.warn(NAME, warning);
    }
}

pub(super) fn clear(monitor: &HealthMonitor) {
    monitor.node.findings.warn(NAME, None);
}

fn serves_replaying_proxy(monitor: &HealthMonitor) -> bool {
    let node = &monitor.node;
    node.session_proxies.has_replaying_proxy(clock::now())
        && node.joined().is_some_and(|joined| {
            opened_timeline(&joined.raft.state().borrow().state, &node.config.name).is_some()
        })
}

/// A value of any type, in binary format.
struct Binary(Vec<u8>);

impl FromSql<'_> for Binary {
    fn from_sql(_: &Type, raw: &[u8]) -> Result<Self, Box<dyn Error + Send + Sync>> {
        Ok(Self(raw.to_vec()))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

/// Runs the proxy's own analysis of a database.
async fn blockers(session: &Session, database: &str) -> Result<Vec<String>, SessionError> {
    let session = session
        .connect_to_database(database, STATEMENT_TIMEOUT)
        .await?;
    session.query("SET jit = off", STATEMENT_TIMEOUT).await?;
    let read = async |sql: &str| -> Result<Vec<Row>, SessionError> {
        let rows = session.client().query(sql, &[]).await;
        let rows = rows.map_err(|error| SessionError::from_query(error, session.is_closed()))?;
        let values = |row: &tokio_postgres::Row| {
            let value = |index| row.get::<_, Option<Binary>>(index).map(|it| it.0);
            (0..row.len()).map(value).collect()
        };
        Ok(rows.iter().map(values).collect())
    };
    let [sources, dependencies] = Functions::QUERIES;
    let (sources, dependencies) = (read(sources).await?, read(dependencies).await?);
    let analyze = move || Functions::parse(&sources, &dependencies).replay_blockers();
    let found = tokio::task::spawn_blocking(analyze).await;
    found.map_err(|error| SessionError::unexpected(error.to_string()))
}
