//! The progress of WAL archiving.

use std::time::Duration;

use pgha_postgres::session::{Session, SessionError};

/// WAL that waits to be archived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// The next file to archive.
    pub file: String,
    /// The number of files archived so far.
    pub archived: u64,
    /// Whether the last attempt failed. PostgreSQL counts neither a hang nor a missing command.
    pub has_failed: bool,
}

/// Returns `None` unless this server archives and has a file to archive.
pub async fn waiting(session: &Session, limit: Duration) -> Result<Option<Waiting>, SessionError> {
    let sql = "SELECT (SELECT min(left(name, -6)) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready') AS file,
        archived_count, last_failed_time > coalesce(last_archived_time, '-infinity') AS has_failed
        FROM pg_stat_get_archiver()
        WHERE current_setting('archive_mode') = 'always' OR current_setting('archive_mode') = 'on' AND NOT pg_is_in_recovery()";
    let rows = session.rows(sql, limit).await?;
    let Some((row, file)) = rows.first().and_then(|row| Some((row, row.text("file")?))) else {
        return Ok(None);
    };
    Ok(Some(Waiting {
        file: file.to_owned(),
        archived: row.required("archived_count")?,
        has_failed: row.flag("has_failed"),
    }))
}
