//! A sidecar's voter: grants or refuses leases, and persists the holder's flush position.

use std::time::Duration;

use pgha_core::lease::{Answer, Renewal, RenewalRefusal};
use pgha_core::report::ReleaseNote;
use pgha_core::{Epoch, Lsn};

use crate::faults::fault::Mend;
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
        if self.is(Mutant::GrantorForgets) {
            return Duration::ZERO;
        }
        self.nodes[node].disk.state.settings.start_wait()
    }

    /// A grantor decides on a renewal.
    pub fn renewal(&mut self, node: usize, from: usize, send: u64, renewal: Renewal<u64>) {
        let now = self.nodes[node].now(self.now);
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        let answer = sidecar.grantor.renew(now, &renewal);
        self.keep_told(node);
        let obeys = self.is(Mutant::OldEpochGranted);
        let granted = match answer {
            Answer::Granted => true,
            Answer::Refused(RenewalRefusal::OldEpoch) if obeys => true,
            Answer::Refused(refusal) => {
                self.count(&format!("renewal refused {}", refusal.kind()));
                false
            }
            // The voter does not answer: the holder's next renewal arrives in time.
            Answer::AdoptFirst(epoch) => return self.adopts(node, epoch),
        };
        let adopted = if obeys {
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
            self.answered(node, by, renewal.epoch, send, granted, adopted);
        } else {
            self.send(node, from, &message);
        }
    }

    /// Starts persisting the adopted epoch.
    pub fn adopts(&mut self, node: usize, epoch: Epoch) {
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        if sidecar.adopting.is_some_and(|under_way| under_way >= epoch) {
            return;
        }
        sidecar.adopting = Some(epoch);
        let me = sidecar.me.nonce;
        let delay = if self.nodes[node].disk_stalls {
            self.span(200, 5000)
        } else {
            self.span(1, 20)
        };
        self.sidecar_in(node, delay, NodeEvent::Adopted(me, epoch));
    }

    /// The adopted epoch is on disk: the grantor may answer for it, and an older holder on this
    /// node stops.
    pub fn adopted(&mut self, node: usize, epoch: Epoch) {
        let n = &mut self.nodes[node];
        n.disk.adopted = n.disk.adopted.max(epoch);
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        sidecar.grantor.adopt(epoch);
        self.heard_epoch(node, epoch);
        self.dirty(node);
    }

    /// A release arrived.
    pub fn released(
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
            self.dirty(node);
        }
    }
}

/// How long a write takes.
const WRITE: Nanos = 10 * MS;
/// How long a write takes on a stalled disk.
const STALLED_WRITE: Nanos = 2000 * MS;

impl World {
    /// Writes the last position that the voter of this node received. If a write is under way,
    /// the newest position follows it.
    pub(crate) fn keep_told(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        let told = sidecar.grantor.reported();
        let Some(newest) = told.filter(|_| !sidecar.keeping && n.disk.told != told) else {
            return;
        };
        sidecar.keeping = true;
        let nonce = sidecar.me.nonce;
        let takes = if n.disk_stalls { STALLED_WRITE } else { WRITE };
        self.observe(Observation::PositionWritten(takes));
        self.sidecar_in(node, takes, NodeEvent::Kept(nonce, newest));
    }

    /// Completes the write of a received position.
    pub(crate) fn kept(&mut self, node: usize, told: (Epoch, Lsn)) {
        let n = &mut self.nodes[node];
        n.disk.told = Some(told);
        if let Some(sidecar) = &mut n.sidecar {
            sidecar.keeping = false;
        }
        self.keep_told(node);
    }

    /// The flush position of the holder of `epoch` that this node's voter knows, or would know
    /// after a restart.
    pub(crate) fn knows_told(&self, node: usize, epoch: Epoch) -> Option<Lsn> {
        let n = &self.nodes[node];
        match &n.sidecar {
            Some(sidecar) => sidecar.grantor.flush_lsn(epoch),
            None => {
                let told = n.disk.told.filter(|(of, _)| *of == epoch);
                told.map(|(_, flush_lsn)| flush_lsn)
            }
        }
    }
}

impl World {
    /// Blocks the sidecar's probes, as too many connections or a catalog lock would. PostgreSQL
    /// still serves its clients.
    pub(crate) fn deafen_prober(&mut self) {
        let serves = |node: &usize| {
            let n = &self.nodes[*node];
            n.writable() && n.postgres.as_ref().is_some_and(|p| p.epoch.is_some())
        };
        let Some(node) = (0..self.nodes.len()).find(serves) else {
            return;
        };
        if let Some(postgres) = &mut self.nodes[node].postgres {
            postgres.deaf = true;
            let id = postgres.id;
            self.mend_in(500, 9000, Mend::Prober(node, id));
        }
    }

    pub(crate) fn prober_hears(&mut self, node: usize, id: u64) {
        let postgres = self.nodes[node].postgres.as_mut();
        if let Some(postgres) = postgres.filter(|p| p.id == id) {
            postgres.deaf = false;
        }
    }

    /// The position in the next renewal, and when it was read. If PostgreSQL does not answer,
    /// the sidecar reads it from the WAL files, as often as `LeaseTiming::flush_lsn_max_age` says.
    pub(crate) fn figure(&mut self, node: usize) -> (Nanos, Lsn) {
        let unread = self.is(Mutant::FigureStands);
        let now = self.now;
        let n = &mut self.nodes[node];
        let holder = n.sidecar.as_ref().and_then(|s| s.holder.as_ref());
        let most = holder.map_or(0, |holder| holder.timing().flush_lsn_max_age().as_nanos());
        let flushed = n.disk.data.as_ref().map_or(Lsn::ZERO, |data| data.flushed);
        let Some(postgres) = &mut n.postgres else {
            return (now, flushed);
        };
        let stands = |(read, _): &(Nanos, Lsn)| {
            postgres.deaf && (unread || u128::from(now.saturating_sub(*read)) < most)
        };
        let figure = postgres.figure.filter(stands).unwrap_or((now, flushed));
        postgres.figure = Some(figure);
        figure
    }
}
