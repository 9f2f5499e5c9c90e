//! Cluster formation: how sidecars with the same peer list become a cluster, and how one that lost
//! its store rejoins.

mod next;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::{ClusterId, Generation, Level, Lsn, MemberName, StoreId, SystemIdentifier, TimelineId};

pub use next::{FormationStep, next};

/// What a member reports of its store and its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageState {
    /// An empty store, and a data directory without the mark of a cluster.
    Nothing,
    /// Bound to a cluster by a Form, without any committed entry.
    Bound(ClusterId),
    /// Has committed entries of this cluster.
    Member {
        /// The id of that cluster.
        cluster_id: ClusterId,
        /// Whether a quorum confirmed it within this very answer.
        confirmed: bool,
    },
    /// Its store was quarantined.
    Corrupt,
    /// Its data directory carries the mark of a cluster, its store is gone.
    Lost,
}

/// A member's answer to a Hello, or this member's own facts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Name of the cluster it is for.
    pub cluster: String,
    /// The member that answers.
    pub name: MemberName,
    /// Its store.
    pub store_id: StoreId,
    /// Its peer list, name to address.
    pub peers: BTreeMap<MemberName, String>,
    /// What it reports of its store and its data directory.
    pub storage_state: StorageState,
    /// The generation of the cluster that it is bound to. If a quorum recovery excluded its store,
    /// the generation that it learned of; otherwise 0.
    pub generation: Generation,
    /// The data that it has.
    pub data: Option<ExistingData>,
    /// It never has data.
    pub is_witness: bool,
    /// Its configuration names the source of a standby cluster.
    pub has_source: bool,
    /// The feature level that its binary supports.
    pub knows: Level,
    /// On the deciding member: the initial setting that needs the highest feature level.
    pub newest_setting: Option<(Level, String)>,
}

/// The data of a PostgreSQL that does not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExistingData {
    /// Its system identifier.
    pub system_identifier: SystemIdentifier,
    /// Its timeline.
    pub timeline: TimelineId,
    /// How far its WAL is known to go.
    pub end: Lsn,
    /// PostgreSQL ran on it as a primary last, and would again.
    pub is_primary: bool,
    /// It has no tables or databases but those of `initdb`.
    pub is_untouched: bool,
}
