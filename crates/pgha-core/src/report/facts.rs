//! Status of a member and its backups, for display. Only the measured times affect decisions, by
//! extending timeouts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A PostgreSQL parameter whose new value takes effect at the next start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingValue {
    /// What PostgreSQL runs with.
    pub running: String,
    /// The value after the next start.
    pub configured: String,
}

impl PendingValue {
    /// The name under which an installed minor version waits for a restart.
    pub const SERVER_VERSION: &str = "server_version";
}

/// A cluster-wide parameter value with which a member's PostgreSQL does not start, so it runs
/// without it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectedParameter {
    /// The value.
    pub value: String,
    /// PostgreSQL's error message.
    pub why: String,
}

/// A connection pooler of a member.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolReport {
    /// Where it listens.
    pub port: u16,
    /// The pooler routes to replicas, so a handover does not affect it.
    pub read_only: bool,
    /// The handover, by its Raft index, for which it holds its clients.
    pub paused: Option<u64>,
    /// Its clients.
    pub clients: u64,
    /// The clients that wait for a server connection.
    pub waiting: u64,
    /// Its server connections.
    pub servers: u64,
}

/// Member status that is displayed as is. `pgha-ctl status --output json` has these fields under
/// the same names.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Facts {
    /// Its disks.
    pub disks: Vec<Disk>,
    /// What still works but will soon need an operator, keyed by stable names.
    pub warnings: BTreeMap<String, Finding>,
    /// Recent round-trip time to each other member that answers, by name, in microseconds.
    pub round_trip_us: BTreeMap<String, u64>,
    /// Recent duration of an fsync in the Raft store, in microseconds. While an fsync hangs, this
    /// is how long it has lasted so far. One write to the store takes two fsyncs.
    pub fsync_us: Option<u64>,
    /// The shortest of the latest test flushes on PostgreSQL's disks, in microseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_fsync_us: Option<u64>,
    /// A primary: the shortest time in which each standby has confirmed WAL lately, in microseconds.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub commit_wait_us: BTreeMap<String, u64>,
    /// Its running PostgreSQL was verified to have pgha's `LD_PRELOAD` library loaded and active.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_preloaded: bool,
    /// Differs for each start of its sidecar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sidecar_id: Option<String>,
    /// Its sidecar waits for its turn to restart.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restarts_sidecar: bool,
    /// The port of `proxy.primary`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary_port: Option<u16>,
    /// The version of its running PostgreSQL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub postgres_version: Option<String>,
    /// The sidecar's [`MemoryResidency`], as a string.
    pub memory: Option<String>,
    /// The last times that this sidecar lost contact with a quorum while it was primary, oldest
    /// first.
    pub hiccups: Vec<Hiccup>,
}

/// A time in which no quorum answered the primary's renewals, so that its clients had to wait.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Hiccup {
    /// When it ended, by the member's clock (RFC 3339).
    pub at: String,
    /// The time between two answers of a quorum.
    pub ms: u64,
    /// The epoch in which it began.
    pub epoch: u64,
}

/// How a sidecar keeps its code in memory under memory pressure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryResidency {
    /// By `mlockall`.
    Locked,
    /// In anonymous pages, on a host without swap.
    Copied,
    /// The code may be paged out.
    Unlocked,
}

impl MemoryResidency {
    /// The name used in reports.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Locked => "locked",
            Self::Copied => "copied",
            Self::Unlocked => "unlocked",
        }
    }
}

/// Formats a measured time: `0.3 ms`, `160 ms`, `1.2 s`.
pub fn human_micros(micros: u64) -> String {
    match micros {
        0..10_000 => format!("{:.1} ms", micros as f64 / 1e3),
        10_000..1_000_000 => format!("{} ms", micros / 1000),
        _ => format!("{:.1} s", micros as f64 / 1e6),
    }
}

/// A disk of a member.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    /// What is on it: `data`, `WAL`, `tablespace OID`, `Raft store`, `backups`.
    pub holds: Vec<String>,
    /// A directory on it.
    pub path: String,
    /// Free space: what `df` shows, plus what XFS has preallocated for PostgreSQL's files.
    pub free_bytes: u64,
    /// Its size.
    pub total_bytes: u64,
    /// Free space beyond the reserve. At 0 the disk counts as full.
    pub spare_bytes: u64,
    /// The part of the reserve that the sidecar holds now. `df` shows it as used.
    pub held_bytes: u64,
    /// The time until the disk is full at the recent rate.
    pub full_in_seconds: Option<u64>,
}

/// An operator's operation on a member's local PostgreSQL. It changes no replicated state, so it is
/// not in the Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalOperation {
    /// The last entry of the log that the member had applied by then.
    pub index: u64,
    /// When, by the member's clock (RFC 3339).
    pub at: String,
    /// Who requested it.
    pub by: String,
    /// The name of the operation.
    pub kind: String,
    /// A one-sentence description.
    pub text: String,
}

/// A problem to show to operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// What is wrong, with names and values.
    pub text: String,
    /// How to fix it. Commands are in backquotes.
    #[serde(rename = "way_out")]
    pub hint: String,
}

/// What a member with a repository for backups reports.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupReport {
    /// The newest WAL file that is in the repository.
    pub archived: Option<String>,
    /// When it was seen there, in seconds since 1970.
    pub archived_at: Option<u64>,
    /// The newest tokens with which this cluster has claimed the repository.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<u64>,
    /// A primary: a restore would have every commit up to this time, in seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restorable_at: Option<u64>,
    /// A primary: the repository may have another history on its timeline.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unclaimed: bool,
    /// A primary: the backups in the repository.
    pub kept: Option<BackupSummary>,
    /// A description of the backup job that is running here.
    pub runs: Option<String>,
    /// Its last restore test.
    #[serde(rename = "proof")]
    pub restore_test: Option<RestoreTest>,
    /// Restored data that awaits an operator's confirmation.
    pub restored: Option<Restored>,
    /// Problems by name, each with its description and hint.
    #[serde(rename = "troubles")]
    pub findings: BTreeMap<String, (String, String)>,
}

/// A summary of the backups in the repository. Times are in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSummary {
    /// How many there are.
    pub count: u64,
    /// The earliest possible target of a point-in-time recovery.
    pub oldest: u64,
    /// When the newest backup started.
    pub started: u64,
    /// When the newest backup finished.
    pub ended: u64,
    /// The data size of the newest backup.
    pub bytes: u64,
    /// The size of all backups in the repository, without WAL.
    pub stored_bytes: u64,
    /// The label of the newest backup, if it has corrupt pages.
    #[serde(rename = "damaged")]
    pub corrupt: Option<String>,
    /// The label of the newest backup without corrupt pages.
    pub sound: Option<String>,
}

/// Data from a backup beside that of a member, or in its place.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Restored {
    /// The time of the last commit in it.
    pub until: String,
    /// It has taken the place of the member's data.
    pub is_placed: bool,
    /// When it was restored, in seconds since 1970. 0 before release 0.5.0.
    #[serde(skip_serializing_if = "crate::member::is_zero")]
    pub at: u64,
}

/// The result of a test restore.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreTest {
    /// When it ended, in seconds since 1970.
    pub at: u64,
    /// How long it took.
    pub seconds: u64,
    /// Why the restore failed.
    pub failed: Option<String>,
}
