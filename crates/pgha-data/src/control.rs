//! Parses the output of `pg_controldata` (manual, "pg_controldata").

use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;
use std::{fs, io};

use pgha_core::{Lsn, SystemIdentifier, TimelineId};
use serde::{Deserialize, Serialize};

use crate::Installation;
use crate::files::{At, FileError, blocking_io};

/// `PG_CONTROL_FILE_SIZE`, versions 10 to 19.
const CONTROL_FILE_BYTES: u64 = 8192;

/// The state that PostgreSQL last wrote into its control file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterState {
    /// Just initialised, never started.
    StartingUp,
    /// Cleanly stopped as a primary.
    ShutDown,
    /// Cleanly stopped as a standby.
    ShutDownInRecovery,
    /// Was stopping when it last wrote the control file.
    ShuttingDown,
    /// In crash recovery, or interrupted in it.
    InCrashRecovery,
    /// A standby that runs, or was interrupted.
    InArchiveRecovery,
    /// A primary that runs, or crashed.
    InProduction,
}

/// Settings that a standby may not have lower than its primary (manual, 27.4.3 "Administrator's
/// Overview"): otherwise recovery pauses, or PostgreSQL refuses to start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyMinimums {
    /// `max_connections`
    pub max_connections: u32,
    /// `max_worker_processes`
    pub max_worker_processes: u32,
    /// `max_wal_senders`
    pub max_wal_senders: u32,
    /// `max_prepared_transactions`
    pub max_prepared_transactions: u32,
    /// `max_locks_per_transaction`
    pub max_locks_per_transaction: u32,
}

impl StandbyMinimums {
    /// Each parameter with its lowest allowed value.
    pub const fn limits(self) -> [(&'static str, u32); 5] {
        [
            ("max_connections", self.max_connections),
            ("max_worker_processes", self.max_worker_processes),
            ("max_wal_senders", self.max_wal_senders),
            ("max_prepared_transactions", self.max_prepared_transactions),
            ("max_locks_per_transaction", self.max_locks_per_transaction),
        ]
    }
}

/// The fields of the control file that pgha needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlData {
    /// Chosen at random by `initdb`.
    pub system_identifier: SystemIdentifier,
    /// State when last written.
    pub state: ClusterState,
    /// The latest checkpoint record.
    pub checkpoint: Lsn,
    /// Where recovery starts.
    pub redo: Lsn,
    /// Timeline of the latest checkpoint. Shortly after a promotion it is still the old one.
    pub timeline: TimelineId,
    /// The standby is consistent from here on; zero if there was no recovery.
    pub min_recovery_end: Lsn,
    /// Timeline of `min_recovery_end`; zero if there was no recovery.
    pub min_recovery_timeline: TimelineId,
    /// Whether recovery has yet to replay the end of a base backup.
    pub backup_end_required: bool,
    /// Whether data pages carry checksums.
    pub checksums: bool,
    /// The `wal_log_hints` that PostgreSQL last ran with.
    pub wal_log_hints: bool,
    /// The `wal_level` that PostgreSQL last ran with.
    pub wal_level: String,
    /// Bytes of one WAL segment file.
    pub wal_segment_bytes: u64,
    /// The lowest limits that a standby may have.
    #[serde(rename = "floor")]
    pub standby_minimums: StandbyMinimums,
}

/// The control file could not be read or understood.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The data directory could not be accessed.
    #[error(transparent)]
    File(#[from] FileError),
    /// `pg_controldata` could not be started, or was killed.
    #[error("could not run {} on {}: {reason}", program.display(), data_dir.display())]
    Run {
        /// The path of the binary.
        program: PathBuf,
        /// The data directory.
        data_dir: PathBuf,
        /// The cause of the failure.
        reason: String,
    },
    /// `pg_controldata` could not read the control file.
    #[error("pg_controldata could not read the control file: {0}")]
    Unreadable(String),
    /// The checksum of the control file does not match, so its values mean nothing.
    #[error("the control file is corrupt: {0}; re-clone or restore the data directory")]
    Corrupt(String),
    /// A line is missing.
    #[error(
        "pg_controldata output has no `{0}` line; check that its PostgreSQL version matches the data directory"
    )]
    Missing(&'static str),
    /// A line appears more than once, so its value is ambiguous.
    #[error("pg_controldata printed the line `{0}` more than once")]
    Repeated(&'static str),
    /// A line has an unexpected value.
    #[error("could not parse pg_controldata output `{key}: {value}`")]
    Value {
        /// The line's name.
        key: &'static str,
        /// Its value.
        value: String,
    },
}

impl ControlData {
    /// Runs `pg_controldata` on a data directory. Only the calling task waits for it.
    pub fn read(installation: &Installation, data_dir: &Path) -> Result<Self, ControlError> {
        let program = installation.binary("pg_controldata");
        let failed = |reason: String| ControlError::Run {
            program: program.clone(),
            data_dir: data_dir.to_owned(),
            reason,
        };
        let mut command = Command::new(&program);
        command.arg("-D").arg(data_dir).env("LC_ALL", "C");
        let output = blocking_io(|| command.output()).map_err(|error| failed(error.to_string()))?;
        let stderr = || String::from_utf8_lossy(&output.stderr).trim().to_owned();
        match output.status.code() {
            Some(0) => Self::from_output(&String::from_utf8_lossy(&output.stdout), &stderr()),
            Some(_) => Err(ControlError::Unreadable(stderr())),
            None => Err(failed(format!("{}; {}", output.status, stderr()))),
        }
    }

    /// Returns true if the control file exists and has its full length. If `pg_controldata` still
    /// cannot read it, the file is not at fault.
    pub fn is_complete(data_dir: &Path) -> Result<bool, FileError> {
        let control_file = data_dir.join("global/pg_control");
        match fs::metadata(&control_file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => Ok(found.at("inspect", &control_file)?.len() >= CONTROL_FILE_BYTES),
        }
    }

    /// Parses the output and checks it for warnings. Older versions print these to stdout, newer
    /// ones to stderr; all exit with success.
    fn from_output(values: &str, errors: &str) -> Result<Self, ControlError> {
        match errors.lines().find(|line| line.contains("warning: ")) {
            Some(warning) => Err(ControlError::Corrupt(warning.to_owned())),
            None => Self::parse(values),
        }
    }

    /// Parses what `pg_controldata` prints under `LC_ALL=C`, versions 13 to 19.
    pub fn parse(text: &str) -> Result<Self, ControlError> {
        if let Some(warning) = text.lines().find(|line| line.starts_with("WARNING")) {
            return Err(ControlError::Corrupt(warning.to_owned()));
        }
        let lines = Lines(text);
        Ok(Self {
            system_identifier: SystemIdentifier(lines.parsed("Database system identifier")?),
            state: lines.parsed("Database cluster state")?,
            checkpoint: lines.parsed("Latest checkpoint location")?,
            redo: lines.parsed("Latest checkpoint's REDO location")?,
            timeline: TimelineId(lines.parsed("Latest checkpoint's TimeLineID")?),
            min_recovery_end: lines.parsed("Minimum recovery ending location")?,
            min_recovery_timeline: TimelineId(lines.parsed("Min recovery ending loc's timeline")?),
            backup_end_required: lines.boolean("End-of-backup record required", "yes", "no")?,
            checksums: lines.parsed::<u32>("Data page checksum version")? > 0,
            wal_log_hints: lines.boolean("wal_log_hints setting", "on", "off")?,
            wal_level: lines.text("wal_level setting")?.to_owned(),
            wal_segment_bytes: lines.parsed("Bytes per WAL segment")?,
            standby_minimums: StandbyMinimums {
                max_connections: lines.parsed("max_connections setting")?,
                max_worker_processes: lines.parsed("max_worker_processes setting")?,
                max_wal_senders: lines.parsed("max_wal_senders setting")?,
                max_prepared_transactions: lines.parsed("max_prepared_xacts setting")?,
                max_locks_per_transaction: lines.parsed("max_locks_per_xact setting")?,
            },
        })
    }

    /// The highest timeline that this data directory is known to have reached while stopped.
    pub fn newest_timeline(&self) -> TimelineId {
        self.timeline.max(self.min_recovery_timeline)
    }
}

impl FromStr for ClusterState {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        Ok(match text {
            "starting up" => Self::StartingUp,
            "shut down" => Self::ShutDown,
            "shut down in recovery" => Self::ShutDownInRecovery,
            "shutting down" => Self::ShuttingDown,
            "in crash recovery" => Self::InCrashRecovery,
            "in archive recovery" => Self::InArchiveRecovery,
            "in production" => Self::InProduction,
            _ => return Err(()),
        })
    }
}

struct Lines<'a>(&'a str);

impl<'a> Lines<'a> {
    fn text(&self, key: &'static str) -> Result<&'a str, ControlError> {
        let pairs = self.0.lines().filter_map(|line| line.split_once(':'));
        let mut values = pairs.filter(|(name, _)| name.trim() == key);
        let (_, value) = values.next().ok_or(ControlError::Missing(key))?;
        match values.next() {
            None => Ok(value.trim()),
            Some(_) => Err(ControlError::Repeated(key)),
        }
    }

    fn parsed<T: FromStr>(&self, key: &'static str) -> Result<T, ControlError> {
        let value = self.text(key)?;
        value.parse().map_err(|_| ControlError::Value {
            key,
            value: value.to_owned(),
        })
    }

    fn boolean(&self, key: &'static str, yes: &str, no: &str) -> Result<bool, ControlError> {
        let value = self.text(key)?;
        if value == yes || value == no {
            return Ok(value == yes);
        }
        Err(ControlError::Value {
            key,
            value: value.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests;
