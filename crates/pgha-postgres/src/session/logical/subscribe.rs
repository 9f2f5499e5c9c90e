//! The side that follows: one subscription in each database, which begins at an exact position of the source.

use pgha_core::Lsn;
use pgha_data::config::{Conninfo, quote_literal};

use super::{LONG, NAME, SHORT};
use crate::session::{Session, SessionError};

/// The subscriptions of this database that a change of version has made.
pub(super) const OWN: &str = "pg_subscription s WHERE starts_with(subname, 'pgha_upgrade') \
     AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";

impl Session {
    /// Whether the subscription with this number knows where it goes on.
    pub async fn is_subscribed(&self, number: u64) -> Result<bool, SessionError> {
        let sql = format!(
            "SELECT FROM {OWN} AND subname = '{NAME}_{number}' AND pg_replication_origin_progress('pg_' || s.oid, false) IS NOT NULL"
        );
        self.has_any(&sql).await
    }

    /// Subscribes this database, which has every commit of the source before `from` and none after it. The subscription is off.
    pub async fn subscribe(
        &self,
        number: u64,
        (source, slot): (&Conninfo, &str),
        from: Lsn,
    ) -> Result<(), SessionError> {
        self.unsubscribe().await?;
        let mut options = format!(
            "enabled = false, create_slot = false, copy_data = false, slot_name = '{slot}'"
        );
        if self.version.major >= 14 {
            // What the subscriber confirms is then what it has committed.
            options.push_str(", streaming = off");
        }
        // As the owner of such a table the worker would be refused.
        if self.version.major >= 16
            && self
                .has_any("SELECT FROM pg_class WHERE relforcerowsecurity")
                .await?
        {
            options.push_str(", run_as_owner = true");
        }
        let source = quote_literal(source.as_str())?;
        let create = format!(
            "CREATE SUBSCRIPTION {NAME}_{number} CONNECTION {source} PUBLICATION {NAME} WITH ({options})"
        );
        self.query(&create, LONG).await?;
        let begin =
            format!("SELECT pg_replication_origin_advance('pg_' || s.oid, '{from}') FROM {OWN}");
        self.query(&begin, SHORT).await.map(drop)
    }

    /// Lets the workers of subscriptions refresh views, on a server whose transactions are read-only.
    pub async fn let_workers_write(&self) -> Result<(), SessionError> {
        let sql = "ALTER ROLE CURRENT_USER SET default_transaction_read_only = off";
        self.query(sql, SHORT).await.map(drop)
    }

    /// Turns the subscription of this database on or off.
    pub async fn take_changes(&self, takes: bool) -> Result<(), SessionError> {
        let word = if takes { "ENABLE" } else { "DISABLE" };
        let sql = format!(
            "SELECT format('ALTER SUBSCRIPTION %I {word}', subname) FROM {OWN} AND subenabled <> {takes}"
        );
        self.run_each(&sql).await
    }

    /// Drops the subscription of this database, and leaves its source alone.
    pub async fn unsubscribe(&self) -> Result<(), SessionError> {
        let sql = format!(
            "SELECT format(statement, subname) FROM unnest(ARRAY['ALTER SUBSCRIPTION %I DISABLE', \
             'ALTER SUBSCRIPTION %I SET (slot_name = NONE)', 'DROP SUBSCRIPTION %I']) WITH ORDINALITY AS u (statement, n), \
             {OWN} ORDER BY n"
        );
        self.run_each(&sql).await
    }

    /// Gives the planner statistics of all databases: `pg_upgrade` keeps none before PostgreSQL 18, and not all since.
    pub async fn analyze_all(&self, target: Option<u32>) -> Result<(), SessionError> {
        for database in self.databases().await? {
            let session = self.visit(&database.name, SHORT).await?;
            let set = match target {
                Some(target) => format!("SET default_statistics_target = {target}"),
                None => "RESET default_statistics_target".to_owned(),
            };
            session.query(&set, SHORT).await?;
            session.query("ANALYZE", LONG).await?;
        }
        Ok(())
    }
}
