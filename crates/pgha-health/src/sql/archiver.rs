//! The progress of WAL archiving.

use std::time::Duration;

use pgha_postgres::session::{Session, SessionError};

/// WAL that waits to be archived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Waiting {
    /// The next file to archive.
    pub file: String,
    /// How long it has been waiting.
    pub seconds: u64,
    /// The number of files archived so far.
    pub archived: u64,
    /// Whether the last attempt failed. PostgreSQL counts neither a hang nor a missing command.
    pub has_failed: bool,
}

/// Returns `None` unless this server archives and has a file to archive.
pub(crate) async fn waiting(
    session: &Session,
    limit: Duration,
) -> Result<Option<Waiting>, SessionError> {
    let sql = "SELECT left(name, -6) AS file, greatest(extract(epoch FROM now() - modification), 0)::int8 AS seconds,
        archived_count, last_failed_time > coalesce(last_archived_time, '-infinity') AS has_failed
        FROM pg_stat_get_archiver(), pg_ls_archive_statusdir() WHERE name LIKE '%.ready'
        AND (current_setting('archive_mode') = 'always' OR current_setting('archive_mode') = 'on' AND NOT pg_is_in_recovery())
        ORDER BY modification, name LIMIT 1";
    let rows = session.rows(sql, limit).await?;
    let Some(row) = rows.first() else {
        return Ok(None);
    };
    Ok(Some(Waiting {
        file: row.required("file")?,
        seconds: row.required("seconds")?,
        archived: row.required("archived_count")?,
        has_failed: row.flag("has_failed"),
    }))
}
