//! The file in the repository that says which cluster archives there.

use std::collections::{BTreeMap, BTreeSet};

use pgha_core::{ClusterId, ForkId, TimelineId};
use serde::{Deserialize, Serialize};

pub(crate) const FILE: &str = "pgha-owner.json";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OwnerRecord {
    /// Random, and new at each write by the owner. Members know it only in memory, so a copy of
    /// their disks does not.
    pub(crate) token: u64,
    pub(crate) cluster_id: ClusterId,
    /// The primary and its address, for operators.
    pub(crate) primary: String,
    pub(crate) timeline: TimelineId,
    pub(crate) fork_id: Option<ForkId>,
    /// Set by a primary that wants to know whether the owner is still running.
    pub(crate) question: Option<u64>,
    /// The last question that the owner has answered.
    pub(crate) answer: Option<u64>,
    /// The first timeline of each history that began because the repository was ahead.
    pub(crate) starts: BTreeSet<TimelineId>,
    /// How these histories connect to the earlier WAL, by their start. Absent before release 0.6.0.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) branches: BTreeMap<TimelineId, Branch>,
    /// Nothing is expired, because pgBackRest would also expire the other history.
    pub(crate) keeps_other_history: bool,
    /// The label of the newest backup that was there before pgha.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_foreign_backup: Option<String>,
    /// The first missing segment of each gap that a backup has followed.
    pub(crate) closed_gaps: BTreeSet<String>,
}

/// Where a history leaves the one that the repository had before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Branch {
    /// The last segment that both have. The later ones on timelines before the start are renamed.
    pub(crate) shared: String,
    /// When that segment was archived, in Unix seconds.
    pub(crate) shared_at: i64,
    /// The timeline to which the renamed segments lead.
    pub(crate) timeline: TimelineId,
}

impl OwnerRecord {
    /// The first timeline of the newest history, or 0.
    pub(crate) fn start(&self) -> TimelineId {
        self.starts.last().copied().unwrap_or_default()
    }
}
