//! Integrity problems (corruption, collation mismatch) of data that belongs to the cluster's
//! history (P13).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::Reason;

/// The results of a member's integrity checks.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Integrity {
    /// This host's collation differs from the one that the indexes were built with.
    #[serde(rename = "sorts_differently")]
    pub collation_mismatch: bool,
    /// An operator allows promotion despite the collation mismatch.
    #[serde(rename = "sorting_accepted")]
    pub collation_accepted: bool,
    /// Set while the member has corrupt pages.
    #[serde(rename = "damage")]
    pub corruption: Option<Corruption>,
    /// A re-clone is not possible: the disk lacks free space, or a tablespace may be unmounted.
    #[serde(rename = "lacks_room_for_copy")]
    pub lacks_space_for_clone: bool,
    /// Corruption on other members, after learning of which this member completed a clean scrub.
    pub clean_after: BTreeSet<Corruption>,
}

/// Identifies one corruption incident, from the first corrupt page until none is left. A clean
/// scrub refers to this id, so no shared clock is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Corruption(pub u64);

impl Integrity {
    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Why readers would find wrong rows or errors here.
    pub fn reason(&self) -> Option<Reason> {
        let corrupt = self.corruption.map(|_| Reason::DamagedPages);
        corrupt.or_else(|| self.collation_mismatch.then_some(Reason::SortsDifferently))
    }

    /// Whether writes here would corrupt indexes, and no operator has accepted that.
    pub const fn forbids_writes(&self) -> bool {
        self.collation_mismatch && !self.collation_accepted
    }

    /// Whether this member's pages may replace those affected by the given corruption.
    pub fn is_clean_after(&self, corruption: Corruption) -> bool {
        self.corruption.is_none() && self.clean_after.contains(&corruption)
    }
}
