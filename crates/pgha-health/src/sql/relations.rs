//! Maps relation files to table and index names.

pub mod missing;

use std::time::Duration;

use pgha_core::TimelineId;
use pgha_data::pages::{RelationFile, WalRange};
use pgha_postgres::session::{Session, SessionError};

/// Writes out the pages that recovery has restored in memory: a crash or a base backup may have
/// left them torn on disk. A standby can do that only at a checkpoint of the primary. Until then
/// this returns the WAL whose pages may be unwritten.
pub async fn flush_recovered_pages(
    session: &Session,
    limit: Duration,
) -> Result<Option<WalRange>, SessionError> {
    let pending = "SELECT pg_is_in_recovery() AS in_recovery, timeline_id, redo_lsn, pg_last_wal_replay_lsn() AS replayed
            FROM pg_control_checkpoint() WHERE checkpoint_time <= pg_postmaster_start_time()";
    if session.value(pending, limit).await?.is_some() {
        session.checkpoint(limit).await?;
    }
    let rows = session.rows(pending, limit).await?;
    let Some(row) = rows.first().filter(|row| row.flag("in_recovery")) else {
        return Ok(None);
    };
    Ok(Some(WalRange {
        timeline: TimelineId(row.required("timeline_id")?),
        start: row.required("redo_lsn")?,
        end: row.required("replayed")?,
    }))
}

/// Describes the relation stored in `file`, such as `table public.orders in database shop`. Returns
/// `None` for a file orphaned by a crash, or not yet committed.
pub async fn relation_of(
    session: &Session,
    file: &RelationFile,
    limit: Duration,
) -> Result<Option<String>, SessionError> {
    let oid = format!(
        "pg_filenode_relation({}, {})",
        file.tablespace, file.filenode
    );
    relation(session, file.database, &oid, limit).await
}

/// Describes the relation that the SQL expression `oid` yields in `database`. A TOAST table is
/// reported as its parent table.
pub(super) async fn relation(
    session: &Session,
    database: u32,
    oid: &str,
    limit: Duration,
) -> Result<Option<String>, SessionError> {
    let sql = format!(
            "SELECT CASE WHEN c.relkind IN ('i', 'I') THEN 'index ' WHEN c.relkind = 'S' THEN 'sequence ' ELSE 'table ' END
                || coalesce(owner.oid, c.oid)::regclass
            FROM pg_class AS c LEFT JOIN pg_class AS owner ON owner.reltoastrelid = c.oid WHERE c.oid = {oid}"
        );
    if database == 0 {
        return session.value(&sql, limit).await;
    }
    let Some(name) = session.database_name(database, limit).await? else {
        return Ok(Some(format!(
            "a relation in the database with OID {database}"
        )));
    };
    let relation = session
        .connect_to_database(&name, limit)
        .await?
        .value(&sql, limit)
        .await?;
    Ok(relation.map(|relation| format!("{relation} in database {name}")))
}
