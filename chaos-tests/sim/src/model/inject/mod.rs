//! Injects and heals faults.

pub mod broken_member;
pub mod crash;
pub mod heal;
mod hiccup;
pub mod lasting;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::faults::fault::{Fault, Heal};
use crate::faults::profile::PlannedFault;
use crate::model::links::Port;
use crate::model::node::Node;
use crate::model::{DecisionCrash, World};

impl World {
    /// Injects a planned fault, using its own random seed.
    pub(crate) fn inject_planned(&mut self, number: usize) {
        let PlannedFault { fault, seed, .. } = self.plan[number];
        let saved_rng = std::mem::replace(&mut self.rng, StdRng::seed_from_u64(seed));
        self.trace(None, || format!("FAULT {number} of the plan"));
        self.inject(fault);
        self.rng = saved_rng;
    }

    /// Injects a fault at a random target.
    pub fn inject(&mut self, fault: Fault) {
        let node = self.pick_victim();
        let other = self.rng.random_range(0..self.nodes.len());
        self.trace(Some(node), || format!("FAULT {fault:?}"));
        let before = self.fault_snapshot();
        self.apply_fault(fault, node, other);
        if fault.is_deferred() {
            return;
        }
        match self.fault_snapshot() == before {
            true => self.count(&format!("fault {fault:?} without effect")),
            false => self.count_fault(fault),
        }
    }

    /// Counts a fault when it takes effect, which may be long after it was planned, or never.
    pub(crate) fn count_fault(&mut self, fault: Fault) {
        self.count(&format!("fault {fault:?}"));
    }

    /// A snapshot of everything that a fault may change, used to detect faults without effect.
    fn fault_snapshot(&self) -> impl PartialEq + use<> {
        let of = |n: &Node| {
            let postgres = n.postgres.as_ref();
            let stopping = n.sidecar.as_ref().map(|s| s.local.planned.shutting_down);
            (
                (
                    n.up,
                    n.frozen,
                    n.sidecar_frozen,
                    n.apply_slow,
                    n.disk_stalls,
                    n.data_disk_stalls,
                ),
                (n.wipe_pending, n.disk.store.clone(), stopping),
                postgres.map(|p| p.stopping),
                (n.guard.alive, n.guard.frozen),
                postgres.map(|p| {
                    (
                        p.id,
                        p.hung,
                        p.writable,
                        p.postmaster_dead,
                        (p.replayed, p.blocks_at_fork, p.ignores_probes),
                    )
                }),
            )
        };
        let nodes: Vec<_> = self.nodes.iter().map(of).collect();
        (nodes, self.raft.leader, self.heals.clone())
    }

    /// A node or sidecar is about to die after this many actions of a decision.
    pub(crate) fn count_decision_crash(&mut self, done: usize, whole_node: bool) {
        let (fault, who) = match whole_node {
            true => (Fault::NodeDiesDeciding, "node"),
            false => (Fault::SidecarDiesDeciding, "sidecar"),
        };
        self.count_fault(fault);
        self.count(&format!("death of a {who} after {done} actions"));
    }

    fn apply_fault(&mut self, fault: Fault, node: usize, other: usize) {
        match fault {
            Fault::SidecarDies => self.crash(node, false),
            Fault::NodeDies => self.crash(node, true),
            Fault::SidecarDiesDeciding | Fault::NodeDiesDeciding => {
                let whole_node = fault == Fault::NodeDiesDeciding;
                // Few decisions have many actions: the first one would nearly always have one or
                // two.
                let actions_min = if self.chance(50) { 1 } else { 3 };
                self.decision_crash = Some(DecisionCrash {
                    node,
                    whole_node,
                    actions_min,
                });
            }
            Fault::SidecarFreezes => self.freeze(node, false),
            Fault::NodeFreezes => self.freeze(node, true),
            Fault::PostgresDies => self.kill_postmaster(node),
            Fault::PostgresHangs => self.hang(node),
            Fault::ReplayHeld => self.block_replay(node),
            Fault::ProberDeaf => self.block_probes(),
            Fault::GuardDies => self.kill_guard(node),
            Fault::PairCut => self.cut(&[(node, other), (other, node)]),
            Fault::OneWayCut => self.cut(&[(node, other)]),
            Fault::PortsClosed => {
                let is_only_postgres = self.chance(50);
                self.close(100, |(_, to, port)| {
                    to == node && (port == Port::Postgres || !is_only_postgres)
                });
                self.heal_in(1000, 12_000, Heal::Ports(node));
            }
            Fault::NodeCut => {
                let links = self.links_of(node);
                self.cut(&links);
            }
            Fault::ReplicaLost => self.lose_replica(),
            Fault::LeaderChanges => self.move_leadership(node),
            Fault::LeaderDies => self.kill_leader(),
            Fault::ApplySlow => {
                self.nodes[node].apply_slow = true;
                self.heal_in(200, 6000, Heal::Apply(node));
            }
            Fault::DataWiped => {
                // Not drawn at random, so that the rest of the seed stays the same.
                let sidecar_lives = self.now.is_multiple_of(2);
                self.wipe(node, sidecar_lives);
            }
            Fault::HandPromotion => self.try_manual_promotion(node),
            Fault::HandPromotionMeanwhile => self.manual_promotion_armed = true,
            Fault::Switchover | Fault::OperatorFailover | Fault::Settings => self.operate(fault),
            Fault::Restart => self.request_shutdown(node),
            Fault::Order => self.request_random_operation(node),
            Fault::Upgrade => self.request_upgrade_step(node),
            Fault::Recovery => self.request_restore_step(node),
            Fault::OthersDie => self.crash_other_sidecars(),
            Fault::GuardFreezes => self.freeze_guard(node),
            Fault::DiskStalls => {
                self.nodes[node].disk_stalls = true;
                self.heal_in(200, 6000, Heal::Disk(node));
            }
            // Short stalls must not add up to a hang.
            Fault::DataDiskStalls if self.nodes[node].data_disk_stalls => {}
            Fault::DataDiskStalls => self.stall_data_disk_for(node, 200, 6000),
            Fault::DataDiskHangs => self.hang_primary_disk(),
            Fault::RecoveryStalls => self.stall_crash_recovery(),
            Fault::StoreWiped => self.wipe_store(node),
            Fault::NetworkDown | Fault::AllFreeze => self.inject_shared_outage(fault),
            Fault::RevokeLate => self.revoke_late(),
            Fault::QuorumLost => self.lose_quorum(),
        }
    }

    /// Picks a node, the primary half the time: that is where faults hurt.
    fn pick_victim(&mut self) -> usize {
        let primary = self.truth.primary().map(|record| record.node.clone());
        let primary = primary.and_then(|name| self.index_of(&name));
        match primary {
            Some(primary) if self.chance(40) => primary,
            Some(_) | None => self.rng.random_range(0..self.nodes.len()),
        }
    }

    pub(crate) fn freeze(&mut self, node: usize, whole_node: bool) {
        let n = &mut self.nodes[node];
        if !n.up {
            return;
        }
        let heal = if whole_node {
            n.frozen = true;
            Heal::Node(node)
        } else {
            n.sidecar_frozen = true;
            Heal::Sidecar(node)
        };
        let longest = if self.chance(50) { 2500 } else { 15_000 };
        self.heal_in(20, longest, heal);
    }

    pub(crate) fn hang(&mut self, node: usize) {
        if let Some(postgres) = &mut self.nodes[node].postgres {
            postgres.hung = true;
            let id = postgres.id;
            self.heal_in(500, 30_000, Heal::Postgres(node, id));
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
        let until = self.random_delay(from_ms, to_ms);
        for (from, to) in links.iter().filter(|(from, to)| from != to) {
            self.cut[*from][*to] = true;
            self.heal_at(self.now + until, Heal::Link(*from, *to));
        }
    }
}
