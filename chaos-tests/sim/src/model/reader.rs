//! Reads on standbys: admission at the read-only port, and recovery conflicts, in which a query
//! blocks replay and hides the WAL received since.

use pgha_core::decide::ReplayProgress;
use pgha_core::report::ReadStatus;

use crate::faults::fault::Mend;
use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::node::Node;
use crate::model::wal::{Record, RecordKind};
use crate::mutant::Mutant;
use crate::time::{MS, Nanos};

/// The outcome name for inspecting data before all WAL was replayed.
pub(crate) const HELD: &str = "settled before all was replayed";
/// How long the sidecar waits for the replay of what was received.
const CATCH_UP: Nanos = 150 * MS;

impl Node {
    /// Whether PostgreSQL runs here as a standby.
    pub(crate) fn reads_standby(&self) -> bool {
        self.postgres_runs() && self.postgres.as_ref().is_some_and(|p| !p.writable)
    }

    /// Whether no query blocks replay.
    pub(crate) fn replay_is_free(&self) -> bool {
        self.postgres.as_ref().is_none_or(|p| p.replayed.is_none())
    }
}

impl World {
    /// Blocks replay on this node, or on the next one that has a standby.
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

    /// Blocks replay if a newly received record, from index `from` on, conflicts with a query.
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

    /// How long an inspection of the data waits for replay.
    pub(crate) fn catches_up(&self, node: usize) -> Option<Nanos> {
        let postgres = self.nodes[node].postgres.as_ref()?;
        postgres.replayed?;
        let end = self.mends.get(&Mend::Reader(node, postgres.id));
        Some(end.map_or(CATCH_UP, |end| {
            (end.saturating_sub(self.now) + MS).min(CATCH_UP)
        }))
    }
}

/// The delay until a file system event informs the sidecar of the end of recovery.
const NOTICE: Nanos = 2 * MS;

impl World {
    /// Schedules the sidecar's detection of a manual promotion.
    pub(crate) fn notices_end_of_recovery(&mut self, node: usize) {
        if let Some(nonce) = self.nonce(node) {
            self.sidecar_in(node, NOTICE, NodeEvent::LeftRecovery(nonce));
        }
    }

    /// `standby.signal` is gone.
    pub(crate) fn left_recovery(&mut self, node: usize) {
        let now = self.nodes[node].now(self.now);
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.record_recovery_exit(now);
        }
        self.probe_soon(node);
        self.dirty(node);
    }

    /// Updates whether this member's read-only port and health check admit readers.
    pub(crate) fn admits_readers(
        &mut self,
        node: usize,
        reading: Option<ReadStatus>,
        arrives: ReplayProgress,
    ) {
        let believed = self.is(Mutant::ReadUncompared);
        let arrives = match self.is(Mutant::OldTakenForNew) {
            true => ReplayProgress::All,
            false => arrives,
        };
        let now = self.nodes[node].now(self.now);
        let runs = self.nodes[node].postgres_runs();
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            let reading = match reading {
                _ if believed && runs => ReadStatus::Current,
                reading => reading.unwrap_or_default(),
            };
            sidecar.serves_readers = sidecar.readers.are_admitted(reading, now);
            let readers = &mut sidecar.readers;
            sidecar.welcomes_until = readers.routable_until(reading, arrives, now);
        }
    }
}
