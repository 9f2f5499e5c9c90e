//! How much WAL each slot keeps.

use std::time::Duration;

use pgha_core::Lsn;

use super::{Session, SessionError};

/// On a replica WAL counts up to the position of replay: no checkpoint removes what comes after it.
const POSITION: &str = "SELECT pg_catalog.pg_is_in_recovery() AS is_replica,
    CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn()
    ELSE pg_catalog.pg_current_wal_lsn() END AS lsn, redo_lsn FROM pg_catalog.pg_control_checkpoint()";
const SLOTS: &str =
    "SELECT slot_name, active, restart_lsn FROM pg_catalog.pg_get_replication_slots()
    WHERE restart_lsn IS NOT NULL";

/// The WAL that PostgreSQL cannot remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptWal {
    /// Whether it is a replica.
    pub is_replica: bool,
    /// The present position.
    pub end: Lsn,
    /// Where crash recovery would begin.
    pub redo: Lsn,
    /// The slots that keep any.
    pub slots: Vec<KeepingSlot>,
}

/// A slot that keeps WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeepingSlot {
    /// Its name.
    pub name: String,
    /// Whether it has a reader.
    pub is_read: bool,
    /// How much it keeps.
    pub bytes: u64,
    /// From where on.
    pub from: Lsn,
}

impl Session {
    /// Asks what keeps WAL.
    pub async fn kept_wal(&self, limit: Duration) -> Result<KeptWal, SessionError> {
        let position = self.rows(POSITION, limit).await?;
        let end: Lsn = position.one()?.required("lsn")?;
        let mut kept = KeptWal {
            is_replica: position.one()?.flag("is_replica"),
            end,
            redo: position.one()?.required("redo_lsn")?,
            slots: Vec::new(),
        };
        for row in self.rows(SLOTS, limit).await?.iter() {
            let from: Lsn = row.required("restart_lsn")?;
            kept.slots.push(KeepingSlot {
                name: row.required("slot_name")?,
                is_read: row.flag("active"),
                bytes: from.bytes_behind(end),
                from,
            });
        }
        Ok(kept)
    }
}
