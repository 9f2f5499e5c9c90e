//! Integrity problems (corruption, collation mismatch) of data that belongs to the cluster's
//! history (P13).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::Reason;

/// The results of a member's integrity checks.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Flaws {
    /// This host's collation differs from the one that the indexes were built with.
    pub sorts_differently: bool,
    /// An operator allows promotion despite the collation mismatch.
    pub sorting_accepted: bool,
    /// Set while the member has corrupt pages.
    pub damage: Option<Damage>,
    /// A re-clone is not possible: the disk lacks free space, or a tablespace may be unmounted.
    pub lacks_room_for_copy: bool,
    /// Corruption on other members, after learning of which this member completed a clean scrub.
    pub clean_after: BTreeSet<Damage>,
}

/// Identifies one corruption incident, from the first corrupt page until none is left. A clean
/// scrub refers to this id, so no shared clock is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Damage(pub u64);

impl Flaws {
    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Why readers would find wrong rows or errors here.
    pub fn reason(&self) -> Option<Reason> {
        let damaged = self.damage.map(|_| Reason::DamagedPages);
        damaged.or_else(|| self.sorts_differently.then_some(Reason::SortsDifferently))
    }

    /// Whether writes here would corrupt indexes, and no operator has accepted that.
    pub const fn bars_writes(&self) -> bool {
        self.sorts_differently && !self.sorting_accepted
    }

    /// Whether this member's pages may replace those affected by the given corruption.
    pub fn is_clean_after(&self, damage: Damage) -> bool {
        self.damage.is_none() && self.clean_after.contains(&damage)
    }
}
