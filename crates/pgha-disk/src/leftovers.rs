//! Cleans up files that only operators read: PostgreSQL's log, and data that was moved aside.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use pgha_core::report::Disk;
use pgha_data::swap::{clear_staging, discard_asides, list_asides, staging_dir};
use pgha_node::context::Node;
use pgha_raft::Store;

use crate::volumes::{DATA, STORE, holds};

/// The log may take the disk's size divided by this, and the rotated log as much again.
const LOG_DISK_DIVISOR: u64 = 50;
const LOG_MIN: u64 = 2 << 20;
const LOG_MAX: u64 = 1 << 30;

/// The size limit for the log on this disk.
pub(crate) fn log_limit(disk: &Disk) -> u64 {
    let part = (disk.total_bytes / LOG_DISK_DIVISOR).min(disk.spare_bytes / 4);
    part.clamp(LOG_MIN, LOG_MAX)
}

/// Moves the end of a log that is too long to `.log.old`, and empties it. PostgreSQL keeps the file
/// open, so it cannot be renamed.
pub(crate) fn rotate_log(log: &Path, limit: u64) -> io::Result<()> {
    // A link leads to a log that the host rotates.
    let length = match log.symlink_metadata() {
        // PostgreSQL has not started yet, as during the first clone.
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        metadata => metadata?.len(),
    };
    if length <= limit {
        return Ok(());
    }
    let mut file = OpenOptions::new().read(true).write(true).open(log)?;
    file.seek(SeekFrom::Start(length - limit))?;
    let mut old = OpenOptions::new();
    let old = old.write(true).create(true).truncate(true).mode(0o600);
    let copy = |mut old: File| io::copy(&mut file, &mut old);
    let copied = old.open(log.with_extension("log.old")).and_then(copy);
    // Truncate even if the copy failed: free space matters more than old log lines.
    file.set_len(0)?;
    copied.map(drop)
}

/// Lists what was moved aside on this disk and may be deleted to free space.
pub(crate) fn moved_aside(node: &Node, disk: &Disk) -> Vec<PathBuf> {
    let mut found = Vec::new();
    if let Some(server) = node.server.as_ref().filter(|_| holds(disk, DATA)) {
        let asides = list_asides(&server.layout.data_dir).unwrap_or_default();
        found.extend(asides.into_iter().map(|(_, path)| path));
        // An abandoned clone is kept so that the next one can resume it.
        found.extend(
            Some(staging_dir(&server.layout.data_dir))
                .filter(|it| node.is_serving() && it.exists()),
        );
    }
    if holds(disk, STORE) {
        found.extend(Store::removable_quarantined_dirs(&node.config.raft_dir()));
    }
    found
}

/// Deletes what [`moved_aside`] lists.
pub(crate) fn delete(node: &Node, disk: &Disk) {
    for path in moved_aside(node, disk) {
        tracing::warn!(path = %path.display(), "the disk is nearly full: deleting old data that was moved aside");
    }
    if let Some(server) = node.server.as_ref().filter(|_| holds(disk, DATA)) {
        if node.is_serving()
            && let Err(error) = clear_staging(&server.layout.data_dir)
        {
            tracing::warn!(%error, "could not remove an abandoned clone");
        }
        discard_asides(&server.layout.data_dir, 0);
    }
    if holds(disk, STORE) {
        for path in Store::removable_quarantined_dirs(&node.config.raft_dir()) {
            // The next warning names any store that could not be removed.
            let _ = fs::remove_dir_all(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_long_log_keeps_its_end_and_its_writer() {
        let directory = tempfile::tempdir().expect("a directory");
        let log = directory.path().join("postgres.log");
        rotate_log(&log, 0).expect("nothing to do");
        let writer = OpenOptions::new().append(true).create(true).open(&log);
        let mut writer = writer.expect("made");
        writer.write_all(b"first\nsecond\n").expect("written");
        rotate_log(&log, 13).expect("left alone");
        rotate_log(&log, 7).expect("shortened");
        writer.write_all(b"third\n").expect("written");
        let text = |ending| fs::read_to_string(log.with_extension(ending)).expect("there");
        assert_eq!([text("log.old"), text("log")], ["second\n", "third\n"]);
    }
}
