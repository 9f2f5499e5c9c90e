//! Healing of faults.

use rand::RngExt;

use crate::faults::fault::Heal;
use crate::model::World;
use crate::model::event::{Event, Layer, NodeEvent};
use crate::time::{Clock, MS, Nanos, SECOND};

impl World {
    /// Schedules a fault to heal. The faults of a script, and lasting ones, never do.
    pub(crate) fn heal_in(&mut self, from_ms: u64, to_ms: u64, heal: Heal) {
        if self.transcript.is_some() || self.lasting.is_some() {
            return;
        }
        let after = self.random_delay(from_ms, to_ms);
        self.heal_at(self.now + after, heal);
    }

    /// Schedules a fault to heal at `at`. Overlapping faults heal at the latest of their times.
    pub(crate) fn heal_at(&mut self, at: Nanos, heal: Heal) {
        let end = self.heals.entry(heal).or_default();
        if at > *end {
            *end = at;
            self.queue.push(at, Event::HealFault(heal));
        }
    }

    /// Heals a fault, unless an overlapping one lasts longer.
    pub(crate) fn heal_if_due(&mut self, heal: Heal) {
        if self.heals.get(&heal) == Some(&self.now) {
            self.heals.remove(&heal);
            self.heal_fault(heal);
        }
    }

    /// Heals one fault.
    pub fn heal_fault(&mut self, heal: Heal) {
        match heal {
            Heal::Link(from, to) => self.cut[from][to] = false,
            Heal::Ports(node) => self.links.closed.retain(|(_, to, _)| *to != node),
            Heal::Sidecar(node) => {
                if std::mem::take(&mut self.nodes[node].sidecar_frozen) {
                    self.thaw(node);
                }
            }
            Heal::Node(node) => {
                if std::mem::take(&mut self.nodes[node].frozen) {
                    self.thaw(node);
                }
            }
            Heal::Postgres(node, id) => self.unhang(node, id),
            Heal::Reader(node, id) => self.resume_replay(node, id),
            Heal::Prober(node, id) => self.unblock_probes(node, id),
            Heal::Apply(node) => self.nodes[node].apply_slow = false,
            Heal::Disk(node) => self.nodes[node].disk_stalls = false,
            Heal::DataDisk(node) => self.resume_data_disk(node),
            Heal::Guard(node, id) => self.thaw_guard(node, id),
            Heal::Boot(node) => self.boot(node),
        }
    }

    pub(crate) fn unhang(&mut self, node: usize, id: u64) {
        let Some(postgres) = self.nodes[node].postgres.as_mut().filter(|p| p.id == id) else {
            return;
        };
        postgres.hung = false;
        // A stop requested meanwhile takes effect now.
        if let Some(mode) = postgres.stopping {
            self.signal(node, mode, "it answers again");
        }
    }

    /// Handles the deferred events now: those of the sidecar in their order, mixed with the others
    /// at random.
    fn thaw(&mut self, node: usize) {
        self.nodes[node].thawed_at = self.now;
        let waiting = std::mem::take(&mut self.nodes[node].deferred);
        let mut delay = 0;
        for event in waiting {
            let tree = matches!(
                event,
                Event::Node {
                    layer: Layer::Tree,
                    ..
                }
            );
            let after = if tree {
                self.rng.random_range(0..20 * MS)
            } else {
                delay += self.rng.random_range(0..MS / 10);
                delay
            };
            self.queue.push(self.now + after, event);
        }
        self.on_sidecar_lost(node);
    }

    fn boot(&mut self, node: usize) {
        if self.nodes[node].up {
            return;
        }
        if self.is_kept_off(node) {
            return self.heal_in(200, 400, Heal::Boot(node));
        }
        let reading = self.rng.random_range(0..10 * SECOND);
        let rate = self.profile.drift_factor() * self.rng.random_range(-1000..=1000);
        let n = &mut self.nodes[node];
        n.up = true;
        n.clock = Clock::new(self.now, reading, rate);
        let after = self.random_delay(10, 300);
        self.schedule_sidecar(node, after, NodeEvent::SidecarStarts);
    }

    /// Heals all faults and stops injecting new ones.
    pub fn heal_all(&mut self) {
        self.healed = Some(self.now);
        self.heals.clear();
        self.link_delays.clear();
        self.links.closed.clear();
        self.decision_crash = None;
        self.manual_promotion_armed = false;
        self.trace(None, || "everything is mended".to_owned());
        let has_pending_writes: Vec<bool> = self
            .nodes
            .iter()
            .map(|n| !n.waiting_for_disk.is_empty())
            .collect();
        for node in 0..self.nodes.len() {
            for other in 0..self.nodes.len() {
                self.cut[node][other] = false;
            }
            self.heal_node(node);
        }
        if self.profile.operations || self.transcript.is_none() {
            self.revert_operations();
        }
        self.inject_permanent_fault(&has_pending_writes);
    }

    /// Heals the faults of one node, but not of its links.
    pub(super) fn heal_node(&mut self, node: usize) {
        if self.nodes[node].frozen {
            self.heal_fault(Heal::Node(node));
        }
        if self.nodes[node].sidecar_frozen {
            self.heal_fault(Heal::Sidecar(node));
        }
        if let Some(id) = self.nodes[node].postgres.as_ref().map(|p| p.id) {
            self.unhang(node, id);
            self.resume_replay(node, id);
            self.unblock_probes(node, id);
        }
        self.thaw_guard(node, self.nodes[node].guard.id);
        self.nodes[node].apply_slow = false;
        self.nodes[node].disk_stalls = false;
        self.resume_data_disk(node);
        self.nodes[node].lost = false;
        self.boot(node);
        if self.nodes[node].sidecar.is_none() {
            self.schedule_sidecar(node, 100 * MS, NodeEvent::SidecarStarts);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::checkers::simulation::Simulation;
    use crate::model::Options;
    use crate::run::shape_of;

    #[test]
    fn overlapping_link_cuts_heal_at_the_latest_time() {
        let options = Options {
            only: Some(BTreeSet::new()),
            ..Options::default()
        };
        let mut simulation = Simulation::new(0, shape_of(0, options.mode), &options);
        simulation.world.cut[0][1] = true;
        for seconds in [1, 3, 2] {
            simulation.world.heal_at(seconds * SECOND, Heal::Link(0, 1));
        }
        let mut is_cut_at = |at: Nanos| {
            while simulation.world.now < at {
                simulation.step();
            }
            simulation.world.cut[0][1]
        };
        assert!(is_cut_at(2900 * MS));
        assert!(!is_cut_at(3100 * MS));
    }
}
