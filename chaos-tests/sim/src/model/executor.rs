//! Executes decisions as the daemon's executor does. This code defines what each action and each
//! field of `Local` means.

use pgha_core::Epoch;
use pgha_core::decide::{Action, StopMode, Tree, Upstream};
use pgha_core::gate::GateSetting;
use pgha_core::journal::TimedStep;
use pgha_core::lease::Deadlines;
use pgha_core::report::ReleaseNote;
use rand::RngExt;

use crate::model::World;
use crate::model::event::{GuardCommand, GuardRequest, NodeEvent};
use crate::model::observation::Observation;
use crate::mutant::Mutant;

impl World {
    /// Executes a decision's actions in sequence; a crash may come after any number of them.
    pub fn execute(&mut self, node: usize, mut actions: Vec<Action>) {
        let crash = self.decision_crash.filter(|crash| crash.node == node);
        let crash = crash.filter(|crash| actions.len() >= crash.actions_min);
        if let Some(crash) = crash {
            self.decision_crash = None;
            let done = self.rng.random_range(0..=actions.len());
            actions.truncate(done);
            self.count_decision_crash(done, crash.whole_node);
        }
        for action in actions {
            self.trace(Some(node), || format!("does {action:?}"));
            self.observe(Observation::Acted(node, &action));
            self.execute_one(node, action);
            if self.nodes[node].sidecar.is_none() {
                return;
            }
        }
        if let Some(crash) = crash {
            self.crash(node, crash.whole_node);
        }
    }

    fn execute_one(&mut self, node: usize, action: Action) {
        match action {
            // Asynchronous: the other actions do not wait for it, and a crash may come first.
            Action::Adopt(epoch) => self.adopt_epoch(node, epoch),
            Action::HoldLease(epoch) => self.hold_lease(node, epoch),
            Action::DropLease => self.drop_lease(node),
            Action::OpenGate(epoch) => self.open_gate(node, epoch),
            Action::DrainGate(epoch) => self.drain_gate(node, epoch),
            Action::DisconnectIdle => self.disconnect_idle(node),
            Action::CloseGate => self.close_gate(node),
            Action::StartStandby { pinned } => {
                let since = self.nodes[node].now(self.now);
                self.start(node, Tree::Standby { since, pinned }, None);
            }
            Action::StartAttached(upstream) => {
                let since = self.nodes[node].now(self.now);
                let pinned = None;
                self.start(node, Tree::Standby { since, pinned }, Some(upstream));
            }
            Action::StartPrimary(epoch) => self.start_primary(node, epoch),
            Action::Assume(epoch) => self.assume(node, epoch),
            Action::Stop(mode) => self.stop(node, mode),
            Action::Follow(upstream) => self.follow(node, upstream),
            Action::Begin(kind) => self.begin_job(node, kind),
            Action::CancelJob => self.cancel_job(node),
            Action::Abandon => self.abandon(node),
            Action::StepDown(step) => {
                if let Some(sidecar) = &mut self.nodes[node].sidecar {
                    sidecar.local.epochs.stepped_down = Some(step);
                }
            }
            Action::UnblockReplay => self.unblock_replay(node),
            Action::KeepSlots(names) => self.keep_slots(node, &names),
            Action::AdvanceSlots(slots) => self.advance_slots(node, &slots),
            Action::KeepDeclared { keep, drop } => self.keep_declared(node, &keep, &drop),
            Action::CompareCopies {
                upstream,
                copies,
                load,
            } => self.compare_copies(node, upstream, copies, load),
            Action::PausePools(index) => {
                let now = self.nodes[node].now(self.now);
                if let Some(sidecar) = &mut self.nodes[node].sidecar {
                    sidecar.local.planned.pausing = Some((index, now));
                }
            }
            Action::Synchronize { set, barrier } => self.synchronize(node, set, barrier),
            Action::ReconnectStandbys(standbys) => self.reconnect(node, &standbys),
            Action::Repair(corruption) => {
                if let Some(sidecar) = &mut self.nodes[node].sidecar {
                    sidecar.local.request_repair(corruption);
                }
                self.mark_dirty(node);
            }
            Action::Maintain(id, kind) => {
                if let Some(sidecar) = &mut self.nodes[node].sidecar {
                    sidecar.local.request_maintenance(id, kind);
                }
                self.mark_dirty(node);
            }
            Action::Withdraw(id) => {
                if let Some(sidecar) = &mut self.nodes[node].sidecar {
                    sidecar.local.requests.withdraw(&id);
                }
                self.mark_dirty(node);
            }
            Action::GiveTurn(name) => {
                let now = self.nodes[node].now(self.now);
                if let Some(sidecar) = &mut self.nodes[node].sidecar {
                    sidecar.local.set_clone_turn(name, now);
                }
            }
            Action::ExpectTimeline(timeline, fork) => {
                if let Some(sidecar) = &mut self.nodes[node].sidecar {
                    sidecar.local.expect_timeline(timeline, &fork);
                }
            }
            Action::RequestFetch(fetch) => {
                let now = self.nodes[node].now(self.now);
                self.count("WAL fetched before an election");
                self.transcribe(node, || {
                    format!("lets {} fetch WAL from {}", fetch.member, fetch.from)
                });
                if let Some(sidecar) = &mut self.nodes[node].sidecar {
                    sidecar.local.request_fetch(fetch, now);
                }
            }
            Action::Release { epoch, why } => self.release(node, epoch, why),
            Action::Propose(command) => self.propose(node, *command),
            Action::TransferLeadership(to) => {
                let now = self.nodes[node].now(self.now);
                if let Some(sidecar) = &mut self.nodes[node].sidecar {
                    sidecar.raft.transfer_tried = Some(now);
                }
                if self.raft.leader == Some(node) {
                    self.raft.transfer = self.index_of(&to);
                }
                self.refresh_view(node);
            }
        }
    }

    /// Opens the gate until the lease's deadlines. Does nothing if the node does not hold the
    /// lease.
    fn open_gate(&mut self, node: usize, epoch: Epoch) {
        let stuck = self.is_mutant(Mutant::GateNeverCloses);
        let now = self.nodes[node].now(self.now);
        let has_ended = self.nodes[node].guard.ended >= epoch;
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        let Some(deadlines) = sidecar.deadlines(epoch, now).filter(|_| !has_ended) else {
            return;
        };
        let deadlines = if stuck { Deadlines::NEVER } else { deadlines };
        if sidecar.gate == GateSetting::CLOSED {
            sidecar.session_epoch = epoch;
        }
        sidecar.draining = false;
        let opens = sidecar.gate.epoch != epoch;
        if opens {
            sidecar.local.epochs.gate_opened_at = Some(now);
        }
        sidecar.gate = GateSetting {
            epoch,
            hold_at: deadlines.hold,
            close_at: deadlines.close,
        };
        self.on_gate_opened(node, epoch);
        if opens {
            self.probe_now(node);
        }
        self.mark_dirty(node);
    }

    fn drain_gate(&mut self, node: usize, epoch: Epoch) {
        if let Some(sidecar) = &mut self.nodes[node].sidecar
            && sidecar.gate.epoch == epoch
        {
            sidecar.draining = true;
        }
    }

    pub(crate) fn close_gate(&mut self, node: usize) {
        if self.is_mutant(Mutant::GateNeverCloses) {
            return;
        }
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.gate = GateSetting::CLOSED;
            sidecar.draining = false;
        }
        self.mark_dirty(node);
    }

    /// Starts a primary. Rechecks the lease first, because time has passed since the decision.
    fn start_primary(&mut self, node: usize, epoch: Epoch) {
        if self.nodes[node].postgres.is_some() {
            return;
        }
        self.observe(Observation::StartRequested(node, epoch));
        let since = self.nodes[node].now(self.now);
        self.start(node, Tree::Primary { epoch, since }, None);
    }

    fn assume(&mut self, node: usize, epoch: Epoch) {
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        // If a guard already has the secret, the command is in flight.
        let Some(secret) = sidecar.secrets.remove(&epoch) else {
            return;
        };
        self.observe(Observation::StartRequested(node, epoch));
        self.ensure_guard(node);
        let request = GuardRequest::Assume(secret);
        self.send_guard_command(node, GuardCommand { epoch, request });
        self.mark_dirty(node);
    }

    /// Starts PostgreSQL through the guard and resets the sidecar's view of it.
    fn start(&mut self, node: usize, tree: Tree, upstream: Option<Upstream>) {
        let n = &mut self.nodes[node];
        let Some(sidecar) = n.sidecar.as_mut().filter(|_| n.postgres.is_none()) else {
            return;
        };
        let (epoch, secret) = match &tree {
            Tree::Primary { epoch, .. } => match sidecar.secrets.remove(epoch) {
                Some(secret) => (*epoch, Some(secret)),
                None => return,
            },
            Tree::Standby { .. } | Tree::Unknown | Tree::Empty => (n.disk.adopted, None),
        };
        let now = n.clock.read(self.now);
        if let (Tree::Standby { .. }, Some(data)) = (&tree, &mut n.disk.data) {
            data.install_slot_copies(std::mem::take(&mut sidecar.loaded));
        }
        sidecar.follow_sequence += 1;
        sidecar.local.record_start(tree.clone());
        if let Some(upstream) = &upstream {
            sidecar.local.set_upstream(upstream.clone(), now);
        }
        self.configure_start(node, &tree);
        self.ensure_guard(node);
        let request = GuardRequest::Start(tree, secret, upstream);
        self.send_guard_command(node, GuardCommand { epoch, request });
        self.mark_dirty(node);
    }

    /// The guard has begun the start.
    pub fn on_started(&mut self, node: usize) {
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.confirm_start();
        }
        self.mark_dirty(node);
    }

    /// Sends a stop command. Repeating it has no effect; a more forceful mode restarts the timer.
    fn stop(&mut self, node: usize, mode: StopMode) {
        self.refuse_late_start(node);
        let now = self.nodes[node].now(self.now);
        let n = &mut self.nodes[node];
        let epoch = n.disk.adopted;
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        if !sidecar.local.request_stop(mode, now) {
            return;
        }
        let drains = mode == StopMode::Fast && sidecar.local.epochs.gate_open.is_some();
        let (nonce, guard) = (sidecar.me.nonce, sidecar.guard.unwrap_or_default());
        let request = GuardRequest::Stop(mode);
        let command = GuardCommand { epoch, request };
        // The handover waits for sessions to drain, and longer for those that log in meanwhile.
        if drains && self.fault_chance(50) {
            let longest_ms = if self.chance(50) { 100 } else { 2100 };
            let drained = self.random_delay(1, longest_ms);
            if let Some(sidecar) = &mut self.nodes[node].sidecar {
                sidecar.local.run.is_stop_delayed = true;
            }
            self.schedule_sidecar(node, drained, NodeEvent::SendCommand(nonce, guard, command));
        } else {
            self.send_guard_command(node, command);
        }
        self.mark_dirty(node);
    }

    pub(crate) fn send_delayed_stop(&mut self, node: usize, command: GuardCommand) {
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.run.is_stop_delayed = false;
        }
        self.send_guard_command(node, command);
        self.mark_dirty(node);
    }

    /// Sends the secret to every voter. This process never collects the epoch again.
    fn release(&mut self, node: usize, epoch: Epoch, why: String) {
        let n = &mut self.nodes[node];
        let shutdown_lsn = n
            .disk
            .data
            .as_ref()
            .filter(|data| data.clean)
            .map(|data| data.end());
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        let Some(secret) = sidecar.secrets.remove(&epoch) else {
            // The secret was lost with a guard, so the lease has to expire.
            sidecar.local.epochs.releasable = None;
            return;
        };
        sidecar.local.record_release(epoch);
        let note = ReleaseNote {
            why,
            shutdown_lsn,
            steps: vec![TimedStep {
                name: "released".to_owned(),
                ms: 0,
            }],
        };
        self.send_release(node, epoch, secret, note);
        self.mark_dirty(node);
    }
}
