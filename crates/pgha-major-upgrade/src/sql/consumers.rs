//! User-defined logical slots during a major upgrade. A slot's positions are specific to its
//! server, so the other version gets a new slot of the same name.

use pgha_core::Lsn;
use pgha_data::config::quote_literal;
use pgha_postgres::session::logical::{LONG_TIMEOUT, SHORT_TIMEOUT, USER_SLOTS};
use pgha_postgres::session::{Session, SessionError};

/// A user-defined logical slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Consumer {
    /// Its name.
    pub slot: String,
    /// Its consumer has every commit before this position.
    pub confirmed: Lsn,
    database: String,
    plugin: String,
}

/// Lists the user-defined logical slots.
pub(crate) async fn consumers(session: &Session) -> Result<Vec<Consumer>, SessionError> {
    let sql = format!("SELECT slot_name, database, plugin, confirmed_flush_lsn FROM {USER_SLOTS}");
    let rows = session.rows(&sql, SHORT_TIMEOUT).await?;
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

/// Creates a slot that matches one on another server. It decodes changes from now on.
pub(crate) async fn create_slot_like(
    session: &Session,
    consumer: &Consumer,
) -> Result<(), SessionError> {
    // From PostgreSQL 17 on the replicas keep copies of such a slot.
    let follows = if session.version().major >= 17 {
        ", failover => true"
    } else {
        ""
    };
    let (slot, plugin) = (
        quote_literal(&consumer.slot)?,
        quote_literal(&consumer.plugin)?,
    );
    let sql = format!("SELECT pg_create_logical_replication_slot({slot}, {plugin}{follows})");
    session
        .connect_to_database(&consumer.database, SHORT_TIMEOUT)
        .await?
        .query(&sql, LONG_TIMEOUT)
        .await
        .map(drop)
}

/// Advances the slot of this name so that it skips all commits before `to`.
pub(crate) async fn advance_consumer_slot(
    session: &Session,
    consumer: &Consumer,
    to: Lsn,
) -> Result<(), SessionError> {
    let sql = format!(
        "SELECT pg_replication_slot_advance(slot_name, '{to}') FROM {USER_SLOTS} AND slot_name = {} AND confirmed_flush_lsn < '{to}'",
        quote_literal(&consumer.slot)?
    );
    session.query(&sql, LONG_TIMEOUT).await.map(drop)
}

impl Consumer {
    /// The database whose changes it gets.
    pub(crate) fn database(&self) -> &str {
        &self.database
    }
}
