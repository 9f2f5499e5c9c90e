//! Models collation mismatches and corrupt pages.

use pgha_core::integrity::Corruption;
use pgha_core::profile::Readiness;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::model::World;
use crate::time::{Nanos, SECOND};

/// Long enough for a scrub, a handover and a re-clone.
const FAULT_PERIOD: Nanos = 23 * SECOND;

/// The integrity problems that a script has injected on a node.
#[derive(Clone, Debug, Default)]
pub struct IntegrityFaults {
    /// The host has a collation mismatch.
    pub collation_mismatch: bool,
    /// The node's corrupt pages.
    pub corruption: Option<Corruption>,
    /// The PostgreSQL, by its id, whose binaries were replaced. It starts no WAL receiver.
    pub replaced: Option<u64>,
    cloned_at: Nanos,
}

impl IntegrityFaults {
    pub(crate) fn note_cloned(&mut self, now: Nanos) {
        (self.corruption, self.cloned_at) = (None, now);
    }
}

impl World {
    /// Whether `node` has a collation mismatch, and its corruption. In a random run both depend
    /// only on the seed and the time, so the rest of the run stays the same.
    fn integrity_problems(&self, node: usize) -> (bool, Option<Corruption>) {
        let own = &self.nodes[node].integrity;
        let period = self.now / FAULT_PERIOD;
        if !self.profile.integrity_problems || self.healed.is_some() || period == 0 {
            return (own.collation_mismatch, own.corruption);
        }
        let case = (period << 40) ^ ((node as u64) << 56);
        match StdRng::seed_from_u64(self.seed ^ case).random_range(0..10) {
            0..2 => (true, None),
            2..5 if own.cloned_at < period * FAULT_PERIOD => (false, Some(Corruption(case))),
            _ => (false, None),
        }
    }

    /// The node's failover readiness. It never heals, because no readiness may keep a cluster from
    /// becoming healthy.
    fn readiness(&self, node: usize) -> Readiness {
        match (self.seed >> (3 + 2 * node)) % 4 {
            0 if self.profile.integrity_problems => Readiness::Doubtful,
            1 if self.profile.integrity_problems => Readiness::Differs,
            _ => Readiness::Ready,
        }
    }

    /// Lets the sidecar detect integrity problems, or verify its data as clean, while PostgreSQL
    /// responds.
    pub(super) fn detect_integrity_problems(&mut self, node: usize) {
        let (collation_mismatch, corruption) = self.integrity_problems(node);
        let readiness = self.readiness(node);
        let n = &mut self.nodes[node];
        let is_replaced =
            (n.postgres.as_ref()).is_some_and(|it| n.integrity.replaced == Some(it.id));
        let sidecar = n.sidecar.as_mut();
        let Some(sidecar) = sidecar.filter(|sidecar| sidecar.local.run.probe.is_some()) else {
            return;
        };
        let local = &mut sidecar.local;
        // A serving primary defines the collation of the data.
        local.host.integrity.collation_mismatch =
            collation_mismatch && local.epochs.gate_open.is_none();
        local.host.integrity.corruption = corruption;
        local.host.readiness = readiness;
        local.run.binary_replaced = is_replaced;
        let peers = sidecar.peers.values().filter(|_| corruption.is_none());
        local.host.integrity.clean_after = peers
            .filter_map(|it| it.report.integrity.corruption)
            .collect();
    }
}
