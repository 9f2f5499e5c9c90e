//! Applications that read on standbys: the port that admits them, and a reader that holds up replay, so that PostgreSQL does
//! not show what the standby received since.

use pgha_core::decide::Arrives;
use pgha_core::report::Reading;

use crate::faults::fault::Mend;
use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::node::Node;
use crate::model::wal::{Record, RecordKind};
use crate::mutant::Mutant;
use crate::time::{MS, Nanos};

/// Counts looks at the data that did not see all of it.
pub(crate) const HELD: &str = "settled before all was replayed";
/// How long the sidecar waits for the replay of what was received.
const CATCH_UP: Nanos = 150 * MS;

impl Node {
    /// Whether applications find a standby there.
    pub(crate) fn reads_standby(&self) -> bool {
        self.postgres_runs() && self.postgres.as_ref().is_some_and(|p| !p.writable)
    }

    /// Whether nobody holds up replay.
    pub(crate) fn replay_is_free(&self) -> bool {
        self.postgres.as_ref().is_none_or(|p| p.replayed.is_none())
    }
}

impl World {
    /// On this node or the next that has a standby.
    pub(crate) fn hold_replay(&mut self, node: usize) {
        let count = self.nodes.len();
        let mut all = (0..count).map(|further| (node + further) % count);
        let Some(node) = all.find(|node| self.nodes[*node].reads_standby()) else {
            return;
        };
        let at_fork = self.chance(70);
        let n = &mut self.nodes[node];
        let (Some(postgres), Some(data)) = (&mut n.postgres, &n.disk.data) else {
            return;
        };
        // The record that conflicts with the reader arrives now or with the next timeline. The
        // standby receives the first records of that timeline once replay has reached its end.
        if at_fork {
            postgres.holds_next = true;
        } else {
            postgres.replayed.get_or_insert(data.wal.len());
        }
        let id = postgres.id;
        self.mend_in(500, 30_000, Mend::Reader(node, id));
    }

    pub(crate) fn replay_goes_on(&mut self, node: usize, id: u64) {
        let postgres = self.nodes[node].postgres.as_mut();
        if let Some(postgres) = postgres.filter(|p| p.id == id) {
            postgres.replayed = None;
            postgres.holds_next = false;
        }
    }

    /// A standby has received more, from its record of this number on.
    pub(crate) fn reader_meets(&mut self, node: usize, from: usize) {
        let before_row = self.now.is_multiple_of(2);
        let n = &mut self.nodes[node];
        let (Some(postgres), Some(data)) = (&mut n.postgres, &n.disk.data) else {
            return;
        };
        let met = |record: &Record| match record.kind {
            RecordKind::EndOfRecovery => !before_row,
            RecordKind::ForkRow(_) => true,
            RecordKind::Write | RecordKind::Background => false,
        };
        let at = data.wal[from..].iter().position(met);
        if let Some(at) = at.filter(|_| postgres.holds_next) {
            postgres.replayed.get_or_insert(from + at);
        }
    }

    /// How long a look at the data waits for replay.
    pub(crate) fn catches_up(&self, node: usize) -> Option<Nanos> {
        let postgres = self.nodes[node].postgres.as_ref()?;
        postgres.replayed?;
        let end = self.mends.get(&Mend::Reader(node, postgres.id));
        Some(end.map_or(CATCH_UP, |end| {
            (end.saturating_sub(self.now) + MS).min(CATCH_UP)
        }))
    }
}

/// From the end of recovery until the sidecar knows of it, through an event of the file system.
const NOTICE: Nanos = 2 * MS;

impl World {
    /// The standby was promoted by hand.
    pub(crate) fn notices_end_of_recovery(&mut self, node: usize) {
        if let Some(nonce) = self.nonce(node) {
            self.sidecar_in(node, NOTICE, NodeEvent::LeftRecovery(nonce));
        }
    }

    /// `standby.signal` is gone.
    pub(crate) fn left_recovery(&mut self, node: usize) {
        let now = self.nodes[node].now(self.now);
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.leaves_recovery(now);
        }
        self.probe_soon(node);
        self.dirty(node);
    }

    /// The port of this member admits readers, or does not, and so does its health check.
    pub(crate) fn admits_readers(
        &mut self,
        node: usize,
        reading: Option<Reading>,
        arrives: Arrives,
    ) {
        let believed = self.is(Mutant::ReadUncompared);
        let arrives = match self.is(Mutant::OldTakenForNew) {
            true => Arrives::All,
            false => arrives,
        };
        let now = self.nodes[node].now(self.now);
        let runs = self.nodes[node].postgres_runs();
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            let reading = match reading {
                _ if believed && runs => Reading::Current,
                reading => reading.unwrap_or_default(),
            };
            sidecar.serves_readers = sidecar.readers.are_admitted(reading, now);
            let readers = &mut sidecar.readers;
            sidecar.welcomes_until = readers.are_welcome_until(reading, arrives, now);
        }
    }
}
