//! The parts of a report about a member's standbys and their slots.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::links::CommitStall;
use crate::{Lsn, MemberName};

/// A physical replication slot on the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotReport {
    /// Its name.
    pub name: String,
    /// The oldest WAL that it keeps; absent where it keeps none.
    pub restart_lsn: Option<Lsn>,
    /// WAL that it needs was removed.
    pub lost: bool,
}

/// What a primary reports of its standbys.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Standbys {
    /// The newest change of the synchronous set that the primary knew of when it reported this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub as_of: Option<u64>,
    /// The change of the synchronous set that the primary has applied
    /// ([`crate::state::Synchronous::index`]), once the new set's standbys have all earlier WAL.
    pub done: Option<u64>,
    /// The standbys that keep up.
    #[serde(rename = "level")]
    pub caught_up: BTreeSet<MemberName>,
    /// The standbys whose walsender streams.
    pub connected: BTreeSet<MemberName>,
    /// The server-wide `synchronous_commit` that PostgreSQL runs with. Absent until it has been
    /// read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub synchronous_commit: Option<String>,
    /// The time of the journal's last step, if the gate opened only after the opening was committed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routed_ms: Option<u64>,
    /// Set while commits do not complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall: Option<CommitStall>,
    /// The roles and databases whose default `synchronous_commit` waits for no standby.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub opted_out: Option<String>,
    /// PostgreSQL has run with a `synchronous_standby_names` that is not pgha's, and the standbys
    /// may still lack commits from that time.
    #[serde(skip_serializing_if = "crate::member::is_false")]
    pub is_overridden: bool,
}
