//! The parts of a report from which the Raft leader ends an epoch and elects the next primary.

use serde::{Deserialize, Serialize};

use crate::journal::TimedStep;
use crate::lineage::Position;
use crate::{Epoch, Lsn, MemberName};

/// A member's final WAL position, reported in answer to a Revoke once it can receive no more WAL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalPosition {
    /// The epoch that the Revoke began, adopted on disk.
    pub epoch: Epoch,
    /// Raft index of the Revoke.
    pub index: u64,
    /// What the data directory holds.
    pub position: Position,
    /// Whether it was the primary of the epoch that ended, with nothing lost.
    pub former_primary: bool,
    /// Whether its PostgreSQL is running. A former primary can then continue without a restart.
    pub running: bool,
    /// WAL to replay at a restart, in bytes, where known.
    pub redo_bytes: Option<u64>,
    /// Whether the end of WAL was read from the files. If so for a former primary, any member with
    /// as much WAL has everything.
    #[serde(default)]
    pub end_is_exact: bool,
    /// A former primary that is back after a planned stop. It is preferred, because only it has the
    /// rows of unlogged tables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped_cleanly: bool,
}

/// What a member knows about the lease as a voter.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GrantReport {
    /// The epoch that this is about.
    pub epoch: Epoch,
    /// The voter has received no renewal within the failover timeout.
    pub silent: bool,
    /// It would be `silent` without `failover_delay_ms`.
    #[serde(default, skip_serializing_if = "crate::member::is_false")]
    pub is_overdue: bool,
    /// The holder proved that no process of its epoch is left.
    pub released: Option<ReleaseNote>,
    /// The highest flush position that the holder reported.
    pub flush_lsn: Option<Lsn>,
    /// Whether `flush_lsn` covers everything that the holder ever reported to this voter. If so and
    /// it is absent, the voter never granted the epoch.
    #[serde(default)]
    pub remembers: bool,
    /// Whether this voter's newest grant is for the epoch, lapsed or not.
    #[serde(default)]
    pub promised: bool,
}

/// The details of a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseNote {
    /// What made the holder stop.
    pub why: String,
    /// End of WAL of a clean shutdown.
    pub shutdown_lsn: Option<Lsn>,
    /// The timings of the steps `seen`, `fenced` and `released`.
    pub steps: Vec<TimedStep>,
}

/// A request from the Raft leader that a candidate fetch WAL from another member before its
/// promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    /// Raft index of the Revoke.
    pub index: u64,
    /// The member that fetches.
    pub member: MemberName,
    /// The member that has the WAL but must not become primary.
    pub from: MemberName,
}

impl WalPosition {
    /// Whether it is from the former primary, whose PostgreSQL still runs.
    pub const fn is_running_primary(&self) -> bool {
        self.former_primary && self.running
    }
}
