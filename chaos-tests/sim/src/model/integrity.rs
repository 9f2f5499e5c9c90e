//! Models collation mismatches and corrupt pages.

use pgha_core::integrity::Corruption;
use pgha_core::profile::Readiness;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::model::World;
use crate::time::{Nanos, SECOND};

/// Long enough for a scrub, a handover and a re-clone.
const SPELL: Nanos = 23 * SECOND;

/// The integrity problems that a script has injected on a node.
#[derive(Clone, Debug, Default)]
pub struct TrueFlaws {
    /// The host has a collation mismatch.
    pub sorts_differently: bool,
    /// The node's corrupt pages.
    pub damage: Option<Corruption>,
    /// The PostgreSQL, by its id, whose binaries were replaced. It starts no WAL receiver.
    pub replaced: Option<u64>,
    copied_at: Nanos,
}

impl TrueFlaws {
    pub(crate) fn is_copied(&mut self, now: Nanos) {
        (self.damage, self.copied_at) = (None, now);
    }
}

impl World {
    /// Whether `node` has a collation mismatch, and its corruption. In a random run both depend
    /// only on the seed and the time, so the rest of the run stays the same.
    fn flaws(&self, node: usize) -> (bool, Option<Corruption>) {
        let own = &self.nodes[node].flaws;
        let spell = self.now / SPELL;
        if !self.profile.flaws || self.healed.is_some() || spell == 0 {
            return (own.sorts_differently, own.damage);
        }
        let case = (spell << 40) ^ ((node as u64) << 56);
        match StdRng::seed_from_u64(self.seed ^ case).random_range(0..10) {
            0..2 => (true, None),
            2..5 if own.copied_at < spell * SPELL => (false, Some(Corruption(case))),
            _ => (false, None),
        }
    }

    /// The node's failover readiness. It never heals, because no readiness may keep a cluster from
    /// becoming healthy.
    fn readiness(&self, node: usize) -> Readiness {
        match (self.seed >> (3 + 2 * node)) % 4 {
            0 if self.profile.flaws => Readiness::Doubtful,
            1 if self.profile.flaws => Readiness::Differs,
            _ => Readiness::Ready,
        }
    }

    /// Lets the sidecar detect integrity problems, or verify its data as clean, while PostgreSQL
    /// responds.
    pub(super) fn find_flaws(&mut self, node: usize) {
        let (sorts_differently, damage) = self.flaws(node);
        let readiness = self.readiness(node);
        let n = &mut self.nodes[node];
        let is_replaced = (n.postgres.as_ref()).is_some_and(|it| n.flaws.replaced == Some(it.id));
        let sidecar = n.sidecar.as_mut();
        let Some(sidecar) = sidecar.filter(|sidecar| sidecar.local.probe.is_some()) else {
            return;
        };
        let local = &mut sidecar.local;
        // A serving primary defines the collation of the data.
        local.integrity.collation_mismatch = sorts_differently && local.gate_open.is_none();
        local.integrity.corruption = damage;
        local.readiness = readiness;
        local.binary_replaced = is_replaced;
        let heard = sidecar.peers.values().filter(|_| damage.is_none());
        local.integrity.clean_after = heard
            .filter_map(|it| it.report.integrity.corruption)
            .collect();
    }
}
