//! Where connections go, as the daemon decided.

use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use pgha_core::{Epoch, MemberName};

use crate::postmaster::Postmaster;
use crate::preamble::Origins;

/// Everything that the ports need to know about the cluster. Replaced as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Routes {
    /// The highest epoch this member knows.
    pub epoch: Epoch,
    /// Forwarded sessions of earlier epochs are terminated. Lower than `epoch` while the same
    /// primary may be reinstated.
    pub session_epoch: Epoch,
    /// The route of the read-write port.
    pub read_write: Route,
    /// The replicas that may serve the read-only port: healthy, and within the lag limit.
    pub read_only: Vec<ReadOnlyTarget>,
    /// The other replicas. They get no new reads, but may still run one that began before, so
    /// cancel requests go to them as well.
    pub unfit_to_read: Vec<ReadOnlyTarget>,
    /// How long a new connection is held while no server can serve it (`proxy.hold_ms`).
    pub hold_timeout: Duration,
    /// Whether reads go to the primary when no replica serves them (`read.fallback_to_primary`).
    pub fallback_to_primary: bool,
    /// How client addresses are preserved.
    pub origins: Origins,
    /// This host's addresses at which applications may connect; `None` for all.
    pub listen_networks: Option<Vec<IpNet>>,
}

impl Routes {
    /// The epoch of the primary that connections go to, or [`Epoch::NONE`] while there is none.
    pub const fn primary_epoch(&self) -> Epoch {
        match self.read_write {
            Route::Hold { .. } | Route::Refuse { .. } => Epoch::NONE,
            Route::Local { .. } => self.epoch,
            Route::Remote { epoch, .. } | Route::Members { epoch, .. } => epoch,
        }
    }

    /// The routes of a member that knows nothing yet: every connection is held.
    pub fn hold(why: impl Into<String>) -> Self {
        Self {
            epoch: Epoch::NONE,
            session_epoch: Epoch::NONE,
            read_write: Route::Hold { why: why.into() },
            read_only: Vec::new(),
            unfit_to_read: Vec::new(),
            hold_timeout: Duration::from_secs(10),
            fallback_to_primary: true,
            origins: Origins::default(),
            listen_networks: None,
        }
    }
}

/// The route of the read-write port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// No member is known to be primary.
    Hold { why: String },
    /// There will be no primary: the cluster follows another one. Clients do not wait.
    Refuse { why: String },
    /// This member is the primary; its gate must be open for the epoch of the routes.
    Local { postgres: Postmaster },
    /// Another member is the primary: connections go to its sidecar's read-write port.
    Remote {
        member: MemberName,
        /// `host:port` of its sidecar's read-write port.
        address: String,
        epoch: Epoch,
        /// The primary has been silent for long. A session is then terminated if the primary's host
        /// does not acknowledge sent data, because no new epoch would terminate it if only this
        /// member is cut off or no quorum is left.
        silent: bool,
    },
    /// A standalone proxy connects to members as any application does. Each member forwards to the
    /// primary, whose gate checks the traffic.
    Members {
        /// Read-write ports of members, in the order in which to try them.
        ports: Vec<SocketAddr>,
        /// The epoch of the routes. A higher one terminates the remaining sessions.
        epoch: Epoch,
    },
}

/// A replica that may serve reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadOnlyTarget {
    pub member: MemberName,
    pub address: ReadOnlyAddress,
    /// Its share of the sessions relative to the others; zero counts as one.
    pub weight: u32,
    /// It gets sessions only if the other replicas fail.
    pub is_distant: bool,
}

/// How a replica is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadOnlyAddress {
    /// This member's own PostgreSQL, subject to [`ReadOnlyAdmission`](crate::ReadOnlyAdmission).
    Local { postgres: Postmaster },
    /// `host:port` of another sidecar's read-only port.
    Remote { address: String },
    /// A member's read-only port, as used by a standalone proxy.
    Member { port: SocketAddr },
}
