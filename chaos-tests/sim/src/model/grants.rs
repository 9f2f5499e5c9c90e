//! A sidecar's voter: grants or refuses leases, and persists the holder's flush position.

use std::time::Duration;

use pgha_core::lease::{Answer, Renewal, RenewalRefusal};
use pgha_core::report::ReleaseNote;
use pgha_core::{Epoch, Lsn};

use crate::faults::fault::Heal;
use crate::kinds::Kind;
use crate::model::World;
use crate::model::event::{Message, NodeEvent, ReleaseSecret};
use crate::model::observation::Observation;
use crate::mutant::Mutant;
use crate::time::{MS, Nanos};

impl World {
    /// How long a started member waits before it grants, by the settings that this node has
    /// applied.
    pub fn start_wait(&self, node: usize) -> Duration {
        if self.is_mutant(Mutant::GrantorForgets) {
            return Duration::ZERO;
        }
        self.nodes[node].disk.state.settings.start_wait()
    }

    /// A grantor decides on a renewal.
    pub fn on_renewal(&mut self, node: usize, from: usize, send: u64, renewal: Renewal<u64>) {
        let now = self.nodes[node].now(self.now);
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        let answer = sidecar.grantor.renew(now, &renewal);
        self.persist_position(node);
        let grants_old_epoch = self.is_mutant(Mutant::OldEpochGranted);
        let granted = match answer {
            Answer::Granted => true,
            Answer::Refused(RenewalRefusal::OldEpoch) if grants_old_epoch => true,
            Answer::Refused(refusal) => {
                self.count(&format!("renewal refused {}", refusal.kind()));
                false
            }
            // The voter does not answer: the holder's next renewal arrives in time.
            Answer::AdoptFirst(epoch) => return self.adopt_epoch(node, epoch),
        };
        let adopted = if grants_old_epoch {
            renewal.epoch
        } else {
            self.nodes[node].disk.adopted
        };
        let Some(by) = self.nodes[node].disk.raft_id else {
            return;
        };
        if granted {
            self.observe(Observation::Granted {
                holder: from,
                by,
                epoch: renewal.epoch,
                send,
            });
        }
        let message = Message::Answer {
            by,
            nonce: renewal.nonce,
            epoch: renewal.epoch,
            send,
            granted,
            adopted,
        };
        if from == node {
            self.on_renewal_answer(node, by, renewal.epoch, send, granted, adopted);
        } else {
            self.send(node, from, &message);
        }
    }

    /// Starts persisting the adopted epoch.
    pub fn adopt_epoch(&mut self, node: usize, epoch: Epoch) {
        if self.nodes[node].disk_hangs {
            return;
        }
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        if sidecar.adopting.is_some_and(|under_way| under_way >= epoch) {
            return;
        }
        sidecar.adopting = Some(epoch);
        let me = sidecar.me.nonce;
        let delay = if self.nodes[node].disk_stalls {
            self.random_delay(200, 5000)
        } else {
            self.random_delay(1, 20)
        };
        self.schedule_sidecar(node, delay, NodeEvent::Adopted(me, epoch));
    }

    /// The adopted epoch is on disk: the grantor may answer for it, and an older holder on this
    /// node stops.
    pub fn on_adopted(&mut self, node: usize, epoch: Epoch) {
        let n = &mut self.nodes[node];
        n.disk.adopted = n.disk.adopted.max(epoch);
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        sidecar.grantor.adopt(epoch);
        self.on_epoch_seen(node, epoch);
        self.mark_dirty(node);
    }

    /// A release arrived.
    pub fn on_release(
        &mut self,
        node: usize,
        epoch: Epoch,
        secret: &ReleaseSecret,
        note: ReleaseNote,
    ) {
        if let Some(sidecar) = &mut self.nodes[node].sidecar
            && sidecar.grantor.release(epoch, secret).is_valid()
        {
            sidecar.notes.entry(epoch).or_insert(note);
            self.mark_dirty(node);
        }
    }
}

/// How long a write takes.
const WRITE_DELAY: Nanos = 10 * MS;
/// How long a write takes on a stalled disk.
const STALLED_WRITE_DELAY: Nanos = 2000 * MS;

impl World {
    /// Writes the last position that the voter of this node received. If a write is under way,
    /// the newest position follows it.
    pub(crate) fn persist_position(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        let position = sidecar.grantor.reported();
        let Some(newest) =
            position.filter(|_| !sidecar.persisting_position && n.disk.holder_position != position)
        else {
            return;
        };
        sidecar.persisting_position = true;
        let nonce = sidecar.me.nonce;
        let delay = if n.disk_stalls {
            STALLED_WRITE_DELAY
        } else {
            WRITE_DELAY
        };
        self.observe(Observation::PositionWritten(delay));
        self.schedule_sidecar(node, delay, NodeEvent::PositionPersisted(nonce, newest));
    }

    /// Completes the write of a received position.
    pub(crate) fn on_position_persisted(&mut self, node: usize, position: (Epoch, Lsn)) {
        let n = &mut self.nodes[node];
        n.disk.holder_position = Some(position);
        if let Some(sidecar) = &mut n.sidecar {
            sidecar.persisting_position = false;
        }
        self.persist_position(node);
    }

    /// The flush position of the holder of `epoch` that this node's voter knows, or would know
    /// after a restart.
    pub(crate) fn remembered_flush_lsn(&self, node: usize, epoch: Epoch) -> Option<Lsn> {
        let n = &self.nodes[node];
        match &n.sidecar {
            Some(sidecar) => sidecar.grantor.flush_lsn(epoch),
            None => {
                let position = n.disk.holder_position.filter(|(of, _)| *of == epoch);
                position.map(|(_, flush_lsn)| flush_lsn)
            }
        }
    }
}

impl World {
    /// Blocks the sidecar's probes, as too many connections or a catalog lock would. PostgreSQL
    /// still serves its clients.
    pub(crate) fn block_probes(&mut self) {
        let serves = |node: &usize| {
            let n = &self.nodes[*node];
            n.is_writable() && n.postgres.as_ref().is_some_and(|p| p.epoch.is_some())
        };
        let Some(node) = (0..self.nodes.len()).find(serves) else {
            return;
        };
        if let Some(postgres) = &mut self.nodes[node].postgres {
            postgres.ignores_probes = true;
            let id = postgres.id;
            self.heal_in(500, 9000, Heal::Prober(node, id));
        }
    }

    pub(crate) fn unblock_probes(&mut self, node: usize, id: u64) {
        let postgres = self.nodes[node].postgres.as_mut();
        if let Some(postgres) = postgres.filter(|p| p.id == id) {
            postgres.ignores_probes = false;
        }
    }

    /// The position in the next renewal, and when it was read. If PostgreSQL does not answer,
    /// the sidecar reads it from the WAL files, as often as `LeaseTiming::flush_lsn_max_age` says.
    pub(crate) fn sample_flush_position(&mut self, node: usize) -> (Nanos, Lsn) {
        let unread = self.is_mutant(Mutant::FigureStands);
        let now = self.now;
        let n = &mut self.nodes[node];
        let holder = n.sidecar.as_ref().and_then(|s| s.holder.as_ref());
        let max_age = holder.map_or(0, |holder| holder.timing().flush_lsn_max_age().as_nanos());
        let flushed = n.disk.data.as_ref().map_or(Lsn::ZERO, |data| data.flushed);
        let Some(postgres) = &mut n.postgres else {
            return (now, flushed);
        };
        let is_reused = |(read, _): &(Nanos, Lsn)| {
            postgres.ignores_probes && (unread || u128::from(now.saturating_sub(*read)) < max_age)
        };
        let sample = postgres
            .flush_sample
            .filter(is_reused)
            .unwrap_or((now, flushed));
        postgres.flush_sample = Some(sample);
        sample
    }
}
