//! What a member reports so that operations can check their results.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::lineage::Position;
use crate::operation::Request;

/// The facts by which the steps of operations begin and end.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OperationEvidence {
    /// The [`crate::operation::Operations::index`] that the member had applied. A report from
    /// before a step proves nothing about it.
    pub index: u64,
    /// What runs on its data directory.
    pub processes: Processes,
    /// Its latest requests, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub requests: Vec<Request>,
    /// A primary: the declared slots that a change of primary could lose.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub needed_slots: BTreeSet<String>,
    /// The declared slots from whose copies a consumer can resume after a promotion.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub usable_slots: BTreeSet<String>,
    /// A replica: it has yet to complete the restart that installs the copy of a slot.
    pub expects_restart: bool,
    /// Its data directory holds restored data that has not been promoted.
    pub has_restored_data: bool,
    /// Where that data ends, once PostgreSQL runs on it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored: Option<Position>,
}

/// See [`OperationEvidence::processes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Processes {
    /// A clone or rewind, or it is not known yet.
    #[default]
    Other,
    /// It is proven that none is left.
    None,
    /// A standby.
    Standby,
    /// A primary, or a standby that is being promoted.
    Primary,
}
