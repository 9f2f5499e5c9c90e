//! One cheap query that shows whether the expensive checks are worth running.

use std::time::Duration;

use pgha_postgres::session::collation::{COLLATION_RECORD, DATABASE_COLLATIONS};
use pgha_postgres::session::{Session, SessionError};

/// What [`precheck`] returns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Precheck {
    /// The server is a standby.
    pub in_recovery: bool,
    /// Whether its sessions can hold back vacuum: it is the primary, or has `hot_standby_feedback`
    /// on.
    pub can_block_vacuum: bool,
    /// How many pages PostgreSQL itself has read with a wrong checksum.
    pub checksum_failures: u64,
    /// A value that changes whenever the stored collation record or a database's default collation
    /// does.
    pub collations: String,
    /// The WAL senders in use, and `max_wal_senders`.
    pub senders: (u32, u32),
    /// The replication slots in use, and `max_replication_slots`.
    pub slots: (u32, u32),
}

/// See [`Precheck`].
pub async fn precheck(session: &Session, limit: Duration) -> Result<Precheck, SessionError> {
    let sql = format!(
            "SELECT pg_is_in_recovery() AS in_recovery, current_setting('hot_standby_feedback')::bool AS feedback,
            (SELECT sum(pg_stat_get_db_checksum_failures(oid)) FROM (SELECT oid FROM pg_database UNION ALL SELECT 0) AS d) AS failures,
            (SELECT count(*) FROM pg_stat_get_wal_senders()) AS senders, current_setting('max_wal_senders') AS senders_max,
            (SELECT count(*) FROM pg_get_replication_slots()) AS slots, current_setting('max_replication_slots') AS slots_max,
            concat(hashtext({COLLATION_RECORD}), (SELECT string_agg(DISTINCT name, '') FROM ({DATABASE_COLLATIONS}) AS d)) AS collations"
        );
    let rows = session.prepared_rows(("pgha_glance", &sql), limit).await?;
    let row = rows.one()?;
    Ok(Precheck {
        in_recovery: row.flag("in_recovery"),
        can_block_vacuum: !row.flag("in_recovery") || row.flag("feedback"),
        checksum_failures: row.optional("failures")?.unwrap_or_default(),
        collations: row.required("collations")?,
        senders: (row.required("senders")?, row.required("senders_max")?),
        slots: (row.required("slots")?, row.required("slots_max")?),
    })
}
