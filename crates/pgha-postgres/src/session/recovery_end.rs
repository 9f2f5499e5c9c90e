//! Finds the first transaction ID of a new primary. The IDs of lost transactions are assigned
//! again, so `pg_xact_status` is right about the previous primary's transactions only below it.

use std::time::Duration;

use pgha_core::continuity::RecoveryEnd;

use super::{Session, SessionError};

/// Two statements, so that the snapshot is taken after the position is read.
const REPLAYED: &str = "\
SELECT pg_catalog.pg_last_wal_replay_lsn() AS lsn;
SELECT pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot()) AS xid
WHERE pg_catalog.pg_is_in_recovery()";

/// Only a shutdown or end-of-recovery checkpoint is its own redo point.
const STARTUP_CHECKPOINT: &str = "\
SELECT checkpoint_lsn AS lsn,
 (pg_catalog.split_part(next_xid, ':', 1)::bigint << 32) + pg_catalog.split_part(next_xid, ':', 2)::bigint AS xid
FROM pg_catalog.pg_control_checkpoint() WHERE checkpoint_lsn = redo_lsn";

impl Session {
    /// What holds if recovery ends at the current replay position. `None` on a primary.
    pub(super) async fn replayed(
        &self,
        limit: Duration,
    ) -> Result<Option<RecoveryEnd>, SessionError> {
        let results = self.query(REPLAYED, limit).await?;
        let Some(snapshot) = results.get(1).and_then(|rows| rows.first()) else {
            return Ok(None);
        };
        Ok(Some(RecoveryEnd {
            lsn: results[0].one()?.optional("lsn")?.unwrap_or_default(),
            first_xid: snapshot.required("xid")?,
        }))
    }

    /// How a server that was started as primary left recovery. `None` after its next checkpoint.
    pub async fn startup_checkpoint(
        &self,
        limit: Duration,
    ) -> Result<Option<RecoveryEnd>, SessionError> {
        let rows = self.rows(STARTUP_CHECKPOINT, limit).await?;
        let Some(row) = rows.first() else {
            return Ok(None);
        };
        Ok(Some(RecoveryEnd {
            lsn: row.required("lsn")?,
            first_xid: row.required("xid")?,
        }))
    }
}
