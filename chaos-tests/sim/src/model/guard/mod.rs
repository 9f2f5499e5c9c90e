//! The guard: proves that the process tree is empty, and releases its epoch.

mod commands;
mod deadlines;
mod failure;

use pgha_core::decide::StopMode;
use pgha_core::{Epoch, Mono};

use crate::model::World;
use crate::model::event::{NodeEvent, ReleaseSecret, TreeExit};
use crate::model::tree::{Guard, PendingRelease};
use crate::mutant::Mutant;
use crate::time::{MS, Nanos};

/// A living sidecar takes the secret over within this time; otherwise its guard waits for the
/// deadline.
const ACK_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(50);

impl World {
    /// No process of the tree is left. The guard reports this to its sidecar, and gives the secret
    /// back.
    pub(crate) fn on_tree_exit(
        &mut self,
        node: usize,
        epoch: Option<Epoch>,
        kill_at: Option<Mono>,
        why: &str,
    ) {
        let now = self.nodes[node].now(self.now);
        let releases_early = self.is_mutant(Mutant::ReleasedUnanswered);
        let n = &mut self.nodes[node];
        if n.guard.frozen {
            let ended = NodeEvent::TreeExited(epoch, kill_at, why.to_owned());
            return n.guard.waiting.push(ended);
        }
        n.guard.ended = n.guard.ended.max(epoch.unwrap_or_default());
        let (is_connected, guard) = (n.has_guard(), n.guard.id);
        // The guard of an earlier sidecar has no sidecar to report to.
        let is_reported = is_connected || !n.guard.alive;
        let secret = n.guard.secret.take().filter(|(of, _)| Some(*of) == epoch);
        if let Some((epoch, secret)) = secret {
            let until = now + ACK_TIMEOUT;
            let until = until.max(kill_at.filter(|_| !releases_early).unwrap_or_default());
            n.guard.pending_release = Some(PendingRelease {
                epoch,
                secret,
                why: why.to_owned(),
            });
            let after = n.clock.real_time_at(until).saturating_sub(self.now);
            self.schedule_tree(node, after, NodeEvent::AckMissed(epoch));
        }
        let agent = self
            .nonce(node)
            .filter(|_| is_reported && self.nodes[node].cleanup.is_none());
        if let Some(nonce) = agent {
            let delay = self.random_delay(0, 3);
            let ended = TreeExit {
                by: is_connected.then_some(guard),
                epoch,
                secret: secret.map(|(_, secret)| secret).filter(|_| is_connected),
                why: why.to_owned(),
            };
            self.schedule_sidecar(node, delay, NodeEvent::TreeEmpty(nonce, ended));
        }
        if !is_connected {
            self.send_pending_release(node);
        }
    }

    /// The sidecar has not taken over the secret of `epoch`, and its gate has closed by now.
    pub(crate) fn on_ack_timeout(&mut self, node: usize, epoch: Epoch) {
        let now = self.nodes[node].now(self.now);
        let releases_early = self.is_mutant(Mutant::ReleasedUnanswered);
        let n = &mut self.nodes[node];
        let guard = &mut n.guard;
        if guard.frozen {
            return guard.waiting.push(NodeEvent::AckMissed(epoch));
        }
        // The lease's threads may have renewed the lease while the agent hung.
        let later = guard
            .board
            .map(|(of, deadlines)| (of, deadlines.kill))
            .filter(|(of, until)| *of == epoch && now < *until);
        if let Some((_, until)) = later.filter(|_| !releases_early) {
            let after = n.clock.real_time_at(until).saturating_sub(self.now);
            return self.schedule_tree(node, after, NodeEvent::AckMissed(epoch));
        }
        if guard
            .pending_release
            .as_ref()
            .is_some_and(|u| u.epoch == epoch)
        {
            self.count("release beside a sidecar that stands still");
            self.send_pending_release(node);
        }
    }

    /// The guard releases the epoch whose secret no sidecar has taken over.
    pub(crate) fn send_pending_release(&mut self, node: usize) {
        if let Some(ended) = self.nodes[node].guard.pending_release.take() {
            self.release_by_guard(node, ended.epoch, ended.secret, &ended.why);
        }
    }

    pub(crate) fn release_by_guard(
        &mut self,
        node: usize,
        epoch: Epoch,
        secret: ReleaseSecret,
        why: &str,
    ) {
        let n = &mut self.nodes[node];
        n.guard_released = n.guard_released.max(epoch);
        let data = n.disk.data.as_ref();
        let note = pgha_core::report::ReleaseNote {
            why: why.to_owned(),
            shutdown_lsn: data.filter(|d| d.clean).map(|d| d.end()),
            steps: Vec::new(),
        };
        self.count("release by guard");
        self.send_release(node, epoch, secret, note);
    }

    /// A new sidecar empties what is left of the tree, and waits for it.
    pub fn kill_leftovers(&mut self, node: usize) -> Nanos {
        let n = &mut self.nodes[node];
        if n.guard.frozen {
            // A guard that does not exit when asked is killed.
            n.guard = Guard::default();
        }
        if n.postgres.is_some() {
            self.signal(node, StopMode::Kill, "left over");
            80 * MS
        } else {
            5 * MS
        }
    }

    /// Kills a primary that has lost its sidecar, and with it the gate and the lease. A standby
    /// keeps running.
    pub(crate) fn on_sidecar_lost(&mut self, node: usize) {
        let n = &self.nodes[node];
        if !n.guard_runs() || n.has_guard() {
            return;
        }
        if n.postgres.as_ref().is_some_and(|p| p.epoch.is_some()) {
            self.signal(node, StopMode::Kill, "its sidecar died");
        }
        self.send_pending_release(node);
    }
}
