//! Dispatches events to their handlers.

use super::World;
use crate::faults::profile::Mode;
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
            Event::Clients => self.run_clients(),
            Event::Acknowledge(session) => self.acknowledge(session),
            Event::Fault(fault) => self.inject(fault),
            Event::Planned(number) => self.inject_planned(number),
            Event::HealFault(heal) => self.heal_if_due(heal),
            Event::HealAll => match self.profile.mode {
                Mode::Safety => self.heal_all(),
                Mode::Liveness => self.heal_core(),
                Mode::Links => self.close_links(),
            },
            Event::ShutDown(node) => self.request_shutdown(node),
            Event::RevertOperations => self.revert_operations(),
            Event::FinalCrash => self.inject_final_crash(),
            Event::Recover(node, tries) => self.request_recovery(node, tries),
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
        if self.defer_if_agent_hung(node, &what) || self.defer_if_suspended(node, &what) {
            return;
        }
        match what {
            NodeEvent::PostgresReady(id) => self.on_postgres_ready(node, id),
            NodeEvent::PostgresExits(id, mode, why) => self.on_postgres_exit(node, id, mode, &why),
            NodeEvent::PostgresPromotes(id, job) => self.finish_promotion(node, id, job),
            NodeEvent::Stream(id) => self.stream(node, id),
            NodeEvent::SenderReloads(id, standby) => self.reload_sender(node, id, standby),
            NodeEvent::CheckpointerReloads(id) => self.reload_checkpointer(node, id),
            NodeEvent::PromotedManually => self.promote_manually(node),
            NodeEvent::GuardWakes(_) | NodeEvent::AckMissed(_) => self.on_guard(node, what),
            NodeEvent::SidecarStarts if self.stays_down(node) => {}
            NodeEvent::SidecarStarts => self.start_sidecar(node),
            NodeEvent::PollLeftovers(id) => self.poll_leftovers(node, id),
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
                self.on_call(node, from, generation, *message);
            }
            NodeEvent::NewerGeneration(nonce, newer) if nonce == me => {
                self.on_newer_generation(node, newer);
            }
            NodeEvent::GuardMissed(id) => self.on_guard_timeout(node, id),
            NodeEvent::LeftoversGone(nonce) if nonce == me => self.on_leftovers_gone(node),
            NodeEvent::Wake(nonce, wake) if nonce == me && sidecar.wake == wake => {
                self.decide_now(node);
            }
            NodeEvent::Decide(nonce) if nonce == me => self.decide_now(node),
            NodeEvent::Renew(nonce, epoch) if nonce == me => self.renew(node, epoch),
            NodeEvent::Adopted(nonce, epoch) if nonce == me => self.on_adopted(node, epoch),
            NodeEvent::PositionPersisted(nonce, position) if nonce == me => {
                self.on_position_persisted(node, position);
            }
            NodeEvent::SendReport(nonce) if nonce == me => self.send_report(node),
            NodeEvent::Probe(nonce) if nonce == me => self.probe(node),
            NodeEvent::ProbeOnce(nonce) if nonce == me => self.probe_now(node),
            NodeEvent::CompareSlots(nonce, upstream, copies, load) if nonce == me => {
                self.finish_slot_comparison(node, upstream, &copies, &load);
            }
            NodeEvent::Apply(nonce) if nonce == me => self.apply(node),
            NodeEvent::Job(nonce, job, step) if nonce == me => self.job_step(node, job, step),
            NodeEvent::SetUpstream(nonce, number, upstream) if nonce == me => {
                self.apply_queued_upstream(node, number, upstream);
            }
            NodeEvent::Proposed(nonce, number) if nonce == me => {
                self.on_proposal_result(node, number);
            }
            NodeEvent::Started(nonce) if nonce == me => self.on_started(node),
            NodeEvent::Synchronized(nonce, id, set, barrier) if nonce == me => {
                self.on_synchronized(node, id, set, barrier);
            }
            NodeEvent::SendCommand(nonce, guard, command)
                if nonce == me && sidecar.guard == Some(guard) =>
            {
                self.send_delayed_stop(node, command);
            }
            NodeEvent::StartRefused(nonce) if nonce == me => self.on_start_refused(node),
            NodeEvent::AssumeRefused(nonce) if nonce == me => self.drop_lease(node),
            NodeEvent::Assumed(nonce, epoch) if nonce == me => self.on_assumed(node, epoch),
            NodeEvent::TreeEmpty(nonce, ended) if nonce == me => self.on_tree_empty(node, ended),
            NodeEvent::ProcessesExited(nonce) if nonce == me => self.on_processes_exited(node),
            NodeEvent::GuardGone(nonce, id) if nonce == me => self.reap_guard(node, id),
            NodeEvent::Examined(nonce) if nonce == me => self.on_examined(node),
            NodeEvent::DataRemoved(nonce) if nonce == me => self.on_data_removed(node),
            NodeEvent::LeftRecovery(nonce) if nonce == me => self.on_left_recovery(node),
            NodeEvent::Refused(nonce, by) if nonce == me => self.on_refused(node, by),
            NodeEvent::LinkTestFailed(nonce, port, at) if nonce == me => {
                if let Some(sidecar) = &mut self.nodes[node].sidecar {
                    sidecar.local.host.failed_connections.insert(port, at);
                }
                self.mark_dirty(node);
            }
            NodeEvent::PortTested(nonce, epoch, name, result) if nonce == me => {
                if let Some(sidecar) = &mut self.nodes[node].sidecar {
                    let tests = &mut sidecar.local.host.port_tests;
                    let before = tests.clone();
                    tests.record(epoch, name, result);
                    if *tests != before {
                        self.mark_dirty(node);
                    }
                }
            }
            NodeEvent::Removed(nonce) if nonce == me => self.try_leave_cluster(node),
            NodeEvent::PollShutdown(nonce, tries) if nonce == me => self.poll_shutdown(node, tries),
            // The event belongs to an earlier process of this node, or was superseded.
            _ => {}
        }
    }
}
