//! The logical slots of the users. A slot holds positions of its own server, so the other version gets one of the same name.

use std::time::Duration;

use pgha_core::Lsn;
use pgha_data::config::quote_literal;
use tokio::time::{Instant, sleep};

use super::{LONG, SHORT};
use crate::session::{Session, SessionError};

const OF_USERS: &str = "pg_replication_slots s WHERE slot_type = 'logical' AND NOT temporary AND NOT starts_with(slot_name, 'pgha_upgrade')";
const LOOK: Duration = Duration::from_millis(5);

/// A logical slot of the users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// Its name.
    pub slot: String,
    /// Its consumer has every commit before this position.
    pub confirmed: Lsn,
    database: String,
    plugin: String,
}

impl Session {
    /// The logical slots of the users.
    pub async fn consumers(&self) -> Result<Vec<Consumer>, SessionError> {
        let sql =
            format!("SELECT slot_name, database, plugin, confirmed_flush_lsn FROM {OF_USERS}");
        let rows = self.rows(&sql, SHORT).await?;
        let consumers = rows.iter().map(|row| {
            Ok(Consumer {
                slot: row.required("slot_name")?,
                confirmed: row.optional("confirmed_flush_lsn")?.unwrap_or_default(),
                database: row.required("database")?,
                plugin: row.required("plugin")?,
            })
        });
        consumers.collect()
    }

    /// Makes a slot like that of another server. It has the changes from now on.
    pub async fn make_slot_like(&self, consumer: &Consumer) -> Result<(), SessionError> {
        // From PostgreSQL 17 on the replicas keep copies of such a slot.
        let follows = if self.version.major >= 17 {
            ", failover => true"
        } else {
            ""
        };
        let (slot, plugin) = (
            quote_literal(&consumer.slot)?,
            quote_literal(&consumer.plugin)?,
        );
        let sql = format!("SELECT pg_create_logical_replication_slot({slot}, {plugin}{follows})");
        self.visit(&consumer.database, SHORT)
            .await?
            .query(&sql, LONG)
            .await
            .map(drop)
    }

    /// Lets the slot of this name give no commit before `to`.
    pub async fn move_slot(&self, consumer: &Consumer, to: Lsn) -> Result<(), SessionError> {
        let sql = format!(
            "SELECT pg_replication_slot_advance(slot_name, '{to}') FROM {OF_USERS} AND slot_name = {} AND confirmed_flush_lsn < '{to}'",
            quote_literal(&consumer.slot)?
        );
        self.query(&sql, LONG).await.map(drop)
    }

    /// Waits until the consumers that are connected have confirmed all that is written. False where there is none, or where
    /// that takes longer than `limit`.
    pub async fn await_consumers(&self, limit: Duration) -> Result<bool, SessionError> {
        let (until, end) = (Instant::now() + limit, self.position().await?);
        let sql =
            format!("SELECT bool_and(confirmed_flush_lsn >= '{end}') FROM {OF_USERS} AND active");
        loop {
            match self.value(&sql, limit).await?.as_deref() {
                Some("f") if Instant::now() < until => sleep(LOOK).await,
                have_all => return Ok(have_all == Some("t")),
            }
        }
    }
}

impl Consumer {
    /// The database whose changes it gets.
    pub fn database(&self) -> &str {
        &self.database
    }
}
