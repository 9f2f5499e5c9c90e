//! The machine-readable role and state of a member.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What a member's PostgreSQL is to applications.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Serves writes.
    Primary,
    /// Replays the WAL of another member, or would.
    Replica,
    /// Has no PostgreSQL.
    Witness,
    /// Currently neither primary nor replica.
    #[default]
    None,
}

/// What a member is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// A primary with an open gate, or a witness.
    Running,
    /// A replica attached to the primary.
    Streaming,
    /// PostgreSQL or the member starts.
    #[default]
    Starting,
    /// Takes a base backup.
    Cloning,
    /// Rewinds the data directory.
    Rewinding,
    /// Becomes primary.
    Promoting,
    /// PostgreSQL stops.
    Stopping,
    /// PostgreSQL does not run.
    Stopped,
    /// Kept from serving writes.
    Fenced,
    /// Needs an operator.
    Failed,
    /// Does not answer.
    Unreachable,
}

/// Whether a member's replica may serve reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadStatus {
    /// No replica runs, or its data has diverged or has not been checked against the cluster's
    /// history yet.
    #[default]
    Refused,
    /// Valid but increasingly stale data: a primary serves, and the replica does not follow it.
    Behind,
    /// The cluster's data, as new as the replica can have it.
    Current,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
            Self::Witness => "witness",
            Self::None => "none",
        })
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Running => "running",
            Self::Streaming => "streaming",
            Self::Starting => "starting",
            Self::Cloning => "cloning",
            Self::Rewinding => "rewinding",
            Self::Promoting => "promoting",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Fenced => "fenced",
            Self::Failed => "failed",
            Self::Unreachable => "unreachable",
        })
    }
}

/// A member's state as shown to humans. A `fenced` replica only lacks an upstream, as during every
/// start and failover, while DBAs understand the word as a primary that was forced to stop.
pub fn state_label<'a>(role: &str, state: &'a str) -> &'a str {
    match (role, state) {
        ("replica", "fenced") => "waiting",
        _ => state,
    }
}
