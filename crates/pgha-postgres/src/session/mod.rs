//! The sidecar's persistent session to its own PostgreSQL, and the statements it runs.
//!
//! The session uses the Unix socket and pgha's own role, and stays open: when all connections are
//! in use a new one fails, while an open one still responds within a millisecond. Every query has a
//! timeout, which cancels the query but keeps the session.

mod actions;
mod clients;
pub mod collation;
pub mod connect;
mod fork;
mod identify;
pub mod logical;
mod login_probe;
pub mod objects;
mod prewarm;
mod probe;
mod promote;
mod receiver;
mod recovery_end;
pub mod reload;
pub mod replication;
pub mod response;
mod roles;
mod scram;
mod slots;
mod statistics;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use pgha_data::Version;
use tokio::task::{AbortHandle, JoinHandle};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, SimpleQueryMessage};

use response::{Rows, split_results};

pub use actions::SessionFilter;
pub use connect::{DEFAULT_DATABASES, remote_options, startup_options};
pub(crate) use fork::{FORK_ROWS, parse_fork_row};
pub use fork::{ForkRowError, fork_row_name, forks_in_history, store_fork_in_history};
pub use identify::{IdentifyCache, Identity};
pub use response::SessionError;
pub use response::with_timeout;

pub use login_probe::{LoginOutcome, log_in, try_login};
pub(crate) use probe::timeline_of_walfile;
pub use probe::{Probe, Receiver, Slot, WalPositions, WalSender};
pub use promote::{PromoteError, Promoted};
pub use receiver::{EndOfWal, StopReceiverError};
pub use reload::{ReloadError, ReloadReport};
pub use slots::{LogicalPosition, SlotSpec};
pub use statistics::{Family, FamilySamples, Metric, SampleRow, Statistics, StatisticsReader};

pub use pgha_data::config::hba::SIDECAR_ROLE;

/// How to reach the local PostgreSQL.
#[derive(Clone, Debug, Default)]
pub struct SessionOptions {
    /// Directory of the unix socket.
    pub socket_dir: PathBuf,
    /// Port, which names the socket.
    pub port: u16,
    /// The superuser that `initdb` made. pgha uses it if its own role is missing.
    pub superuser: String,
    /// PostgreSQL's major version.
    pub major: u32,
    /// The `postgres` binary, which reports the configuration lines that it rejects.
    pub postgres: PathBuf,
    /// The cached `IDENTIFY_SYSTEM` result, shared by all sessions with these options.
    pub identify_cache: IdentifyCache,
}

/// A persistent session to PostgreSQL.
pub struct Session {
    client: Client,
    options: SessionOptions,
    /// The role that is logged in.
    role: String,
    database: String,
    version: Version,
    timeline: identify::CachedTimeline,
    databases: probe::DatabaseNames,
    cancelling: Mutex<Option<JoinHandle<()>>>,
    /// The names of the statements that PostgreSQL has prepared.
    prepared: Mutex<BTreeSet<&'static str>>,
    /// The task that serves the connection.
    connection: Option<AbortHandle>,
    database_error: Option<String>,
}

impl Session {
    /// The server's version.
    pub const fn version(&self) -> Version {
        self.version
    }

    /// Whether the connection is closed because PostgreSQL terminated the session or exited.
    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// The role that is logged in.
    pub fn role(&self) -> &str {
        &self.role
    }

    /// The driver's client, for `COPY`. Its calls have no timeout.
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// The database that the session is in.
    pub fn database(&self) -> &str {
        &self.database
    }

    /// Whether the session's role has lost its privileges since the login. Dropping the role
    /// removes them, and recreating it under the same name does not restore them.
    pub async fn has_lost_privileges(&self, limit: Duration) -> bool {
        // A superuser has every role, and OID 10 is the bootstrap superuser.
        let sql = "SELECT pg_catalog.pg_has_role(10::pg_catalog.oid, 'USAGE')";
        let has = self.value(sql, limit).await;
        has.is_ok_and(|has| has.as_deref() == Some("f"))
    }

    /// Runs statements and returns the rows of each. On timeout the statement is cancelled and
    /// the session stays usable.
    pub async fn query(&self, sql: &str, limit: Duration) -> Result<Vec<Rows>, SessionError> {
        match tokio::time::timeout(limit, self.send(sql)).await {
            Ok(Ok(messages)) => Ok(split_results(messages)),
            Ok(Err(error)) => Err(SessionError::from_query(error, self.is_closed())),
            Err(_) => {
                self.cancel_in_background();
                Err(SessionError::Timeout { waited: limit })
            }
        }
    }

    /// Like [`Self::query`], for named statements that run repeatedly. They are prepared once,
    /// because planning them takes longer than running them.
    async fn query_prepared(
        &self,
        statements: &[(&'static str, &str)],
        limit: Duration,
    ) -> Result<Vec<Rows>, SessionError> {
        let prepared = || self.prepared.lock();
        let mut all = String::new();
        for (name, sql) in statements {
            if !prepared().contains(name) {
                match self.query(&format!("PREPARE {name} AS {sql}"), limit).await {
                    Ok(_) => {}
                    // An earlier attempt succeeded after its timeout.
                    Err(error) if error.is_code(&SqlState::DUPLICATE_PSTATEMENT) => {}
                    Err(error) => return Err(error),
                }
                prepared().insert(name);
            }
            all.extend(["EXECUTE ", name, ";"]);
        }
        self.query(&all, limit).await
    }

    /// Call this after a statement that discards the prepared statements.
    pub fn forget_prepared(&self) {
        self.prepared.lock().clear();
    }

    /// Runs one prepared statement and returns its rows.
    pub async fn prepared_rows(
        &self,
        statement: (&'static str, &str),
        limit: Duration,
    ) -> Result<Rows, SessionError> {
        last(self.query_prepared(&[statement], limit).await?)
    }

    /// Sends a query after any pending cancel request has completed, because a cancel hits
    /// whichever statement is running. If one arrives even later, the cancelled statement had no
    /// effect and is sent again.
    async fn send(&self, sql: &str) -> Result<Vec<SimpleQueryMessage>, tokio_postgres::Error> {
        self.await_cancel().await;
        match self.client.simple_query(sql).await {
            Err(error) if error.code() == Some(&SqlState::QUERY_CANCELED) => {
                self.client.simple_query(sql).await
            }
            other => other,
        }
    }

    async fn await_cancel(&self) {
        let running = self.cancelling.lock().take();
        if let Some(running) = running {
            // This fails only when the runtime shuts down.
            let _ = running.await;
        }
    }

    /// Runs one statement and returns its rows.
    pub async fn rows(&self, sql: &str, limit: Duration) -> Result<Rows, SessionError> {
        last(self.query(sql, limit).await?)
    }

    /// Runs one statement and returns its single value.
    pub async fn value(&self, sql: &str, limit: Duration) -> Result<Option<String>, SessionError> {
        let rows = self.rows(sql, limit).await?;
        let value = rows.first().and_then(|row| row.first_text());
        Ok(value.map(str::to_owned))
    }
}

fn last(mut results: Vec<Rows>) -> Result<Rows, SessionError> {
    let last = results.pop();
    last.ok_or_else(|| SessionError::unexpected("no result set"))
}
