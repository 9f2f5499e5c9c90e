//! What members report so that commits resume despite a fault that lasts (P22).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Epoch, MemberName};

/// A port on which a member listens for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Port {
    /// The sidecar's gRPC port.
    Raft,
    /// PostgreSQL's port.
    Postgres,
}

/// A member's connections to the others.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Links {
    /// The members from which it has no fresh report.
    pub silent: BTreeSet<MemberName>,
    /// The members that it hears, but that do not hear it.
    pub one_way: BTreeSet<MemberName>,
    /// The ports to which a test connection has just failed. It tests only while commits may be
    /// blocked.
    pub failing: BTreeSet<(MemberName, Port)>,
    /// Its own offer to take over.
    pub offer: Option<Offer>,
    /// The best offer of the members that it hears, because the primary may not hear them.
    pub relayed: Option<Offer>,
    /// Set while its tests of the primary's port for clients fail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port_failure: Option<PortFailure>,
}

/// A voter cannot connect to the primary as a client would.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PortFailure {
    /// The primary's epoch.
    pub epoch: Epoch,
    /// The last error.
    pub error: String,
    /// It has lasted long enough for a failover.
    pub has_lasted: bool,
    /// The other members to which it can connect.
    pub working: BTreeSet<MemberName>,
}

impl Links {
    /// Whether the two members hear each other.
    pub fn is_mutual(&self, name: &MemberName) -> bool {
        !self.silent.contains(name) && !self.one_way.contains(name)
    }

    /// Whether a test connection to this port has just failed.
    pub fn fails(&self, name: &MemberName, port: Port) -> bool {
        self.failing.iter().any(|it| (&it.0, it.1) == (name, port))
    }
}

/// A replica's statement that it has a quorum without the primary, and could commit in its place.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Offer {
    /// The primary's epoch.
    pub epoch: Epoch,
    /// The conditions.
    pub kind: OfferKind,
    /// The replica.
    pub member: MemberName,
}

/// The conditions of an [`Offer`]. The greater is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OfferKind {
    /// Only a clean shutdown of the primary can prove that the replica has every commit.
    AfterShutdown,
    /// The standbys that it reaches can prove that.
    Ready,
    /// As `Ready`, and the primary is the bad end: two members that reach each other cannot connect
    /// to it.
    Urgent,
}

/// A primary's commits wait for standbys that do not advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CommitStall {
    /// The standbys have the WAL, and a commit waits for them to replay it.
    pub awaits_replay: bool,
    /// It has lasted for longer than a change of the standbys takes.
    pub is_blocked: bool,
}
