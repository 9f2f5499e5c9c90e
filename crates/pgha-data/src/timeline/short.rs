//! Keeps the WAL of a timeline that began and ended within one segment available to standbys.
//!
//! A WAL sender reads the end of a timeline from the next timeline's file. With archiving on, a
//! promotion renames the last file of the timeline that it ends to `.partial`. If that is also its
//! first file, a standby on the timeline before it could never stream again.

use std::fs::{self, File};
use std::path::Path;

use pgha_core::{Lsn, TimelineId};

use crate::files::{At, FileError, write_atomically};
use crate::segment::{segment_bytes, segment_name};

/// After the promotion that ended `timeline`, puts its renamed segment back if it is the one in which
/// the timeline `began`.
pub fn keep_first_segment(
    data_dir: &Path,
    timeline: TimelineId,
    began: Lsn,
) -> Result<(), FileError> {
    let wal = data_dir.join("pg_wal");
    let Some(bytes) = segment_bytes(&wal) else {
        return Ok(());
    };
    let name = segment_name(timeline, began, bytes);
    let [partial, temporary] =
        ["partial", "new"].map(|suffix| wal.join(format!("{name}.{suffix}")));
    if !partial.exists() {
        return Ok(());
    }
    // An incomplete segment must never be archived under its plain name.
    write_atomically(&wal.join(format!("archive_status/{name}.done")), b"")?;
    // Not a hard link, because PostgreSQL recycles both files.
    let copied = fs::copy(&partial, &temporary).and_then(|_| File::open(&temporary)?.sync_all());
    let placed = copied.and_then(|()| fs::rename(&temporary, wal.join(name)));
    placed
        .inspect_err(|_| drop(fs::remove_file(&temporary)))
        .at("copy", &partial)
}
