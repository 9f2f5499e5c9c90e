//! How a sidecar reacts to a frozen or dead guard. A frozen guard does nothing until it thaws; a
//! dead one loses its epoch's release secret.

use std::time::Duration;

use pgha_core::decide::{StopMode, Tree};

use crate::faults::fault::Heal;
use crate::model::World;
use crate::model::event::{GuardRequest, NodeEvent};
use crate::model::tree::Guard;
use crate::mutant::Mutant;
use crate::time::Nanos;

/// How long the guard may take to acknowledge a start command before the sidecar considers it dead.
const START_TIMEOUT: Duration = Duration::from_secs(10);

impl Guard {
    /// Whether a command to hold a tree arrived while the guard was frozen.
    fn has_pending_assume(&self) -> bool {
        let assume = |event: &NodeEvent| matches!(event, NodeEvent::CommandReceived(command) if matches!(command.request, GuardRequest::Assume(_)));
        self.waiting.iter().any(assume)
    }
}

impl World {
    /// The guard dies. Its sidecar learns of it at once, unless the sidecar is frozen.
    pub(crate) fn kill_guard(&mut self, node: usize) {
        let at = self.now;
        let n = &mut self.nodes[node];
        let id = n.guard.id;
        if !std::mem::take(&mut n.guard).alive {
            return;
        }
        n.guard.missed_at = at;
        if let Some(nonce) = self.nonce(node) {
            self.schedule_sidecar(node, 0, NodeEvent::GuardGone(nonce, id));
        }
    }

    /// Freezes the guard, which stops its heartbeat. If it holds a primary's tree, the sidecar
    /// considers it dead after half a lease.
    pub(crate) fn freeze_guard(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        if !n.guard.alive || std::mem::replace(&mut n.guard.frozen, true) {
            return;
        }
        let id = n.guard.id;
        self.nodes[node].guard.missed_at = self.await_answer(node);
        let longest = if self.chance(50) { 900 } else { 15_000 };
        self.heal_in(20, longest, Heal::Guard(node, id));
    }

    /// The guard has to report within half a lease that it runs. Returns when that time is over.
    pub(super) fn await_answer(&mut self, node: usize) -> Nanos {
        let n = &self.nodes[node];
        let half = n.disk.state.settings.lease().lease() / 2;
        let half = u64::try_from(half.as_nanos()).unwrap_or(Nanos::MAX);
        let missed = NodeEvent::GuardMissed(n.guard.id);
        self.schedule_sidecar(node, half, missed);
        self.now.saturating_add(half)
    }

    /// Starts the timeout for a start command sent to a frozen guard.
    pub(super) fn await_start(&mut self, node: usize) {
        let n = &self.nodes[node];
        let until = n.clock.real_time_at(n.now(self.now) + START_TIMEOUT);
        let missed = NodeEvent::GuardMissed(n.guard.id);
        self.schedule_sidecar(node, until.saturating_sub(self.now), missed);
    }

    /// Thaws the guard, which handles its pending events, deadlines first.
    pub(crate) fn thaw_guard(&mut self, node: usize, id: u64) {
        let n = &mut self.nodes[node];
        if n.guard.id != id || !std::mem::take(&mut n.guard.frozen) {
            return;
        }
        n.thawed_at = self.now;
        let (deadlines, others): (Vec<_>, Vec<_>) = std::mem::take(&mut n.guard.waiting)
            .into_iter()
            .partition(|event| matches!(event, NodeEvent::GuardWakes(_)));
        if n.postgres.as_ref().is_some_and(|p| p.postmaster_dead) {
            self.signal(node, StopMode::Kill, "its postmaster died");
        }
        for event in deadlines.into_iter().chain(others) {
            self.on_guard(node, event);
        }
        self.on_sidecar_lost(node);
    }

    /// Handles events that concern only the guard.
    pub(crate) fn on_guard(&mut self, node: usize, event: NodeEvent) {
        match event {
            NodeEvent::AckMissed(epoch) => self.on_ack_timeout(node, epoch),
            NodeEvent::GuardWakes(id) => self.check_guard_deadlines(node, id),
            NodeEvent::CommandReceived(command) => self.run_guard_command(node, command),
            NodeEvent::TreeExited(epoch, kill_at, why) => {
                self.on_tree_exit(node, epoch, kill_at, &why);
            }
            _ => {}
        }
    }

    /// Handles an unresponsive guard. The timeout is half a lease under a deadline, and longer
    /// after a start.
    pub(crate) fn on_guard_timeout(&mut self, node: usize, id: u64) {
        let n = &self.nodes[node];
        let now = n.now(self.now);
        let Some(sidecar) = n.sidecar.as_ref().filter(|_| n.has_guard()) else {
            return;
        };
        let starting = sidecar.local.run.starting;
        let is_missed = match &sidecar.local.tree {
            Tree::Standby { since, .. } | Tree::Primary { since, .. } if starting => {
                now >= *since + START_TIMEOUT
            }
            Tree::Primary { .. } => true,
            Tree::Standby { .. } => n.guard.has_pending_assume(),
            Tree::Unknown | Tree::Empty => false,
        };
        if n.guard.id == id && n.guard.frozen && is_missed {
            self.count("guard taken for dead");
            self.reap_guard(node, id);
        }
    }

    /// The sidecar, which is also a subreaper, empties the process tree. The secret was lost with
    /// the guard, so the lease has to expire.
    pub(crate) fn reap_guard(&mut self, node: usize, id: u64) {
        if self.is_mutant(Mutant::GuardUnburied) {
            return;
        }
        let n = &mut self.nodes[node];
        let Some(sidecar) = n.sidecar.as_mut().filter(|s| s.guard == Some(id)) else {
            return;
        };
        sidecar.guard = None;
        let nothing_left = n.postgres.is_none();
        let believed = matches!(
            sidecar.local.tree,
            Tree::Standby { .. } | Tree::Primary { .. }
        );
        n.guard = Guard {
            missed_at: n.guard.missed_at,
            ..Guard::default()
        };
        // No session may write while no guard watches the process tree.
        self.close_gate(node);
        self.drop_lease(node);
        self.signal(node, StopMode::Kill, "its guard died");
        if nothing_left && believed {
            self.on_tree_exit(node, None, None, "its guard died");
        }
        self.mark_dirty(node);
    }
}
