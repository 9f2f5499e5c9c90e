//! A sidecar's commands to its guard. A command carries its epoch and may arrive late; the guard
//! refuses those of an earlier epoch.

use pgha_core::decide::{StopMode, Tree};
use pgha_core::lease::{LeaseHolder, TreeDeadlines};
use pgha_core::{Epoch, Mono};

use crate::model::World;
use crate::model::event::{GuardCommand, GuardRequest, NodeEvent, ReleaseSecret, TreeExit};
use crate::model::observation::Observation;
use crate::model::tree::Guard;
use crate::mutant::Mutant;

impl World {
    /// Sends a command. It waits in the socket of a frozen guard, and is lost with a dead one.
    pub(crate) fn send_guard_command(&mut self, node: usize, command: GuardCommand) {
        let n = &mut self.nodes[node];
        if !n.has_guard() {
            return;
        }
        if n.guard.frozen {
            if matches!(command.request, GuardRequest::Assume(_)) {
                self.await_answer(node);
            }
            let guard = &mut self.nodes[node].guard;
            guard.waiting.push(NodeEvent::CommandReceived(command));
        } else {
            self.run_guard_command(node, command);
        }
    }

    /// Executes or refuses a command in the guard.
    pub(crate) fn run_guard_command(&mut self, node: usize, command: GuardCommand) {
        let accepts_stale = self.is_mutant(Mutant::StaleCommandExecuted);
        let GuardCommand { epoch, request } = command;
        let guard = &mut self.nodes[node].guard;
        if matches!(request, GuardRequest::Ack) {
            guard.pending_release.take_if(|ended| ended.epoch == epoch);
            return;
        }
        if epoch < guard.highest_epoch && !accepts_stale {
            self.count("order of the past refused");
            return self.refuse_guard_command(node, &request);
        }
        guard.highest_epoch = guard.highest_epoch.max(epoch);
        match request {
            GuardRequest::Assume(_) | GuardRequest::Start(Tree::Primary { .. }, ..)
                if !self.guard_permits(node, epoch) =>
            {
                self.count("order without a lease refused");
                self.refuse_guard_command(node, &request);
            }
            GuardRequest::Ack => {}
            GuardRequest::Assume(secret) => self.hold_tree(node, epoch, secret),
            GuardRequest::Start(tree, secret, upstream) => {
                self.start_tree(node, epoch, &tree, secret);
                match upstream {
                    Some(upstream) => self.set_upstream(node, upstream),
                    None => self.follow_unchecked(node),
                }
            }
            GuardRequest::Stop(mode) => self.stop_tree(node, epoch, mode),
        }
    }

    /// Whether the guard's shared memory shows a valid lease for `epoch`.
    fn guard_permits(&self, node: usize, epoch: Epoch) -> bool {
        let n = &self.nodes[node];
        let now = n.now(self.now);
        let board = n.guard.board;
        board.is_some_and(|(of, deadlines)| of == epoch && now < deadlines.suspend)
    }

    fn refuse_guard_command(&mut self, node: usize, request: &GuardRequest) {
        let Some(nonce) = self.nonce(node) else {
            return;
        };
        match request {
            GuardRequest::Assume(_) => {
                self.schedule_sidecar(node, 0, NodeEvent::AssumeRefused(nonce));
            }
            GuardRequest::Start(..) => {
                self.schedule_sidecar(node, 0, NodeEvent::StartRefused(nonce));
            }
            GuardRequest::Ack | GuardRequest::Stop(_) => {}
        }
    }

    fn start_tree(
        &mut self,
        node: usize,
        epoch: Epoch,
        tree: &Tree,
        secret: Option<ReleaseSecret>,
    ) {
        // A sidecar that starts the next tree has seen the end of the last one, and left the
        // release to the guard.
        self.send_pending_release(node);
        self.launch(node, tree, epoch);
        if let Some(secret) = secret {
            self.assign_epoch(node, epoch, secret);
        }
        if let Some(nonce) = self.nonce(node) {
            // A command that arrives before the guard has reported the start is too early.
            let begun = self.random_delay(0, 20);
            self.schedule_sidecar(node, begun, NodeEvent::Started(nonce));
        }
    }

    fn hold_tree(&mut self, node: usize, epoch: Epoch, secret: ReleaseSecret) {
        let nonce = self.nonce(node);
        let (Some(postgres), Some(nonce)) = (&mut self.nodes[node].postgres, nonce) else {
            return self.refuse_guard_command(node, &GuardRequest::Assume(secret));
        };
        postgres.command_epoch = epoch;
        self.assign_epoch(node, epoch, secret);
        self.schedule_sidecar(node, 0, NodeEvent::Assumed(nonce, epoch));
    }

    /// The guard holds the tree for this epoch from now on.
    fn assign_epoch(&mut self, node: usize, epoch: Epoch, secret: ReleaseSecret) {
        let n = &mut self.nodes[node];
        n.guard.secret = Some((epoch, secret));
        if let Some(postgres) = &mut n.postgres {
            postgres.epoch = Some(epoch);
        }
        if let Some((of, deadlines)) = n.guard.board {
            self.set_guard_deadlines(node, of, deadlines);
        }
    }

    fn stop_tree(&mut self, node: usize, epoch: Epoch, mode: StopMode) {
        self.observe(Observation::StopAccepted(node, epoch));
        self.signal(node, mode, "ordered");
    }

    /// Starts a guard if the sidecar has none.
    pub(crate) fn ensure_guard(&mut self, node: usize) {
        let id = self.fresh_id();
        let now = self.nodes[node].now(self.now);
        let n = &mut self.nodes[node];
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        if sidecar.guard.is_none() {
            sidecar.guard = Some(id);
            n.guard = Guard {
                id,
                alive: true,
                ..Guard::default()
            };
        }
        // A new guard gets the deadlines at once, not at the next renewal.
        let epoch = sidecar.holder.as_ref().map(LeaseHolder::epoch);
        let held = epoch.and_then(|epoch| Some((epoch, sidecar.deadlines(epoch, now)?)));
        if let Some((epoch, deadlines)) = held {
            self.set_guard_deadlines(node, epoch, deadlines.into());
        }
        if self.nodes[node].guard.frozen {
            self.await_start(node);
        }
    }

    /// If the lease ends during a start as primary, the start finds no deadline and is refused.
    pub(crate) fn refuse_late_start(&mut self, node: usize) {
        let now = self.nodes[node].now(self.now);
        let n = &mut self.nodes[node];
        let is_connected = n.has_guard();
        if let Some(sidecar) = &mut n.sidecar
            && let Tree::Primary { epoch, .. } = sidecar.local.tree
            && sidecar.local.run.starting
            && is_connected
            && sidecar.deadlines(epoch, now).is_none()
        {
            n.guard.board = Some((epoch, TreeDeadlines::kill_at(Mono::ZERO)));
        }
    }

    /// PostgreSQL was not started, and the secret was lost with the command.
    pub(crate) fn on_start_refused(&mut self, node: usize) {
        let sidecar = self.nodes[node].sidecar.as_ref();
        if sidecar.is_some_and(|sidecar| sidecar.local.run.starting) {
            let ended = TreeExit {
                by: None,
                epoch: None,
                secret: None,
                why: "the guard refused to start it".to_owned(),
            };
            self.on_tree_empty(node, ended);
        }
    }

    /// The guard keeps the running tree as the primary's.
    pub(crate) fn on_assumed(&mut self, node: usize, epoch: Epoch) {
        let now = self.nodes[node].now(self.now);
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.assume_primary(epoch, now);
        }
        self.mark_dirty(node);
    }
}
