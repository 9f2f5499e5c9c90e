//! Injects and heals faults.

pub mod broken_member;
pub mod crash;
pub mod heal;
mod hiccup;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::faults::fault::{Fault, Mend};
use crate::faults::profile::Planned;
use crate::model::node::Node;
use crate::model::{DiesDeciding, World};

impl World {
    /// Injects a planned fault, using its own random seed.
    pub(crate) fn planned(&mut self, number: usize) {
        let Planned { fault, luck, .. } = self.plan[number];
        let others = std::mem::replace(&mut self.rng, StdRng::seed_from_u64(luck));
        self.trace(None, || format!("FAULT {number} of the plan"));
        self.strike(fault);
        self.rng = others;
    }

    /// Injects a fault at a random target.
    pub fn strike(&mut self, fault: Fault) {
        let node = self.victim();
        let other = self.rng.random_range(0..self.nodes.len());
        self.trace(Some(node), || format!("FAULT {fault:?}"));
        let before = self.conditions();
        self.break_with(fault, node, other);
        if fault.strikes_later() {
            return;
        }
        match self.conditions() == before {
            true => self.count(&format!("fault {fault:?} without effect")),
            false => self.struck(fault),
        }
    }

    /// Counts a fault when it takes effect, which may be long after it was planned, or never.
    pub(crate) fn struck(&mut self, fault: Fault) {
        self.count(&format!("fault {fault:?}"));
    }

    /// A snapshot of everything that a fault may change, used to detect faults without effect.
    fn conditions(&self) -> impl PartialEq + use<> {
        let of = |n: &Node| {
            let postgres = n.postgres.as_ref();
            let stopping = n.sidecar.as_ref().map(|s| s.local.shutting_down);
            (
                (
                    n.up,
                    n.frozen,
                    n.sidecar_frozen,
                    n.apply_slow,
                    n.disk_stalls,
                    n.data_disk_stalls,
                ),
                (n.removal, n.disk.store.clone(), stopping),
                postgres.map(|p| p.stopping),
                (n.guard.alive, n.guard.frozen),
                postgres.map(|p| {
                    (
                        p.id,
                        p.hung,
                        p.writable,
                        p.headless,
                        (p.replayed, p.holds_next, p.deaf),
                    )
                }),
            )
        };
        let nodes: Vec<_> = self.nodes.iter().map(of).collect();
        (nodes, self.raft.leader, self.mends.clone())
    }

    /// A node or sidecar is about to die after this many actions of a decision.
    pub(crate) fn dies_after(&mut self, done: usize, whole: bool) {
        let (fault, who) = match whole {
            true => (Fault::NodeDiesDeciding, "node"),
            false => (Fault::SidecarDiesDeciding, "sidecar"),
        };
        self.struck(fault);
        self.count(&format!("death of a {who} after {done} actions"));
    }

    fn break_with(&mut self, fault: Fault, node: usize, other: usize) {
        match fault {
            Fault::SidecarDies => self.die(node, false),
            Fault::NodeDies => self.die(node, true),
            Fault::SidecarDiesDeciding | Fault::NodeDiesDeciding => {
                let whole = fault == Fault::NodeDiesDeciding;
                // Few decisions have many actions: the first one would nearly always have one or
                // two.
                let actions_min = if self.chance(50) { 1 } else { 3 };
                self.dies_in_decision = Some(DiesDeciding {
                    node,
                    whole,
                    actions_min,
                });
            }
            Fault::SidecarFreezes => self.freeze(node, false),
            Fault::NodeFreezes => self.freeze(node, true),
            Fault::PostgresDies => self.postmaster_dies(node),
            Fault::PostgresHangs => self.hang(node),
            Fault::ReplayHeld => self.hold_replay(node),
            Fault::ProberDeaf => self.deafen_prober(),
            Fault::GuardDies => self.guard_dies(node),
            Fault::PairCut => self.cut(&[(node, other), (other, node)]),
            Fault::OneWayCut => self.cut(&[(node, other)]),
            Fault::NodeCut => {
                let links = self.links_of(node);
                self.cut(&links);
            }
            Fault::ReplicaLost => self.lose_replica(),
            Fault::LeaderChanges => self.leadership_moves(node),
            Fault::LeaderDies => self.leader_dies(),
            Fault::ApplySlow => {
                self.nodes[node].apply_slow = true;
                self.mend_in(200, 6000, Mend::Apply(node));
            }
            Fault::DataWiped => {
                // Not drawn at random, so that the rest of the seed stays the same.
                let sidecar_lives = self.now.is_multiple_of(2);
                self.wipe(node, sidecar_lives);
            }
            Fault::HandPromotion => self.hand_promotion(node),
            Fault::HandPromotionMeanwhile => self.by_hand_meanwhile = true,
            Fault::Switchover | Fault::OperatorFailover | Fault::Settings => self.operate(fault),
            Fault::Restart => self.ask_to_stop(node),
            Fault::Order => self.operator_orders(node),
            Fault::Upgrade => self.operator_changes_version(node),
            Fault::OthersDie => self.others_die(),
            Fault::GuardFreezes => self.guard_freezes(node),
            Fault::DiskStalls => {
                self.nodes[node].disk_stalls = true;
                self.mend_in(200, 6000, Mend::Disk(node));
            }
            // Short stalls must not add up to a hang.
            Fault::DataDiskStalls if self.nodes[node].data_disk_stalls => {}
            Fault::DataDiskStalls => self.data_disk_stalls(node, 200, 6000),
            Fault::DataDiskHangs => self.data_disk_hangs(),
            Fault::RecoveryStalls => self.recovery_stalls(),
            Fault::StoreWiped => self.wipe_store(node),
            Fault::NetworkDown | Fault::AllFreeze => self.shared_outage(fault),
            Fault::RevokeLate => self.revoke_late(),
            Fault::QuorumLost => self.lose_quorum(),
        }
    }

    /// Picks a node, the primary half the time: that is where faults hurt.
    fn victim(&mut self) -> usize {
        let primary = self.truth.primary().map(|record| record.node.clone());
        let primary = primary.and_then(|name| self.index_of(&name));
        match primary {
            Some(primary) if self.chance(40) => primary,
            Some(_) | None => self.rng.random_range(0..self.nodes.len()),
        }
    }

    pub(crate) fn freeze(&mut self, node: usize, whole: bool) {
        let n = &mut self.nodes[node];
        if !n.up {
            return;
        }
        let mend = if whole {
            n.frozen = true;
            Mend::Node(node)
        } else {
            n.sidecar_frozen = true;
            Mend::Sidecar(node)
        };
        let longest = if self.chance(50) { 2500 } else { 15_000 };
        self.mend_in(20, longest, mend);
    }

    pub(crate) fn hang(&mut self, node: usize) {
        if let Some(postgres) = &mut self.nodes[node].postgres {
            postgres.hung = true;
            let id = postgres.id;
            self.mend_in(500, 30_000, Mend::Postgres(node, id));
        }
    }

    fn links_of(&self, node: usize) -> Vec<(usize, usize)> {
        let others = 0..self.nodes.len();
        others
            .flat_map(|peer| [(node, peer), (peer, node)])
            .collect()
    }

    /// Partitions a replica from all other members for a long time.
    fn lose_replica(&mut self) {
        let primary = self.truth.primary().map(|record| record.node.clone());
        let replica = self.nodes.iter().position(|node| {
            let replays = node.postgres.as_ref().is_some_and(|p| !p.writable);
            replays && Some(&node.name) != primary.as_ref()
        });
        if let Some(node) = replica {
            let links = self.links_of(node);
            self.cut_for(&links, 45_000, 50_000);
        }
    }

    fn cut(&mut self, links: &[(usize, usize)]) {
        self.cut_for(links, 100, 12_000);
    }

    fn cut_for(&mut self, links: &[(usize, usize)], from_ms: u64, to_ms: u64) {
        let until = self.span(from_ms, to_ms);
        for (from, to) in links.iter().filter(|(from, to)| from != to) {
            self.cut[*from][*to] = true;
            self.mend_at(self.now + until, Mend::Link(*from, *to));
        }
    }
}
