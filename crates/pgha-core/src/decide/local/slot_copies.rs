//! What a replica knows of its copies of the primary's logical slots.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Local, Upstream};
use crate::Mono;

/// How long a comparison stays valid. The primary may drop the slot of a member that is absent for
/// a minute, and with it the rows that the slot retained.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(45);

/// The state of a replica's logical slot copies.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct SlotCopies {
    /// The primary that they were compared with last, and when.
    pub compared: Option<(Upstream, Mono)>,
    /// The copies from which a consumer can resume here, because the primary has retained, and
    /// still retains, every catalog row that they need.
    pub safe: BTreeSet<String>,
    /// This data was a primary's and has followed no other since, so its slots are the originals.
    pub own: bool,
    /// The copies that the next start of PostgreSQL installs.
    pub ready: BTreeSet<String>,
    /// The time of the last start with new copies, and which it was meant to install.
    pub restarted: Option<(Mono, BTreeSet<String>)>,
}

impl SlotCopies {
    /// Whether a consumer can resume from this slot after this member is promoted.
    pub fn is_usable(&self, name: &str) -> bool {
        self.own || self.safe.contains(name)
    }
}

/// The outcome of one comparison with the primary.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct SlotComparison {
    /// The primary keeps rows of the catalog for this replica.
    pub retains_catalog_rows: bool,
    /// The copies that have all that they need.
    pub safe: BTreeSet<String>,
    /// The copies that wait for a start of PostgreSQL.
    pub ready: BTreeSet<String>,
}

impl Local {
    /// Records a comparison of the copies with the slots of `upstream`.
    pub fn record_slot_comparison(&mut self, upstream: Upstream, found: SlotComparison, now: Mono) {
        if self.run.upstream.as_ref() != Some(&upstream) {
            return;
        }
        if !found.retains_catalog_rows {
            self.slots.copies.safe.clear();
        }
        self.slots.copies.safe.extend(found.safe);
        self.slots.copies.ready = found.ready;
        self.slots.copies.compared = Some((upstream, now));
    }

    /// Call before following `upstream`. What another primary retained for this replica proves
    /// nothing about the new one.
    pub(super) fn invalidate_slot_copies(&mut self, upstream: &Upstream, now: Mono) {
        self.slots.copies.own = false;
        let compared = self.slots.copies.compared.as_ref();
        let goes_on =
            compared.is_some_and(|(last, at)| last == upstream && now < *at + COMPARISON_TIMEOUT);
        if !goes_on {
            self.slots.copies.safe.clear();
        }
    }
}
