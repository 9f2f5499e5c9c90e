//! How much WAL each slot retains.

use std::time::Duration;

use pgha_core::Lsn;
use pgha_postgres::session::{Session, SessionError};

/// A cancel request that arrives during a commit ends its wait for synchronous standbys, and the
/// client sees success. With such standbys the session is therefore terminated. `TRUNCATE` and
/// `DROP` are spared because they free space.
const CANCEL_WAL_WRITERS: &str = r"SELECT pid, CASE current_setting('synchronous_standby_names')
        WHEN '' THEN pg_cancel_backend(pid) ELSE pg_terminate_backend(pid) END
    FROM (SELECT DISTINCT coalesce(leader_pid, pid) AS pid FROM pg_stat_get_activity(NULL)
        WHERE datid IS NOT NULL AND backend_type <> 'walsender' AND application_name <> current_setting('application_name')
        AND wait_event_type IN ('IO', 'LWLock') AND wait_event ~* '^wal(write|insert|bufmapping|init|sync)'
        AND coalesce(query_start, xact_start, backend_start) < clock_timestamp() - interval '1 s'
        AND query !~* '^\s*(commit|end|truncate|drop)\M') AS writers";

/// On a replica WAL counts up to the position of replay: no checkpoint removes what comes after it.
const POSITION: &str = "SELECT pg_catalog.pg_is_in_recovery() AS is_replica,
    CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn()
    ELSE pg_catalog.pg_current_wal_lsn() END AS lsn, redo_lsn,
    CASE WHEN NOT pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_current_wal_insert_lsn() END AS inserted,
    pg_catalog.current_setting('archive_mode') AS archive_mode,
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_keep_size')) AS keep_bytes,
    pg_catalog.current_setting('summarize_wal', true) = 'on' AS summarizes FROM pg_catalog.pg_control_checkpoint()";
const SUMMARIZED: &str = "SELECT summarized_lsn FROM pg_catalog.pg_get_wal_summarizer_state()";
const SLOTS: &str =
    "SELECT slot_name, active, restart_lsn FROM pg_catalog.pg_get_replication_slots()
    WHERE restart_lsn IS NOT NULL";

/// The WAL that PostgreSQL cannot remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedWal {
    /// Whether the server is a replica.
    pub is_replica: bool,
    /// The current WAL position.
    pub end: Lsn,
    /// Where crash recovery would begin.
    pub redo: Lsn,
    /// On a primary, the end of the WAL including what is still in its buffers.
    pub inserted: Option<Lsn>,
    /// The oldest position that crash recovery, a slot, `wal_keep_size` or the WAL summarizer
    /// needs.
    pub needed_from: Lsn,
    /// Whether a file has to be archived before it is removed.
    pub archives: bool,
    /// The slots that retain WAL.
    pub slots: Vec<RetainingSlot>,
}

/// A slot that retains WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainingSlot {
    /// Its name.
    pub name: String,
    /// Whether a consumer is connected.
    pub is_active: bool,
    /// Bytes of WAL retained.
    pub bytes: u64,
}

/// Cancels the statements that have run for more than a second and are writing WAL. Returns their
/// process ids.
pub async fn cancel_wal_writers(
    session: &Session,
    limit: Duration,
) -> Result<Vec<String>, SessionError> {
    Ok(session
        .rows(CANCEL_WAL_WRITERS, limit)
        .await?
        .first_column())
}

/// Queries what retains WAL.
pub async fn retained_wal(session: &Session, limit: Duration) -> Result<RetainedWal, SessionError> {
    let position = session.rows(POSITION, limit).await?;
    let position = position.one()?;
    let (end, redo): (Lsn, Lsn) = (position.required("lsn")?, position.required("redo_lsn")?);
    let is_replica = position.flag("is_replica");
    let mode = position.text("archive_mode");
    let mut retained = RetainedWal {
        is_replica,
        end,
        redo,
        inserted: position.optional("inserted")?,
        needed_from: redo.min(Lsn(end.0.saturating_sub(position.required("keep_bytes")?))),
        archives: mode == Some("always") || mode == Some("on") && !is_replica,
        slots: Vec::new(),
    };
    if position.flag("summarizes") {
        let summarizer = session.rows(SUMMARIZED, limit).await?;
        let summarized = summarizer.one()?.required("summarized_lsn")?;
        retained.needed_from = retained.needed_from.min(summarized);
    }
    for row in session.rows(SLOTS, limit).await?.iter() {
        let from: Lsn = row.required("restart_lsn")?;
        retained.needed_from = retained.needed_from.min(from);
        retained.slots.push(RetainingSlot {
            name: row.required("slot_name")?,
            is_active: row.flag("active"),
            bytes: from.bytes_behind(end),
        });
    }
    Ok(retained)
}
