//! The session that a sidecar keeps to its own PostgreSQL, and its statements.
//!
//! The session uses the unix socket and a role of pgha's own, and stays open: when all
//! connections are in use, a new one fails, while an open one still answers within a millisecond.
//! Every query has a limit and is cancelled when it expires; the session itself stays open.

mod actions;
pub mod answer;
mod clients;
pub mod connect;
mod fork;
mod hot;
mod identify;
pub mod logical;
mod login_probe;
pub mod objects;
mod probe;
mod promote;
mod receiver;
pub mod reload;
pub mod replication;
mod roles;
mod scram;
mod slots;
pub mod sorting;
mod statistics;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use pgha_data::Version;
use tokio::task::JoinHandle;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, SimpleQueryMessage};

use answer::{Rows, split};

pub use actions::SessionFilter;
pub use answer::SessionError;
pub use answer::within;
pub use clients::CLIENTS_FILE;
pub use connect::{DATABASES, remote_options, startup_options};
pub(crate) use fork::{FORK_ROWS, parse_fork_row};
pub use fork::{ForkRowError, fork_row_name};
pub use identify::{Identified, Identity};

pub use login_probe::{LoginAnswer, asks_for_password, log_in, try_login};
pub(crate) use probe::timeline_of_walfile;
pub use probe::{Probe, Receiver, Slot, WalSender};
pub use promote::PromoteError;
pub use receiver::{CutError, EndOfWal};
pub use reload::{ReloadError, ReloadReport};
pub use slots::{LogicalPosition, SlotSpec};
pub use statistics::{Family, Found, Line, Metric, Statistics, StatisticsReader};

pub use pgha_data::config::hba::OWN_ROLE;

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
    /// The `postgres` program: it says which lines of its files it refuses.
    pub postgres: PathBuf,
    /// Shared by the sessions with these options.
    pub identified: Identified,
}

/// The kept session.
pub struct Session {
    client: Client,
    options: SessionOptions,
    /// The role that is logged in.
    role: String,
    database: String,
    version: Version,
    timeline: identify::TimelineMemory,
    databases: probe::DatabaseNames,
    cancelling: Mutex<Option<JoinHandle<()>>>,
    /// The names of the statements that PostgreSQL has prepared.
    prepared: Mutex<BTreeSet<&'static str>>,
}

impl Session {
    /// The server's version.
    pub const fn version(&self) -> Version {
        self.version
    }

    /// Whether the connection is closed: PostgreSQL ended the session, or PostgreSQL itself ended.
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

    /// Whether the session's role lost its rights since the session began. They end with the role, and one that is made anew under
    /// the same name does not bring them back.
    pub async fn has_lost_rights(&self, limit: Duration) -> bool {
        // A superuser has every role, and the first one has this number.
        let sql = "SELECT pg_catalog.pg_has_role(10::pg_catalog.oid, 'USAGE')";
        let has = self.value(sql, limit).await;
        has.is_ok_and(|has| has.as_deref() == Some("f"))
    }

    /// Runs statements and returns the rows of each. On timeout the statement is cancelled and
    /// the session stays usable.
    pub async fn query(&self, sql: &str, limit: Duration) -> Result<Vec<Rows>, SessionError> {
        match tokio::time::timeout(limit, self.send(sql)).await {
            Ok(Ok(messages)) => Ok(split(messages)),
            Ok(Err(error)) => Err(SessionError::of_query(error, self.is_closed())),
            Err(_) => {
                self.cancel_in_background();
                Err(SessionError::Silent { waited: limit })
            }
        }
    }

    /// As [`Self::query`], for statements that repeat as long as the session lives, each with a name. PostgreSQL plans them
    /// once: that takes longer than to run them.
    async fn repeat(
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
                    // The answer to an earlier try came too late.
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

    /// One such statement, whose rows are returned.
    pub async fn repeated_rows(
        &self,
        statement: (&'static str, &str),
        limit: Duration,
    ) -> Result<Rows, SessionError> {
        last(self.repeat(&[statement], limit).await?)
    }

    /// A cancel request hits whatever statement runs when it arrives, so this sends nothing new before then.
    /// If a request arrives later still, the statement that it cancelled had no effect and is sent once more.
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
            // This fails only at the end of the runtime.
            let _ = running.await;
        }
    }

    /// One statement, whose rows are returned.
    pub async fn rows(&self, sql: &str, limit: Duration) -> Result<Rows, SessionError> {
        last(self.query(sql, limit).await?)
    }

    /// One statement with one row and one column.
    pub async fn value(&self, sql: &str, limit: Duration) -> Result<Option<String>, SessionError> {
        let rows = self.rows(sql, limit).await?;
        let value = rows.first().and_then(|row| row.first_text());
        Ok(value.map(str::to_owned))
    }
}

fn last(mut results: Vec<Rows>) -> Result<Rows, SessionError> {
    let last = results.pop();
    last.ok_or_else(|| SessionError::unexpected("an answer without a result"))
}
