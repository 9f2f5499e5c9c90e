//! What a twin has to know of the server that it follows, or copies.

use std::collections::BTreeMap;

use super::SHORT;
use crate::session::{Session, SessionError};

impl Session {
    /// The limits that a standby of this server needs, and that of its slots.
    pub async fn limits_in_force(&self) -> Result<BTreeMap<String, u32>, SessionError> {
        let sql = "SELECT name, setting FROM pg_settings WHERE name IN ('max_connections', 'max_worker_processes', \
                   'max_wal_senders', 'max_prepared_transactions', 'max_locks_per_transaction', 'max_replication_slots')";
        let rows = self.rows(sql, SHORT).await?;
        rows.iter()
            .map(|row| Ok((row.required("name")?, row.required("setting")?)))
            .collect()
    }

    /// Whether this standby streams.
    pub async fn streams(&self) -> Result<bool, SessionError> {
        // Before version 19 the status says so from the login on.
        let sql = "SELECT status FROM pg_stat_wal_receiver WHERE latest_end_lsn IS NOT NULL";
        let status = self.value(sql, SHORT).await?;
        Ok(status.as_deref() == Some("streaming"))
    }

    /// `wal_level`, and how many slots there are.
    pub async fn level_and_slots(&self) -> Result<(String, u32), SessionError> {
        let sql =
            "SELECT current_setting('wal_level') AS level, count(*) FROM pg_replication_slots";
        let rows = self.rows(sql, SHORT).await?;
        Ok((
            rows.one()?.required("level")?,
            rows.one()?.required("count")?,
        ))
    }
}
