//! Healing of faults.

use rand::Rng;

use crate::faults::fault::Mend;
use crate::model::World;
use crate::model::event::{Event, Layer, NodeEvent};
use crate::time::{Clock, MS, Nanos, SECOND};

impl World {
    /// Schedules a fault to heal. In a script, faults never heal automatically.
    pub(crate) fn mend_in(&mut self, from_ms: u64, to_ms: u64, mend: Mend) {
        if self.chronicle.is_some() {
            return;
        }
        let after = self.span(from_ms, to_ms);
        self.mend_at(self.now + after, mend);
    }

    /// Schedules a fault to heal at `at`. Overlapping faults heal at the latest of their times.
    pub(crate) fn mend_at(&mut self, at: Nanos, mend: Mend) {
        let end = self.mends.entry(mend).or_default();
        if at > *end {
            *end = at;
            self.queue.push(at, Event::Mend(mend));
        }
    }

    /// Heals a fault, unless an overlapping one lasts longer.
    pub(crate) fn mend_due(&mut self, mend: Mend) {
        if self.mends.get(&mend) == Some(&self.now) {
            self.mends.remove(&mend);
            self.mend(mend);
        }
    }

    /// Heals one fault.
    pub fn mend(&mut self, mend: Mend) {
        match mend {
            Mend::Link(from, to) => self.cut[from][to] = false,
            Mend::Sidecar(node) => {
                if std::mem::take(&mut self.nodes[node].sidecar_frozen) {
                    self.thaw(node);
                }
            }
            Mend::Node(node) => {
                if std::mem::take(&mut self.nodes[node].frozen) {
                    self.thaw(node);
                }
            }
            Mend::Postgres(node, id) => self.unhang(node, id),
            Mend::Reader(node, id) => self.replay_goes_on(node, id),
            Mend::Prober(node, id) => self.prober_hears(node, id),
            Mend::Apply(node) => self.nodes[node].apply_slow = false,
            Mend::Disk(node) => self.nodes[node].disk_stalls = false,
            Mend::DataDisk(node) => self.data_disk_goes_on(node),
            Mend::Guard(node, id) => self.guard_thaws(node, id),
            Mend::Boot(node) => self.boot(node),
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
        self.nodes[node].thawed = self.now;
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
        self.sidecar_lost(node);
    }

    fn boot(&mut self, node: usize) {
        if self.nodes[node].up {
            return;
        }
        if self.is_kept_off(node) {
            return self.mend_in(200, 400, Mend::Boot(node));
        }
        let reading = self.rng.random_range(0..10 * SECOND);
        let rate = self.profile.clock_rate_times() * self.rng.random_range(-1000..=1000);
        let n = &mut self.nodes[node];
        n.up = true;
        n.clock = Clock::new(self.now, reading, rate);
        let after = self.span(10, 300);
        self.sidecar_in(node, after, NodeEvent::SidecarStarts);
    }

    /// Heals all faults and stops injecting new ones.
    pub fn heal(&mut self) {
        self.healed = Some(self.now);
        self.mends.clear();
        self.slowed.clear();
        self.dies_in_decision = None;
        self.by_hand_meanwhile = false;
        self.trace(None, || "everything is mended".to_owned());
        let writes_yet: Vec<bool> = self
            .nodes
            .iter()
            .map(|n| !n.waiting_for_disk.is_empty())
            .collect();
        for node in 0..self.nodes.len() {
            for other in 0..self.nodes.len() {
                self.cut[node][other] = false;
            }
            if self.nodes[node].frozen {
                self.mend(Mend::Node(node));
            }
            if self.nodes[node].sidecar_frozen {
                self.mend(Mend::Sidecar(node));
            }
            if let Some(id) = self.nodes[node].postgres.as_ref().map(|p| p.id) {
                self.unhang(node, id);
                self.replay_goes_on(node, id);
                self.prober_hears(node, id);
            }
            self.guard_thaws(node, self.nodes[node].guard.id);
            self.nodes[node].apply_slow = false;
            self.nodes[node].disk_stalls = false;
            self.data_disk_goes_on(node);
            self.nodes[node].lost = false;
            self.boot(node);
            if self.nodes[node].sidecar.is_none() {
                self.sidecar_in(node, 100 * MS, NodeEvent::SidecarStarts);
            }
        }
        if self.profile.orders || self.chronicle.is_none() {
            self.orders_end();
        }
        self.stays_broken(&writes_yet);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::checkers::simulation::Trial;
    use crate::model::Options;
    use crate::run::shape_of;

    #[test]
    fn a_link_that_is_cut_again_is_so_until_the_later_end() {
        let options = Options {
            only: Some(BTreeSet::new()),
            ..Options::default()
        };
        let mut trial = Trial::new(0, shape_of(0), &options);
        trial.world.cut[0][1] = true;
        for seconds in [1, 3, 2] {
            trial.world.mend_at(seconds * SECOND, Mend::Link(0, 1));
        }
        let mut is_cut_at = |at: Nanos| {
            while trial.world.now < at {
                trial.step();
            }
            trial.world.cut[0][1]
        };
        assert!(is_cut_at(2900 * MS));
        assert!(!is_cut_at(3100 * MS));
    }
}
