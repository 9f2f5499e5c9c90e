//! A sidecar's lease threads, which send renewals and receive grants without involving the agent.

use std::time::Duration;

use pgha_core::lease::{Deadlines, Hold, LeaseHolder, Renewal, release_hash};
use pgha_core::report::ReleaseNote;
use pgha_core::{Epoch, Mono, RaftId};
use rand::RngExt;

use crate::model::World;
use crate::model::event::{Message, NodeEvent, ReleaseSecret};
use crate::model::observation::Observation;
use crate::mutant::Mutant;

/// A PostgreSQL that answered nothing for this long is hung.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Starts acquiring the lease of `epoch`, and drops any earlier one.
    pub fn hold_lease(&mut self, node: usize, epoch: Epoch) {
        let secret: ReleaseSecret = self.rng.random();
        let Some(membership) = self
            .effective_membership(node)
            .map(|membership| membership.id)
        else {
            return;
        };
        let Some(me) = self.nodes[node].disk.raft_id else {
            return;
        };
        let quorums = self.electorate(node);
        let n = &mut self.nodes[node];
        let timing = n.disk.state.settings.lease();
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        let current = sidecar.holder.as_ref().map(LeaseHolder::epoch);
        if epoch <= sidecar.local.epochs.resigned || current == Some(epoch) {
            return;
        }
        if let Some(old) = current {
            sidecar.local.epochs.resigned = sidecar.local.epochs.resigned.max(old);
        }
        self.bound_deadlines(node);
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        let nonce = sidecar.me.nonce;
        let holder = LeaseHolder::new(me, epoch, nonce, timing, membership, quorums);
        sidecar.holder = Some(holder);
        sidecar.held_since = None;
        sidecar.release_hash = release_hash(&secret);
        sidecar.secrets.insert(epoch, secret);
        sidecar.renews_at = 0;
        self.schedule_sidecar(node, 0, NodeEvent::Renew(nonce, epoch));
    }

    /// Renews with the lease time that this node has applied, while its log still names the
    /// holder's epoch.
    pub(super) fn apply_timing(&mut self, node: usize) {
        let now = self.nodes[node].now(self.now);
        let n = &mut self.nodes[node];
        let (Some(sidecar), Some(record)) = (&mut n.sidecar, n.disk.state.primary()) else {
            return;
        };
        let timing = n.disk.state.settings.lease();
        let is_outdated =
            |it: &&mut LeaseHolder<u64>| it.epoch() == record.epoch && it.timing() != timing;
        let Some(holder) = sidecar.holder.as_mut().filter(is_outdated) else {
            return;
        };
        holder.set_timing(timing, now);
        sidecar.renews_at = 0;
        let renew = NodeEvent::Renew(sidecar.me.nonce, record.epoch);
        self.count("lease time changed under a holder");
        self.move_deadlines(node);
        self.schedule_sidecar(node, 0, renew);
    }

    /// Limits infinite deadlines to one lease time from now, because their lease is being dropped.
    pub(super) fn bound_deadlines(&mut self, node: usize) {
        let now = self.nodes[node].now(self.now);
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        let Some(holder) = sidecar.holder.as_ref().filter(|h| h.is_unlimited()) else {
            return;
        };
        let (epoch, timing) = (holder.epoch(), holder.timing());
        sidecar.grantor.limit_promise(now, timing);
        let deadlines = timing.deadlines(now);
        if sidecar.gate.epoch == epoch {
            sidecar.gate.close_at = sidecar.gate.close_at.min(deadlines.close);
        }
        self.set_guard_deadlines(node, epoch, deadlines.into());
    }

    /// Sets the gate's and guard's deadlines from the held lease. Returns whether a lease is held.
    pub(super) fn move_deadlines(&mut self, node: usize) -> bool {
        let now = self.nodes[node].now(self.now);
        let (stuck, alone) = (
            self.is_mutant(Mutant::GateNeverCloses),
            self.is_mutant(Mutant::AlonePermanently),
        );
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return false;
        };
        let Some(holder) = &mut sidecar.holder else {
            return false;
        };
        let epoch = holder.epoch();
        let Hold::Held(deadlines) = holder.hold(now) else {
            return false;
        };
        if alone && sidecar.gate.close_at == Mono::NEVER {
            return true;
        }
        if deadlines == Deadlines::NEVER && !sidecar.grantor.make_promise_unlimited(epoch) {
            // A later epoch is on its way to the holder.
            return true;
        }
        if self.set_guard_deadlines(node, epoch, deadlines.into())
            && !stuck
            && let Some(sidecar) = &mut self.nodes[node].sidecar
            && sidecar.gate.epoch == epoch
        {
            (sidecar.gate.hold_at, sidecar.gate.close_at) = (deadlines.hold, deadlines.close);
        }
        true
    }

    /// Stops renewing.
    pub fn drop_lease(&mut self, node: usize) {
        self.bound_deadlines(node);
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        if let Some(holder) = sidecar.holder.take() {
            sidecar.local.epochs.resigned = sidecar.local.epochs.resigned.max(holder.epoch());
        }
        sidecar.held_since = None;
    }

    /// Sends the next renewal to every voter.
    pub fn renew(&mut self, node: usize, epoch: Epoch) {
        let now = self.nodes[node].now(self.now);
        let Some(membership) = self.effective_membership(node).cloned() else {
            return;
        };
        let start_wait = self.start_wait(node);
        let (read_at, flush_lsn) = self.sample_flush_position(node);
        let stalls = self.is_agent_stalled(node);
        let n = &mut self.nodes[node];
        let adopted = n.disk.adopted;
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        let hung = sidecar.local.run.hung;
        let Some(holder) = sidecar.holder.as_mut().filter(|h| h.epoch() == epoch) else {
            return;
        };
        if self.now < sidecar.renews_at {
            // A renewal that was due earlier has taken its place.
            return;
        }
        let timing = holder.timing();
        let nonce = sidecar.me.nonce;
        let release_hash = sidecar.release_hash;
        let members = membership.nodes.keys().copied();
        let asked = holder.renewal_targets(members, now);
        let (held, no_end) = (holder.is_held(now), holder.is_unlimited());
        let Some(send) = holder.send(now) else {
            return self.mark_dirty(node);
        };
        let every = n.clock.real_time_at(now + holder.next_renewal_in(now));
        sidecar.renews_at = every;
        self.schedule_sidecar(
            node,
            every.saturating_sub(self.now),
            NodeEvent::Renew(nonce, epoch),
        );
        if hung && no_end {
            // This lease would never expire.
            return self.drop_lease(node);
        }
        if hung || stalls {
            return;
        }
        let renewal = Renewal {
            epoch,
            nonce,
            timing,
            start_wait,
            release_hash,
            flush_lsn,
            membership: membership.id,
            adopted,
            held,
        };
        self.observe(Observation::Renewed {
            send,
            read_at,
            renewal: &renewal,
        });
        let me = self.nodes[node].disk.raft_id;
        for (to, index) in membership.nodes {
            if !asked.contains(&to) {
                continue;
            }
            if me == Some(to) {
                self.on_renewal(node, node, send, renewal.clone());
            } else if index != node {
                let renewal = renewal.clone();
                self.send(node, index, &Message::Renewal { to, send, renewal });
            }
        }
    }

    pub(super) fn on_epoch_seen(&mut self, node: usize, adopted: Epoch) {
        let stuck = self.is_mutant(Mutant::GateNeverCloses);
        let current = self.nodes[node]
            .sidecar
            .as_ref()
            .and_then(|s| s.holder.as_ref());
        if current.is_some_and(|holder| adopted > holder.epoch()) {
            self.bound_deadlines(node);
        }
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        let Some(holder) = &mut sidecar.holder else {
            return;
        };
        holder.observe_epoch(adopted);
        if adopted > holder.epoch() && sidecar.gate.epoch == holder.epoch() && !stuck {
            // Its sessions wait for a reinstatement.
            sidecar.gate.close_at = Mono::from_nanos(1);
            self.mark_dirty(node);
        }
    }

    /// A grantor has answered.
    pub fn on_renewal_answer(
        &mut self,
        node: usize,
        by: RaftId,
        epoch: Epoch,
        send: u64,
        granted: bool,
        adopted: Epoch,
    ) {
        let now = self.nodes[node].now(self.now);
        self.on_epoch_seen(node, adopted);
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        let Some(holder) = sidecar.holder.as_mut().filter(|h| h.epoch() == epoch) else {
            return;
        };
        let was_held = holder.is_held(now);
        if granted {
            holder.record_grant(by, send, now);
        }
        if !self.move_deadlines(node) {
            return;
        }
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        let first = sidecar.held_since.is_none();
        sidecar.held_since.get_or_insert(now);
        let long = sidecar.holder.as_ref();
        let long = long.is_some_and(|holder| holder.timing().lease_ms() >= 10_000);
        if !was_held {
            self.mark_dirty(node);
        }
        if first && long {
            self.count("lease of ten seconds or more held");
        }
    }

    /// Proves to every voter that no process of `epoch` is left.
    pub fn send_release(
        &mut self,
        node: usize,
        epoch: Epoch,
        secret: ReleaseSecret,
        note: ReleaseNote,
    ) {
        self.count("release sent");
        let message = Message::Release {
            epoch,
            secret,
            note,
        };
        // Twice, as one datagram's loss would cost a lease.
        self.broadcast(node, &message);
        self.broadcast(node, &message);
        if let Message::Release {
            epoch,
            secret,
            note,
        } = message
        {
            self.on_release(node, epoch, &secret, note);
        }
    }
}
