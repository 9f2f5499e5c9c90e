//! What the node has to know about logical replication: the databases, the slots of a major
//! upgrade, and when the users' consumers have caught up.

use std::time::Duration;

use pgha_core::Lsn;
use tokio::time::{Instant, sleep};

use super::{Session, SessionError};

/// The name of the schema, publication and triggers, and the prefix of slot and subscription names.
pub const OBJECT_NAME: &str = "pgha_upgrade";

/// For statements that wait for the users' transactions, or read their tables.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

/// For statements that read catalogs, or change a row of them.
pub const SHORT_TIMEOUT: Duration = Duration::from_secs(60);

/// The users' logical slots, as the end of a query after `FROM`.
pub const USER_SLOTS: &str = "pg_replication_slots s WHERE slot_type = 'logical' AND NOT temporary AND NOT starts_with(slot_name, 'pgha_upgrade')";

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A database that allows connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Database {
    /// Its name.
    pub name: String,
    /// A hash of the name, for use in slot names. The OID would not do: before PostgreSQL 15,
    /// `pg_upgrade` changes it.
    key: String,
}

impl Database {
    /// The name of the slot that replicates this database during a migration.
    pub fn migration_slot(&self) -> String {
        self.slot_for(0)
    }

    /// The name of the slot that replicates this database to a server of version `major`.
    pub fn slot_for(&self, major: u32) -> String {
        format!("{OBJECT_NAME}_to{major}_{}", self.key)
    }

    /// The name of the slot that activates the schema guard until the replication slot exists.
    pub fn first_slot(&self) -> String {
        format!("{OBJECT_NAME}_first_{}", self.key)
    }
}

/// Whether the slot belongs to a major upgrade.
pub fn is_own_slot(name: &str) -> bool {
    name.starts_with(OBJECT_NAME)
}

impl Session {
    /// The databases that allow connections, this session's first.
    pub async fn databases(&self) -> Result<Vec<Database>, SessionError> {
        let sql = "SELECT datname, left(encode(sha256(convert_to(datname, 'UTF8')), 'hex'), 16) AS key FROM pg_database \
                   WHERE datallowconn AND datconnlimit <> -2 ORDER BY datname <> current_database(), datname";
        let rows = self.rows(sql, SHORT_TIMEOUT).await?;
        let databases = rows.iter().map(|row| {
            Ok(Database {
                name: row.required("datname")?,
                key: row.required("key")?,
            })
        });
        databases.collect()
    }

    /// How far the WAL is flushed, or replayed on a standby.
    pub async fn position(&self) -> Result<Lsn, SessionError> {
        let sql = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END AS lsn";
        self.rows(sql, SHORT_TIMEOUT).await?.one()?.required("lsn")
    }

    /// Waits until the connected consumers have confirmed all WAL written so far. Returns false if
    /// none is connected or `limit` expires.
    pub async fn await_consumers(&self, limit: Duration) -> Result<bool, SessionError> {
        let (until, end) = (Instant::now() + limit, self.position().await?);
        let sql =
            format!("SELECT bool_and(confirmed_flush_lsn >= '{end}') FROM {USER_SLOTS} AND active");
        loop {
            match self.value(&sql, limit).await?.as_deref() {
                Some("f") if Instant::now() < until => sleep(POLL_INTERVAL).await,
                have_all => return Ok(have_all == Some("t")),
            }
        }
    }
}
