//! Nodes, sidecars and postmasters die, and data directories are removed.

use pgha_core::decide::StopMode;

use crate::faults::fault::{Fault, Heal};
use crate::model::World;
use crate::model::event::{Event, Layer, NodeEvent};
use crate::model::tree::Guard;

impl World {
    /// The sidecar, or the whole node, dies at once.
    pub fn crash(&mut self, node: usize, whole_node: bool) {
        self.crash_for(node, whole_node, 5000);
    }

    fn crash_for(&mut self, node: usize, whole_node: bool, longest_ms: u64) {
        let n = &mut self.nodes[node];
        if !n.up || (!whole_node && n.sidecar.is_none()) {
            return;
        }
        self.trace(Some(node), || format!("dies (whole node: {whole_node})"));
        if self.raft.leader == Some(node) {
            self.raft.leader = None;
        }
        let n = &mut self.nodes[node];
        n.sidecar = None;
        n.cleanup = None;
        n.wal_held_open = false;
        n.sidecar_frozen = false;
        // Messages that the sidecar had not read yet are in the buffers of its own sockets and
        // pipes, and are lost with it.
        let sidecars = |event: &Event| {
            matches!(
                event,
                Event::Node {
                    layer: Layer::Sidecar,
                    ..
                }
            )
        };
        n.deferred.retain(|event| !sidecars(event));
        if whole_node {
            n.up = false;
            n.frozen = false;
            n.disk_stalls = false;
            n.data_disk_stalls = false;
            n.waiting_for_disk.clear();
            n.deferred.clear();
            n.postgres = None;
            n.exiting_until = 0;
            n.guard = Guard::default();
            self.lose_power(node);
            return self.heal_in(300, 9000, Heal::Boot(node));
        }
        self.on_sidecar_lost(node);
        if self.transcript.is_none() {
            let after = self.random_delay(50, longest_ms);
            self.schedule_sidecar(node, after, NodeEvent::SidecarStarts);
        }
    }

    /// The postmaster dies. The guard kills the remaining processes, unless the guard hangs.
    pub(super) fn kill_postmaster(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        match &mut n.postgres {
            Some(postgres) if n.guard.frozen => {
                postgres.postmaster_dead = true;
                self.count("backends outlive their postmaster");
            }
            Some(_) | None => self.signal(node, StopMode::Kill, "killed by somebody"),
        }
    }

    pub(super) fn crash_other_sidecars(&mut self) {
        let primary = self.truth.primary().map(|record| record.node.clone());
        let Some(primary) = primary.and_then(|name| self.index_of(&name)) else {
            return;
        };
        for other in (0..self.nodes.len()).filter(|other| *other != primary) {
            self.crash_for(other, false, 200);
            self.cut(&[(primary, other), (other, primary)]);
        }
        let after = self.random_delay(400, 1500);
        let failover = Event::Fault(Fault::OperatorFailover);
        self.queue.push(self.now + after, failover);
    }
}

impl World {
    /// Removes at most one directory a run, and never the last one.
    pub(crate) fn wipe(&mut self, node: usize, sidecar_lives: bool) {
        let kept = (0..self.nodes.len()).any(|other| {
            let receiver = self.nodes[other].postgres.as_ref();
            let receiver = receiver.and_then(|p| p.receiver.as_ref());
            let streams = receiver.is_some_and(|r| r.attached.is_some());
            let serves = self.history.is_written_by(other);
            other != node && self.is_in_history(other) && (streams || serves)
        });
        let n = &self.nodes[node];
        // The subscriber may be the only member with the upgraded data.
        let kept = kept
            && self
                .truth
                .cutover_in_progress()
                .is_none_or(|it| it.subscriber != n.name);
        if !kept || !n.up || self.nodes.iter().any(|n| n.wiped) || !self.history.has_begun() {
            return;
        }
        if sidecar_lives && self.remove_data(node) {
            return;
        }
        self.crash(node, true);
        let at = self.now;
        let n = &mut self.nodes[node];
        n.wiped = true;
        n.destroyed_at = Some(at);
        n.disk.data = None;
        n.disk.marker = false;
    }

    /// Removes the directory under a running primary. False if there is no such primary, or no
    /// sidecar to notice it.
    pub(crate) fn remove_data(&mut self, node: usize) -> bool {
        let n = &mut self.nodes[node];
        let serves = n.postgres.as_ref().is_some_and(|p| p.epoch.is_some());
        let Some(nonce) = n.sidecar.as_ref().filter(|_| serves).map(|s| s.me.nonce) else {
            return false;
        };
        n.wiped = true;
        n.wipe_pending = true;
        let delay = self.random_delay(1, 1000);
        self.schedule_sidecar(node, delay, NodeEvent::DataRemoved(nonce));
        true
    }
}
