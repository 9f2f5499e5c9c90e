//! The sidecar's commands, and the contents of an epoch's release.

use std::collections::BTreeMap;
use std::path::PathBuf;

use pgha_core::{ClusterId, Epoch, Generation, MemberName};
use serde::{Deserialize, Serialize};

use crate::message::EmptyCause;
use crate::message::event::Secret;

/// A command from the sidecar. The guard refuses commands below the highest epoch that it has seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GuardCommand {
    /// The running standby is about to be promoted for this epoch, or the running primary continues
    /// under it. Promote only after the guard has answered [`Assumed`](super::Event::Assumed): only
    /// then does the board's deadline apply.
    Assume(PrimaryEpoch),
    /// The sidecar has the secret of this epoch and makes the release itself.
    Ack {
        /// As in [`EmptyReport`](super::EmptyReport).
        epoch: Epoch,
    },
    /// Kill everything now.
    Empty {
        /// The epoch that the sidecar acts for.
        epoch: Epoch,
    },
    /// Exit once the tree is empty and its epoch is released.
    Quit,
    /// The members have changed: send the current epoch's release to this route from now on.
    Route {
        /// The current epoch.
        epoch: Epoch,
        /// Where the release goes.
        route: ReleaseRoute,
    },
    /// A signal for the postmaster.
    Signal {
        /// The epoch that the sidecar acts for.
        epoch: Epoch,
        /// The signal to send.
        signal: PostmasterSignal,
    },
    /// The promotion announced by `Assume` was never requested. The tree is a standby again, and no
    /// deadline applies. The guard drops the epoch's secret, so the lease can only expire.
    StandDown {
        /// The epoch that was assumed.
        epoch: Epoch,
    },
    /// Start a postmaster.
    Start(Start),
}

impl GuardCommand {
    /// The command's name, as used in [`Refused`](super::Event::Refused).
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Ack { .. } => "ack",
            Self::Assume(_) => "assume",
            Self::Empty { .. } => "empty",
            Self::Quit => "quit",
            Self::Route { .. } => "route",
            Self::Signal { .. } => "signal",
            Self::StandDown { .. } => "stand_down",
            Self::Start(_) => "start",
        }
    }
}

/// The epoch of a primary, and what it takes to release it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryEpoch {
    /// The epoch, which the board's deadline must be for. Each start as primary has its own.
    pub epoch: Epoch,
    /// The epoch's secret.
    pub secret: Secret,
    /// Where the release goes.
    pub route: ReleaseRoute,
}

/// How to start a postmaster. Paths are absolute: the guard works from the root directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The `postgres` binary.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<String>,
    /// Its whole environment: it inherits nothing of the guard's own.
    pub env: BTreeMap<String, String>,
    /// Its working directory.
    pub cwd: PathBuf,
    /// The file for standard output and error. It is appended to, and created with mode 0600.
    pub log_path: PathBuf,
    /// The role in which it starts.
    pub role: StartRole,
}

/// The role in which a postmaster starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartRole {
    /// The primary of an epoch, under the deadline that the board gives for it.
    Primary(PrimaryEpoch),
    /// A standby, which needs no lease.
    Standby {
        /// The epoch that the member has adopted.
        epoch: Epoch,
    },
}

impl StartRole {
    /// The role's epoch.
    pub const fn epoch(&self) -> Epoch {
        match self {
            Self::Primary(PrimaryEpoch { epoch, .. }) | Self::Standby { epoch } => *epoch,
        }
    }
}

/// A signal that the postmaster understands (PostgreSQL manual, 19.5 "Shutting Down the Server").
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PostmasterSignal {
    /// SIGINT: terminates sessions, then checkpoints.
    Fast,
    /// SIGQUIT: no checkpoint; crash recovery at the next start.
    Immediate,
    /// SIGHUP: read the configuration again.
    Reload,
    /// SIGTERM: waits for the sessions to disconnect.
    Smart,
}

/// A member that a release is sent to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The member's name.
    pub name: MemberName,
    /// Its gRPC address, `host:port`.
    pub address: String,
}

/// What the guard needs to have an epoch released when no sidecar is left to do it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseRoute {
    /// The cluster the epoch belongs to.
    pub cluster_id: ClusterId,
    /// The generation of that cluster.
    pub generation: Generation,
    /// The member that holds the epoch.
    pub holder: MemberName,
    /// The members that the release goes to.
    pub peers: Vec<Peer>,
}

/// The input of `pgha release`. It comes on standard input, never in arguments or environment,
/// which other users of the host can see.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseNote {
    /// Whose epoch it was, and where the release goes.
    #[serde(flatten)]
    pub route: ReleaseRoute,
    /// The epoch that is over.
    pub epoch: Epoch,
    /// Proof that no process of the tree can run any more.
    pub secret: Secret,
    /// Time from detecting the cause until SIGKILL had been sent to every process of the tree.
    pub seen_to_fenced_us: u64,
    /// Time from detecting the cause until no process of the tree could run.
    pub seen_to_empty_us: u64,
    /// Why the tree was emptied.
    #[serde(deserialize_with = "EmptyCause::of_any_version")]
    pub cause: EmptyCause,
}
