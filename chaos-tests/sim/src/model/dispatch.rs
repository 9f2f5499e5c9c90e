//! Dispatches events to their handlers.

use super::World;
use crate::model::event::{Event, Layer, NodeEvent};

impl World {
    /// Takes the next event and advances time to it.
    pub(crate) fn next_event(&mut self) -> Option<Event> {
        let (at, event) = self.queue.pop()?;
        self.now = at;
        Some(event)
    }

    /// Handles an event.
    pub(crate) fn dispatch(&mut self, event: Event) {
        match event {
            Event::Node { node, layer, what } => self.on_node(node, layer, what),
            Event::RaftTick => self.raft_tick(),
            Event::Commit(proposal) => self.commit(*proposal),
            Event::Clients => self.clients(),
            Event::Acknowledge(session) => self.acknowledge(session),
            Event::Fault(fault) => self.strike(fault),
            Event::Planned(number) => self.planned(number),
            Event::Mend(mend) => self.mend_due(mend),
            Event::Heal => self.heal(),
            Event::OrdersEnd => self.orders_end(),
            Event::LastBlow => self.last_blow(),
            Event::Recover(node, tries) => self.recovery_ordered(node, tries),
        }
    }

    fn on_node(&mut self, node: usize, layer: Layer, what: NodeEvent) {
        let n = &mut self.nodes[node];
        if !n.up {
            return;
        }
        if n.frozen || (layer == Layer::Sidecar && n.sidecar_frozen) {
            n.deferred.push(Event::Node { node, layer, what });
            return;
        }
        if self.waits_for_disk(node, &what) {
            let event = Event::Node { node, layer, what };
            return self.nodes[node].waiting_for_disk.push(event);
        }
        if self.waits_for_agent(node, &what) || self.waits_for_resumption(node, &what) {
            return;
        }
        match what {
            NodeEvent::PostgresReady(id) => self.postgres_ready(node, id),
            NodeEvent::PostgresEnds(id, mode, why) => self.postgres_ends(node, id, mode, &why),
            NodeEvent::PostgresPromotes(id, job) => self.postgres_promotes(node, id, job),
            NodeEvent::Stream(id) => self.stream(node, id),
            NodeEvent::SenderReads(id, standby) => self.sender_reads(node, id, standby),
            NodeEvent::CheckpointerReads(id) => self.checkpointer_reads(node, id),
            NodeEvent::PromotedByHand => self.promote_by_hand(node),
            NodeEvent::GuardWakes(_) | NodeEvent::AckMissed(_) => self.on_guard(node, what),
            NodeEvent::SidecarStarts => self.sidecar_starts(node),
            NodeEvent::Claims(id) => self.claims(node, id),
            other => self.on_sidecar(node, other),
        }
    }

    fn on_sidecar(&mut self, node: usize, what: NodeEvent) {
        let Some(sidecar) = &self.nodes[node].sidecar else {
            return;
        };
        let me = sidecar.me.nonce;
        match what {
            NodeEvent::Receive(from, generation, message) => {
                self.called(node, from, generation, *message);
            }
            NodeEvent::GenerationTold(nonce, newer) if nonce == me => {
                self.heard_generation(node, newer);
            }
            NodeEvent::GuardMissed(id) => self.guard_missed(node, id),
            NodeEvent::LeftoversGone(nonce) if nonce == me => self.leftovers_gone(node),
            NodeEvent::Wake(nonce, wake) if nonce == me && sidecar.wake == wake => {
                self.decide_now(node);
            }
            NodeEvent::Decide(nonce) if nonce == me => self.decide_now(node),
            NodeEvent::Renew(nonce, epoch) if nonce == me => self.renew(node, epoch),
            NodeEvent::Adopted(nonce, epoch) if nonce == me => self.adopted(node, epoch),
            NodeEvent::Kept(nonce, told) if nonce == me => self.kept(node, told),
            NodeEvent::Tell(nonce) if nonce == me => self.tell(node),
            NodeEvent::Probe(nonce) if nonce == me => self.probe(node),
            NodeEvent::ProbeOnce(nonce) if nonce == me => self.probe_now(node),
            NodeEvent::Compares(nonce, upstream, copies, load) if nonce == me => {
                self.compares(node, upstream, &copies, &load);
            }
            NodeEvent::Apply(nonce) if nonce == me => self.apply(node),
            NodeEvent::Job(nonce, job, step) if nonce == me => self.job_step(node, job, step),
            NodeEvent::Point(nonce, number, upstream) if nonce == me => {
                self.point_ordered(node, number, upstream);
            }
            NodeEvent::Proposed(nonce, number) if nonce == me => self.proposed(node, number),
            NodeEvent::Started(nonce) if nonce == me => self.started(node),
            NodeEvent::Synchronized(nonce, id, set, barrier) if nonce == me => {
                self.synchronized(node, id, set, barrier);
            }
            NodeEvent::Orders(nonce, guard, order)
                if nonce == me && sidecar.guard == Some(guard) =>
            {
                self.order(node, order);
            }
            NodeEvent::StartRefused(nonce) if nonce == me => self.start_refused(node),
            NodeEvent::AssumeRefused(nonce) if nonce == me => self.drop_lease(node),
            NodeEvent::Assumed(nonce, epoch) if nonce == me => self.assumed(node, epoch),
            NodeEvent::TreeEmpty(nonce, ended) if nonce == me => self.tree_empty(node, ended),
            NodeEvent::GuardGone(nonce, id) if nonce == me => self.bury_guard(node, id),
            NodeEvent::Examined(nonce) if nonce == me => self.examined(node),
            NodeEvent::DataRemoved(nonce) if nonce == me => self.data_removed(node),
            NodeEvent::LeftRecovery(nonce) if nonce == me => self.left_recovery(node),
            NodeEvent::Refused(nonce, by) if nonce == me => self.refused(node, by),
            NodeEvent::Removed(nonce) if nonce == me => self.may_leave_cluster(node),
            NodeEvent::Leaves(nonce, tries) if nonce == me => self.leaves(node, tries),
            // The event belongs to an earlier process of this node, or was superseded.
            _ => {}
        }
    }
}
