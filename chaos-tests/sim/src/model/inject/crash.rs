//! Nodes, sidecars and postmasters die, and data directories are removed.

use pgha_core::decide::StopMode;

use crate::faults::fault::{Fault, Mend};
use crate::model::World;
use crate::model::event::{Event, Layer, NodeEvent};
use crate::model::tree::Guard;

impl World {
    /// The sidecar, or the whole node, dies at once.
    pub fn die(&mut self, node: usize, whole: bool) {
        self.die_for(node, whole, 5000);
    }

    fn die_for(&mut self, node: usize, whole: bool, longest_ms: u64) {
        let n = &mut self.nodes[node];
        if !n.up || (!whole && n.sidecar.is_none()) {
            return;
        }
        self.trace(Some(node), || format!("dies (whole node: {whole})"));
        if self.raft.leader == Some(node) {
            self.raft.leader = None;
        }
        let n = &mut self.nodes[node];
        n.sidecar = None;
        n.claim = None;
        n.end_held = false;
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
        if whole {
            n.up = false;
            n.frozen = false;
            n.disk_stalls = false;
            n.data_disk_stalls = false;
            n.waiting_for_disk.clear();
            n.deferred.clear();
            n.postgres = None;
            n.guard = Guard::default();
            self.power_is_lost(node);
            return self.mend_in(300, 9000, Mend::Boot(node));
        }
        self.sidecar_lost(node);
        if self.chronicle.is_none() {
            let after = self.span(50, longest_ms);
            self.sidecar_in(node, after, NodeEvent::SidecarStarts);
        }
    }

    /// The postmaster dies. The guard kills the remaining processes, unless the guard hangs.
    pub(super) fn postmaster_dies(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        match &mut n.postgres {
            Some(postgres) if n.guard.frozen => {
                postgres.headless = true;
                self.count("backends outlive their postmaster");
            }
            Some(_) | None => self.signal(node, StopMode::Kill, "killed by somebody"),
        }
    }

    pub(super) fn others_die(&mut self) {
        let primary = self.truth.primary().map(|record| record.node.clone());
        let Some(primary) = primary.and_then(|name| self.index_of(&name)) else {
            return;
        };
        for other in (0..self.nodes.len()).filter(|other| *other != primary) {
            self.die_for(other, false, 200);
            self.cut(&[(primary, other), (other, primary)]);
        }
        let after = self.span(400, 1500);
        let order = Event::Fault(Fault::OperatorFailover);
        self.queue.push(self.now + after, order);
    }
}

impl World {
    /// Removes at most one directory a run, and never the last one.
    pub(crate) fn wipe(&mut self, node: usize, sidecar_lives: bool) {
        let kept = (0..self.nodes.len()).any(|other| {
            let receiver = self.nodes[other].postgres.as_ref();
            let receiver = receiver.and_then(|p| p.receiver.as_ref());
            let streams = receiver.is_some_and(|r| r.attached.is_some());
            let serves = self.line.is_written_by(other);
            other != node && self.is_on_line(other) && (streams || serves)
        });
        let n = &self.nodes[node];
        // The subscriber may be the only member with the upgraded data.
        let kept = kept
            && self
                .truth
                .cutover_in_progress()
                .is_none_or(|it| it.subscriber != n.name);
        if !kept || !n.up || self.nodes.iter().any(|n| n.wiped) || !self.line.has_begun() {
            return;
        }
        if sidecar_lives && self.remove_data(node) {
            return;
        }
        self.die(node, true);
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
        n.removal = true;
        let notice = self.span(1, 1000);
        self.sidecar_in(node, notice, NodeEvent::DataRemoved(nonce));
        true
    }
}
