//! Why a job failed, grouped by what to do next.

use std::path::PathBuf;
use std::time::Duration;

use pgha_data::config::QuoteError;
use pgha_data::control::ControlError;
use pgha_data::files::FileError;
use pgha_data::marker::{JobKind, LeftoverError, MarkerError};

/// A failed job. The marker shows whether the data directory is still usable: the job removes the
/// marker if it changed nothing.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// The sidecar cancelled the job.
    #[error("{kind} was cancelled")]
    Cancelled {
        /// The job.
        kind: JobKind,
    },
    /// The job made no progress.
    #[error("{kind} made no progress for {limit:?} and was terminated; last output: {tail}")]
    Stalled {
        /// The job.
        kind: JobKind,
        /// How long pgha waited.
        limit: Duration,
        /// Its last output.
        tail: String,
    },
    /// The disk is full. Another source would not help.
    #[error(
        "{kind} ran out of disk space; free up space (old data directories end in .aside-N) or enlarge the disk: {tail}"
    )]
    DiskFull {
        /// The job.
        kind: JobKind,
        /// Its last output.
        tail: String,
    },
    /// The source refused, is unreachable or disconnected. Another source may work, or the same one
    /// later.
    #[error("{kind} failed: the source is unreachable or closed the connection: {tail}")]
    Source {
        /// The job.
        kind: JobKind,
        /// Its last output.
        tail: String,
    },
    /// The source has reached its limit of WAL senders or replication slots.
    #[error(
        "{kind} failed: the source has reached {parameter}; run `pgha-ctl doctor` to see how to \
         raise it: {tail}"
    )]
    SourceFull {
        /// The job.
        kind: JobKind,
        /// The limit.
        parameter: &'static str,
        /// Its last output.
        tail: String,
    },
    /// `pg_rewind` cannot repair the directory: clone it.
    #[error("cannot rewind ({reason}); a re-clone is required")]
    NotRewindable {
        /// Why not.
        reason: String,
    },
    /// `initdb` needs an empty data directory.
    #[error(
        "cannot run initdb: {} is not empty ({what}) and was left unchanged; empty it, or set \
         postgres.data_dir to a different directory", data_dir.display()
    )]
    NotEmpty {
        /// The data directory.
        data_dir: PathBuf,
        /// What the directory contains.
        what: String,
    },
    /// Any other failure of the binary.
    #[error("{kind} failed ({status}): {tail}")]
    Failed {
        /// The job.
        kind: JobKind,
        /// The exit status.
        status: String,
        /// Its last output.
        tail: String,
    },
    /// The setup after `initdb` failed. The next attempt starts from an empty cluster.
    #[error("setup after initdb failed; the database will be reinitialized at the next start: {0}")]
    PostInit(#[source] Box<Self>),
    /// The job's task panicked or was aborted.
    #[error("{kind} was aborted: {reason}")]
    Aborted {
        /// The job.
        kind: JobKind,
        /// Why.
        reason: String,
    },
    /// The data directory could not be inspected.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// A process of an earlier sidecar still works on the directory.
    #[error(transparent)]
    Leftover(#[from] LeftoverError),
    /// The marker could not be written or removed.
    #[error(transparent)]
    Marker(#[from] MarkerError),
    /// A binary failed to start, or a file operation failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// An option value cannot be quoted.
    #[error(transparent)]
    Quote(#[from] QuoteError),
}

const DISK_FULL: [&str; 2] = ["No space left on device", "Disk quota exceeded"];

/// Messages from libpq and PostgreSQL's tools when the source is unreachable, refuses or
/// disconnects.
const SOURCE_ERRORS: [&str; 12] = [
    "could not connect to server",
    "connection to server",
    // Version 13 does not name the server that refuses.
    "error: FATAL:",
    "server closed the connection",
    "could not receive data",
    "could not read COPY data",
    "could not send replication command",
    "could not initiate base backup",
    "terminating connection",
    "the database system is",
    "replication slot",
    "lost connection",
];

/// Classifies a failure by the last output of the binary, which runs under `LC_ALL=C`.
pub(crate) fn classify(kind: JobKind, status: String, tail: String) -> JobError {
    let contains_any = |words: &[&str]| words.iter().any(|word| tail.contains(word));
    // The server's message may be in any language, but it names the parameter.
    let mut limits = ["max_wal_senders", "max_replication_slots"].into_iter();
    let reached = limits.find(|it| kind == JobKind::Clone && tail.contains(it));
    if contains_any(&DISK_FULL) {
        JobError::DiskFull { kind, tail }
    } else if let Some(parameter) = reached {
        JobError::SourceFull {
            kind,
            parameter,
            tail,
        }
    } else if contains_any(&SOURCE_ERRORS) {
        JobError::Source { kind, tail }
    } else {
        JobError::Failed { kind, status, tail }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_disk_full_from_source_errors() {
        let classified =
            |tail: &str| classify(JobKind::Clone, "exit status: 1".into(), tail.into());
        let full = "pg_basebackup: error: could not write to file \"x\": No space left on device";
        assert!(matches!(classified(full), JobError::DiskFull { .. }));
        let away = "pg_basebackup: error: connection to server at \"127.0.0.1\", port 1 failed";
        assert!(matches!(classified(away), JobError::Source { .. }));
        let refused = "pg_basebackup: error: FATAL:  password authentication failed";
        assert!(matches!(classified(refused), JobError::Source { .. }));
        let full = "pg_basebackup: error: FATAL:  number of requested standby connections exceeds max_wal_senders";
        let text = classified(full).to_string();
        assert!(text.contains("has reached max_wal_senders"), "{text}");
        let own = "2026-11-22 [7] FATAL:  could not access the status of transaction 0";
        assert!(matches!(classified(own), JobError::Failed { .. }));
        assert!(matches!(
            classified("something else"),
            JobError::Failed { .. }
        ));
    }
}
