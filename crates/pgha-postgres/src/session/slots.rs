//! Replication slots: those of members, named by timeline and member (`pgha_t4_n2`), and the
//! logical ones of consumers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pgha_core::Lsn;
use pgha_core::decide::is_member_slot;
use tokio::time::Instant;
use tokio_postgres::error::SqlState;

use super::{Session, SessionError, SessionOptions};
use pgha_data::config::quote_literal;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A slot that should exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotSpec {
    /// Its name.
    pub name: String,
    /// WAL before this point is not needed: the member is known to have it.
    pub keep_from: Option<Lsn>,
}

/// How far the consumer of a logical slot is, and what the slot keeps for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogicalPosition {
    /// The consumer has the changes before this point.
    pub confirmed: Lsn,
    /// Rows of the catalog that were deleted by older transactions may be gone.
    pub catalog_xmin: u32,
}

impl Session {
    /// Creates the missing slots and advances each slot to its position. A new slot immediately
    /// reserves WAL from the last checkpoint or restartpoint. This also works on a standby, so the
    /// slots exist before its promotion.
    pub async fn ensure_slots(
        &self,
        wanted: &[SlotSpec],
        limit: Duration,
    ) -> Result<(), SessionError> {
        for slot in wanted {
            let name = quote_literal(&slot.name)?;
            let create = format!(
                "SELECT pg_catalog.pg_create_physical_replication_slot({name}, true) \
                 WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_replication_slots WHERE slot_name = {name})"
            );
            match self.query(&create, limit).await {
                Err(error) if !error.is_code(&SqlState::DUPLICATE_OBJECT) => return Err(error),
                Ok(_) | Err(_) => (),
            }
            if let Some(keep_from) = slot.keep_from {
                self.advance_slot(&slot.name, keep_from, limit).await?;
            }
        }
        Ok(())
    }

    /// Like [`Self::ensure_slots`], but drops stale member slots if no slot is free: a former
    /// primary still has those of its last timeline.
    pub async fn ensure_slots_evicting_stale(
        &self,
        wanted: &[SlotSpec],
        limit: Duration,
    ) -> Result<(), SessionError> {
        match self.ensure_slots(wanted, limit).await {
            Err(error) if error.is_code(&SqlState::CONFIGURATION_LIMIT_EXCEEDED) => {
                let keep = wanted.iter().map(|slot| slot.name.clone()).collect();
                self.drop_slots_except(&keep, limit).await?;
                self.ensure_slots(wanted, limit).await
            }
            done => done,
        }
    }

    /// Creates the slot `to` at the position of `from`, unless it exists. If no slot is free, drops
    /// the member slots that are not in `keep` first.
    pub async fn copy_slot(
        &self,
        from: &str,
        to: &str,
        keep: &[String],
        limit: Duration,
    ) -> Result<(), SessionError> {
        let (from, to) = (quote_literal(from)?, quote_literal(to)?);
        let sql = format!(
            "SELECT pg_catalog.pg_copy_physical_replication_slot({from}, {to}) \
             WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_replication_slots WHERE slot_name = {to})"
        );
        match self.query(&sql, limit).await {
            Err(error) if error.is_code(&SqlState::CONFIGURATION_LIMIT_EXCEEDED) => {
                self.drop_slots_except(&keep.iter().cloned().collect(), limit)
                    .await?;
                self.query(&sql, limit).await.map(drop)
            }
            done => done.map(drop),
        }
    }

    /// Releases the WAL before `to`. Never moves a slot backwards. An active slot advances
    /// automatically and is left alone.
    pub async fn advance_slot(
        &self,
        name: &str,
        to: Lsn,
        limit: Duration,
    ) -> Result<(), SessionError> {
        let name = quote_literal(name)?;
        // PostgreSQL refuses to advance a slot beyond its own end of WAL, so this asks for no more
        // than that.
        let sql = format!(
            "SELECT pg_catalog.pg_replication_slot_advance(s.slot_name, least('{to}'::pg_lsn, e.lsn)) \
             FROM pg_catalog.pg_get_replication_slots() AS s, \
              (SELECT CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn() \
                ELSE pg_catalog.pg_current_wal_flush_lsn() END AS lsn OFFSET 0) AS e \
             WHERE s.slot_name = {name} AND NOT s.active AND s.restart_lsn < '{to}'::pg_lsn"
        );
        match self.query(&sql, limit).await {
            Err(error) if !error.is_code(&SqlState::OBJECT_IN_USE) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Drops pgha's physical slots that are not in `keep`. They belong to earlier timelines or
    /// to members that have left, and would fill the disk. Disconnects a reader of such a slot,
    /// since it follows an old timeline. Never touches other slots. Returns the names.
    pub async fn drop_slots_except(
        &self,
        keep: &BTreeSet<String>,
        limit: Duration,
    ) -> Result<Vec<String>, SessionError> {
        let deadline = Instant::now() + limit;
        let sql = "SELECT slot_name FROM pg_catalog.pg_get_replication_slots() \
             WHERE slot_type = 'physical'";
        let mut dropped = Vec::new();
        for name in self.rows(sql, limit).await?.first_column() {
            if is_member_slot(&name) && !keep.contains(&name) {
                self.drop_slot(&name, deadline, limit).await?;
                dropped.push(name);
            }
        }
        Ok(dropped)
    }

    /// Drops these slots, pgha's or not, and disconnects their readers.
    pub async fn drop_slots(&self, names: &[String], limit: Duration) -> Result<(), SessionError> {
        let deadline = Instant::now() + limit;
        for name in names {
            self.drop_slot(name, deadline, limit).await?;
        }
        Ok(())
    }

    /// Drops these slots, pgha's or not, unless a client reads them.
    pub async fn drop_idle_slots(
        &self,
        names: &[String],
        limit: Duration,
    ) -> Result<(), SessionError> {
        for name in names {
            let name = quote_literal(name)?;
            let sql = format!(
                "SELECT pg_catalog.pg_drop_replication_slot(slot_name) \
                 FROM pg_catalog.pg_get_replication_slots() WHERE slot_name = {name} AND NOT active"
            );
            self.query(&sql, limit).await?;
        }
        Ok(())
    }

    /// Returns the current database name and the plugin of a logical slot.
    pub async fn logical_slot(
        &self,
        name: &str,
        limit: Duration,
    ) -> Result<Option<(String, String)>, SessionError> {
        let name = quote_literal(name)?;
        let sql = format!(
            "SELECT datname, plugin FROM pg_catalog.pg_get_replication_slots() AS s \
             JOIN pg_catalog.pg_database AS d ON d.oid = s.datoid WHERE slot_name = {name}"
        );
        let rows = self.rows(&sql, limit).await?;
        let slot = rows.first();
        let slot = slot.map(|row| Ok((row.required("datname")?, row.required("plugin")?)));
        slot.transpose()
    }

    /// Checks that a logical slot can be created in `database`, by creating a temporary one.
    pub async fn try_logical_slot(
        options: &SessionOptions,
        database: &str,
        plugin: &str,
        limit: Duration,
    ) -> Result<(), SessionError> {
        let session = Self::connect_in(options, database, limit).await?;
        let plugin = quote_literal(plugin)?;
        let sql = format!(
            "SELECT pg_catalog.pg_create_logical_replication_slot('pgha_try', {plugin}, true)"
        );
        session.query(&sql, limit).await.map(drop)
    }

    /// Creates a logical slot on a primary, in a separate session in `database`. PostgreSQL waits
    /// for all running transactions to finish. Returns the position from which a consumer receives
    /// changes.
    pub async fn create_logical_slot(
        options: &SessionOptions,
        database: &str,
        name: &str,
        plugin: &str,
        limit: Duration,
    ) -> Result<Lsn, SessionError> {
        let session = Self::connect_in(options, database, limit).await?;
        // PostgreSQL 17 and later synchronize the slot to the replicas natively.
        let failover = match session.version.major {
            ..17 => "",
            _ => ", failover => true",
        };
        let (name, plugin) = (quote_literal(name)?, quote_literal(plugin)?);
        let sql = format!(
            "SELECT lsn FROM pg_catalog.pg_create_logical_replication_slot({name}, {plugin}{failover})"
        );
        session.rows(&sql, limit).await?.one()?.required("lsn")
    }

    /// The database of each logical slot.
    pub async fn slot_databases(
        &self,
        limit: Duration,
    ) -> Result<BTreeMap<String, String>, SessionError> {
        let sql = "SELECT slot_name, datname FROM pg_catalog.pg_get_replication_slots() AS s \
                   JOIN pg_catalog.pg_database AS d ON d.oid = s.datoid";
        let rows = self.rows(sql, limit).await?;
        rows.iter()
            .map(|row| Ok((row.required("slot_name")?, row.required("datname")?)))
            .collect()
    }

    /// Advances a replica's copy of a logical slot to `to`, in a session in the slot's database that
    /// logs nothing from then on. Returns its new position, if the replica has replayed that far.
    pub async fn advance_slot_copy(
        &self,
        name: &str,
        to: Lsn,
        limit: Duration,
    ) -> Result<Option<LogicalPosition>, SessionError> {
        let name = quote_literal(name)?;
        // Otherwise each advance would write to PostgreSQL's log.
        let sql = format!(
            "SET log_min_messages = fatal; \
             SELECT pg_catalog.pg_replication_slot_advance(slot_name, least('{to}'::pg_lsn, pg_catalog.pg_last_wal_replay_lsn())) \
             FROM pg_catalog.pg_get_replication_slots() \
             WHERE slot_name = {name} AND slot_type = 'logical' AND NOT active \
              AND confirmed_flush_lsn <= least('{to}'::pg_lsn, pg_catalog.pg_last_wal_replay_lsn())"
        );
        self.query(&sql, limit).await?;
        let sql = format!(
            "SELECT catalog_xmin, confirmed_flush_lsn FROM pg_catalog.pg_get_replication_slots() \
             WHERE slot_name = {name} AND slot_type = 'logical' \
              AND confirmed_flush_lsn <= pg_catalog.pg_last_wal_replay_lsn()"
        );
        let rows = self.rows(&sql, limit).await?;
        let Some(row) = rows.first() else {
            return Ok(None);
        };
        let catalog_xmin: Option<u32> = row.optional("catalog_xmin")?;
        let confirmed = row.required("confirmed_flush_lsn")?;
        Ok(catalog_xmin.map(|catalog_xmin| LogicalPosition {
            confirmed,
            catalog_xmin,
        }))
    }

    /// Switches WAL segments until the WAL reaches `to`. A consumer may have received changes that
    /// a failover lost, beyond the end of this primary's WAL. It resumes after them, so it would
    /// never see new changes written at those positions.
    pub async fn skip_wal_to(&self, to: Lsn, limit: Duration) -> Result<(), SessionError> {
        let at = "SELECT pg_catalog.pg_current_wal_lsn() AS lsn";
        while self.rows(at, limit).await?.one()?.required::<Lsn>("lsn")? < to {
            // PostgreSQL switches segments only if the current one is not empty.
            let next = "SELECT pg_catalog.pg_create_restore_point('pgha'); SELECT pg_catalog.pg_switch_wal()";
            self.query(next, limit).await?;
        }
        Ok(())
    }

    async fn drop_slot(
        &self,
        name: &str,
        deadline: Instant,
        limit: Duration,
    ) -> Result<(), SessionError> {
        let name = quote_literal(name)?;
        let end = format!(
            "SELECT pg_catalog.pg_terminate_backend(active_pid) \
             FROM pg_catalog.pg_get_replication_slots() WHERE slot_name = {name} AND active"
        );
        let drop = format!(
            "SELECT pg_catalog.pg_drop_replication_slot(slot_name) \
             FROM pg_catalog.pg_get_replication_slots() WHERE slot_name = {name}"
        );
        loop {
            self.query(&end, limit).await?;
            match self.query(&drop, limit).await {
                Err(error)
                    if error.is_code(&SqlState::OBJECT_IN_USE) && Instant::now() < deadline =>
                {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                other => return other.map(|_| ()),
            }
        }
    }
}
