//! A sidecar's commands to its guard. A command carries its epoch and may arrive late; the guard
//! refuses those of an earlier epoch.

use pgha_core::decide::{StopMode, Tree};
use pgha_core::lease::{LeaseHolder, TreeDeadlines};
use pgha_core::{Epoch, Mono};

use crate::model::World;
use crate::model::event::{Ended, NodeEvent, Order, ReleaseSecret, Wish};
use crate::model::observation::Observation;
use crate::model::tree::Guard;
use crate::mutant::Mutant;

impl World {
    /// Sends a command. It waits in the socket of a frozen guard, and is lost with a dead one.
    pub(crate) fn order(&mut self, node: usize, order: Order) {
        let n = &mut self.nodes[node];
        if !n.has_guard() {
            return;
        }
        if n.guard.frozen {
            if matches!(order.wish, Wish::Assume(_)) {
                self.await_answer(node);
            }
            let guard = &mut self.nodes[node].guard;
            guard.waiting.push(NodeEvent::Ordered(order));
        } else {
            self.obey(node, order);
        }
    }

    /// Executes or refuses a command in the guard.
    pub(crate) fn obey(&mut self, node: usize, order: Order) {
        let obeys_the_past = self.is(Mutant::OldOrderObeyed);
        let Order { epoch, wish } = order;
        let guard = &mut self.nodes[node].guard;
        if matches!(wish, Wish::Ack) {
            guard.unanswered.take_if(|ended| ended.epoch == epoch);
            return;
        }
        if epoch < guard.seen && !obeys_the_past {
            self.count("order of the past refused");
            return self.refuse_order(node, &wish);
        }
        guard.seen = guard.seen.max(epoch);
        match wish {
            Wish::Assume(_) | Wish::Start(Tree::Primary { .. }, ..)
                if !self.guard_permits(node, epoch) =>
            {
                self.count("order without a lease refused");
                self.refuse_order(node, &wish);
            }
            Wish::Ack => {}
            Wish::Assume(secret) => self.hold_tree(node, epoch, secret),
            Wish::Start(tree, secret, upstream) => {
                self.begin_tree(node, epoch, &tree, secret);
                match upstream {
                    Some(upstream) => self.point(node, upstream),
                    None => self.follows_whoever(node),
                }
            }
            Wish::Stop(mode) => self.stop_tree(node, epoch, mode),
        }
    }

    /// Whether the guard's shared memory shows a valid lease for `epoch`.
    fn guard_permits(&self, node: usize, epoch: Epoch) -> bool {
        let n = &self.nodes[node];
        let now = n.now(self.now);
        let board = n.guard.board;
        board.is_some_and(|(of, deadlines)| of == epoch && now < deadlines.suspend)
    }

    fn refuse_order(&mut self, node: usize, wish: &Wish) {
        let Some(nonce) = self.nonce(node) else {
            return;
        };
        match wish {
            Wish::Assume(_) => self.sidecar_in(node, 0, NodeEvent::AssumeRefused(nonce)),
            Wish::Start(..) => self.sidecar_in(node, 0, NodeEvent::StartRefused(nonce)),
            Wish::Ack | Wish::Stop(_) => {}
        }
    }

    fn begin_tree(
        &mut self,
        node: usize,
        epoch: Epoch,
        tree: &Tree,
        secret: Option<ReleaseSecret>,
    ) {
        // A sidecar that starts the next tree has seen the end of the last one, and left the
        // release to the guard.
        self.release_unanswered(node);
        self.launch(node, tree, epoch);
        if let Some(secret) = secret {
            self.entrust(node, epoch, secret);
        }
        if let Some(nonce) = self.nonce(node) {
            // A command that arrives before the guard has reported the start is too early.
            let begun = self.span(0, 20);
            self.sidecar_in(node, begun, NodeEvent::Started(nonce));
        }
    }

    fn hold_tree(&mut self, node: usize, epoch: Epoch, secret: ReleaseSecret) {
        let nonce = self.nonce(node);
        let (Some(postgres), Some(nonce)) = (&mut self.nodes[node].postgres, nonce) else {
            return self.refuse_order(node, &Wish::Assume(secret));
        };
        postgres.ordered = epoch;
        self.entrust(node, epoch, secret);
        self.sidecar_in(node, 0, NodeEvent::Assumed(nonce, epoch));
    }

    /// The guard holds the tree for this epoch from now on.
    fn entrust(&mut self, node: usize, epoch: Epoch, secret: ReleaseSecret) {
        let n = &mut self.nodes[node];
        n.guard.secret = Some((epoch, secret));
        if let Some(postgres) = &mut n.postgres {
            postgres.epoch = Some(epoch);
        }
        if let Some((of, deadlines)) = n.guard.board {
            self.guard_deadline(node, of, deadlines);
        }
    }

    fn stop_tree(&mut self, node: usize, epoch: Epoch, mode: StopMode) {
        self.observe(Observation::StopObeyed(node, epoch));
        self.signal(node, mode, "ordered");
    }

    /// Starts a guard if the sidecar has none.
    pub(crate) fn need_guard(&mut self, node: usize) {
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
            self.guard_deadline(node, epoch, deadlines.into());
        }
        if self.nodes[node].guard.frozen {
            self.await_start(node);
        }
    }

    /// If the lease ends during a start as primary, the start finds no deadline and is refused.
    pub(crate) fn refuse_late_start(&mut self, node: usize) {
        let now = self.nodes[node].now(self.now);
        let n = &mut self.nodes[node];
        let hears = n.has_guard();
        if let Some(sidecar) = &mut n.sidecar
            && let Tree::Primary { epoch, .. } = sidecar.local.tree
            && sidecar.local.starting
            && hears
            && sidecar.deadlines(epoch, now).is_none()
        {
            n.guard.board = Some((epoch, TreeDeadlines::kill_at(Mono::ZERO)));
        }
    }

    /// PostgreSQL was not started, and the secret was lost with the command.
    pub(crate) fn start_refused(&mut self, node: usize) {
        let sidecar = self.nodes[node].sidecar.as_ref();
        if sidecar.is_some_and(|sidecar| sidecar.local.starting) {
            let ended = Ended {
                by: None,
                epoch: None,
                secret: None,
                why: "the guard refused to start it".to_owned(),
            };
            self.tree_empty(node, ended);
        }
    }

    /// The guard keeps the running tree as the primary's.
    pub(crate) fn assumed(&mut self, node: usize, epoch: Epoch) {
        let now = self.nodes[node].now(self.now);
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.assume_primary(epoch, now);
        }
        self.dirty(node);
    }
}
