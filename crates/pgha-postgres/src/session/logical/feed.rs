//! The side that is followed: its schema stands still, all of its tables are published, and slots keep their changes.

use std::time::Duration;

use pgha_data::config::quote_literal;
use tokio_postgres::error::SqlState;

use super::{Database, LONG, NAME, SHORT};
use crate::session::{Session, SessionError};

const GUARD: &str = include_str!("guard.sql");
const AGAIN: Duration = Duration::from_millis(200);

/// Published tables on which PostgreSQL would refuse `UPDATE` and `DELETE`: nothing names their rows.
pub(super) const KEYLESS: &str = "pg_class c WHERE relkind = 'r' AND relpersistence = 'p' AND c.oid >= 16384 \
     AND relreplident <> 'f' AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indimmediate \
     AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident ELSE false END)";

impl Session {
    /// Refuses changes of the schema in all databases from now on, and waits for transactions that may have made one.
    pub async fn freeze_schemas(&self, say: &(dyn Fn(String) + Sync)) -> Result<(), SessionError> {
        for database in self.databases().await? {
            let session = self.visit(&database.name, SHORT).await?;
            if !session.is_fed().await? {
                session.query(GUARD, SHORT).await?;
            }
        }
        // The guard acts where there is such a slot. This one keeps no WAL.
        self.make_slot(NAME, "pg_create_physical_replication_slot($1)")
            .await?;
        let now = self.value("SELECT clock_timestamp()", SHORT).await?;
        let older = format!(
            "SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend' AND xact_start < {} ORDER BY xact_start",
            quote_literal(&now.unwrap_or_default())?
        );
        while let Some(pid) = self.value(&older, SHORT).await? {
            say(format!(
                "it waits for the transaction of process {pid} on the primary, which began before"
            ));
            tokio::time::sleep(AGAIN).await;
        }
        Ok(())
    }

    /// Publishes all tables of this session's database. No statement of the users fails because of that.
    pub async fn publish_all(&self, say: &(dyn Fn(String) + Sync)) -> Result<(), SessionError> {
        let sql = format!(
            "SELECT c.oid::regclass AS name, format('INSERT INTO {NAME}.keyless VALUES (%s, %L) ON CONFLICT DO NOTHING; \
             ALTER TABLE %s REPLICA IDENTITY FULL', c.oid, relreplident, c.oid::regclass) AS statement FROM {KEYLESS}"
        );
        self.alter_each(&sql, say).await?;
        let is_there = format!("SELECT FROM pg_publication WHERE pubname = '{NAME}'");
        if !self.has_any(&is_there).await? {
            let create = format!("CREATE PUBLICATION {NAME} FOR ALL TABLES");
            self.query(&create, SHORT).await?;
        }
        Ok(())
    }

    /// Runs statements that lock a table. Each waits only for a moment, as the users' statements queue behind it.
    async fn alter_each(
        &self,
        query: &str,
        say: &(dyn Fn(String) + Sync),
    ) -> Result<(), SessionError> {
        for row in self.rows(query, SHORT).await?.iter() {
            let statement: String = row.required("statement")?;
            let statement = format!("SET LOCAL lock_timeout = '100ms'; {statement}");
            while let Err(error) = self.query(&statement, SHORT).await {
                if !error.is_code(&SqlState::LOCK_NOT_AVAILABLE) {
                    return Err(error);
                }
                let name = row.text("name").unwrap_or_default();
                say(format!(
                    "it waits for a lock on {name} in database {}",
                    self.database
                ));
                tokio::time::sleep(AGAIN * 5).await;
            }
        }
        Ok(())
    }

    /// Makes the slot that feeds this session's database of a server of that version, unless it is there. That waits for the
    /// transactions that write now.
    pub async fn make_feed(&self, database: &Database, major: u32) -> Result<(), SessionError> {
        let call = "pg_create_logical_replication_slot($1, 'pgoutput')";
        self.make_slot(&database.slot_for(major), call).await
    }

    /// Makes the slot for a standby of a twin, unless it is there.
    pub async fn make_twin_slot(&self, name: &str) -> Result<(), SessionError> {
        self.make_slot(name, "pg_create_physical_replication_slot($1, true)")
            .await
    }

    async fn make_slot(&self, name: &str, call: &str) -> Result<(), SessionError> {
        let name = quote_literal(name)?;
        let sql = format!(
            "SELECT {} WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = {name})",
            call.replace("$1", &name)
        );
        self.query(&sql, LONG).await.map(drop)
    }

    /// The first of these slots that is gone, or whose WAL is.
    pub async fn lost_slot(&self, slots: &[String]) -> Result<Option<String>, SessionError> {
        let sql =
            "SELECT slot_name FROM pg_replication_slots WHERE wal_status IS DISTINCT FROM 'lost'";
        let kept = self.rows(sql, SHORT).await?.first_column();
        Ok(slots.iter().find(|slot| !kept.contains(slot)).cloned())
    }

    /// Drops the slots that `is_meant` chooses, and disconnects their readers.
    pub async fn drop_slots_that(
        &self,
        is_meant: impl Fn(&str) -> bool,
    ) -> Result<(), SessionError> {
        let names = self
            .rows("SELECT slot_name FROM pg_replication_slots", SHORT)
            .await?;
        let mut names = names.first_column();
        names.retain(|name| is_meant(name));
        self.drop_slots(&names, SHORT).await
    }

    /// Whether this session's database has what [`Self::freeze_schemas`] makes.
    pub async fn is_fed(&self) -> Result<bool, SessionError> {
        let sql = format!(
            "SELECT FROM pg_namespace WHERE nspname = '{NAME}' AND nspowner::regrole::text = 'pgha_sidecar'"
        );
        self.has_any(&sql).await
    }

    /// Removes all that a change of version has made. This session's database is the last, so that it shows unfinished work.
    pub async fn remove_feeds(&self, say: &(dyn Fn(String) + Sync)) -> Result<(), SessionError> {
        let databases = self.databases().await?;
        // While tables are published, a new one without a key could not be updated. So the slots, and with them the guard, go
        // after the publications.
        for database in &databases {
            let session = self.visit(&database.name, SHORT).await?;
            session.unsubscribe().await?;
            session
                .query(&format!("DROP PUBLICATION IF EXISTS {NAME}"), SHORT)
                .await?;
        }
        self.drop_slots_that(super::is_own_slot).await?;
        let restore = format!(
            "SELECT c.oid::regclass AS name, format('ALTER TABLE %s REPLICA IDENTITY %s', c.oid::regclass, \
             CASE identity WHEN 'n' THEN 'NOTHING' ELSE 'DEFAULT' END) AS statement \
             FROM {NAME}.keyless JOIN pg_class c ON c.oid = relation WHERE relreplident = 'f'"
        );
        for database in databases.iter().rev() {
            let session = self.visit(&database.name, SHORT).await?;
            if session.is_fed().await? {
                session.alter_each(&restore, say).await?;
                session
                    .query(&format!("DROP SCHEMA {NAME} CASCADE"), SHORT)
                    .await?;
            }
        }
        Ok(())
    }
}
