//! Reads on standbys: admission at the read-only port, and recovery conflicts, in which a query
//! blocks replay and hides the WAL received since.

use pgha_core::decide::ReplayProgress;
use pgha_core::report::ReadStatus;

use crate::faults::fault::Heal;
use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::node::Node;
use crate::model::wal::{Record, RecordKind};
use crate::mutant::Mutant;
use crate::time::{MS, Nanos};

/// The outcome name for inspecting data before all WAL was replayed.
pub(crate) const REPLAY_BLOCKED: &str = "settled before all was replayed";
/// How long the sidecar waits for the replay of what was received.
const CATCH_UP_TIMEOUT: Nanos = 150 * MS;

impl Node {
    /// Whether PostgreSQL runs here as a standby.
    pub(crate) fn is_running_standby(&self) -> bool {
        self.postgres_runs() && self.postgres.as_ref().is_some_and(|p| !p.writable)
    }

    /// Whether no query blocks replay.
    pub(crate) fn can_replay(&self) -> bool {
        self.postgres.as_ref().is_none_or(|p| p.replayed.is_none())
    }
}

impl World {
    /// Blocks replay on this node, or on the next one that has a standby.
    pub(crate) fn block_replay(&mut self, node: usize) {
        let count = self.nodes.len();
        let mut all = (0..count).map(|further| (node + further) % count);
        let Some(node) = all.find(|node| self.nodes[*node].is_running_standby()) else {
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
            postgres.blocks_at_fork = true;
        } else {
            postgres.replayed.get_or_insert(data.wal.len());
        }
        let id = postgres.id;
        self.heal_in(500, 30_000, Heal::Reader(node, id));
    }

    pub(crate) fn resume_replay(&mut self, node: usize, id: u64) {
        let postgres = self.nodes[node].postgres.as_mut();
        if let Some(postgres) = postgres.filter(|p| p.id == id) {
            postgres.replayed = None;
            postgres.blocks_at_fork = false;
        }
    }

    /// Terminates the queries that block replay.
    pub(crate) fn unblock_replay(&mut self, node: usize) {
        let n = &self.nodes[node];
        if let Some(postgres) = n.postgres.as_ref().filter(|_| n.postgres_runs()) {
            self.resume_replay(node, postgres.id);
            self.probe_soon(node);
        }
    }

    /// Blocks replay if a newly received record, from index `from` on, conflicts with a query.
    pub(crate) fn apply_recovery_conflict(&mut self, node: usize, from: usize) {
        let before_row = self.now.is_multiple_of(2);
        let n = &mut self.nodes[node];
        let (Some(postgres), Some(data)) = (&mut n.postgres, &n.disk.data) else {
            return;
        };
        let conflicts = |record: &Record| match record.kind {
            RecordKind::EndOfRecovery => !before_row,
            RecordKind::ForkRow(_) => true,
            RecordKind::Write | RecordKind::Background => false,
        };
        let at = data.wal[from..].iter().position(conflicts);
        if let Some(at) = at.filter(|_| postgres.blocks_at_fork) {
            postgres.replayed.get_or_insert(from + at);
        }
    }

    /// How long an inspection of the data waits for replay.
    pub(crate) fn catch_up_delay(&self, node: usize) -> Option<Nanos> {
        let postgres = self.nodes[node].postgres.as_ref()?;
        postgres.replayed?;
        let end = self.heals.get(&Heal::Reader(node, postgres.id));
        Some(end.map_or(CATCH_UP_TIMEOUT, |end| {
            (end.saturating_sub(self.now) + MS).min(CATCH_UP_TIMEOUT)
        }))
    }
}

/// The delay until a file system event informs the sidecar of the end of recovery.
const DETECTION_DELAY: Nanos = 2 * MS;

impl World {
    /// Schedules the sidecar's detection of a manual promotion.
    pub(crate) fn detect_manual_promotion(&mut self, node: usize) {
        if let Some(nonce) = self.nonce(node) {
            self.schedule_sidecar(node, DETECTION_DELAY, NodeEvent::LeftRecovery(nonce));
        }
    }

    /// `standby.signal` is gone.
    pub(crate) fn on_left_recovery(&mut self, node: usize) {
        let now = self.nodes[node].now(self.now);
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.record_recovery_exit(now);
        }
        self.probe_soon(node);
        self.mark_dirty(node);
    }

    /// Updates whether this member's read-only port and health check admit readers.
    pub(crate) fn update_read_admission(
        &mut self,
        node: usize,
        reading: Option<ReadStatus>,
        arrives: ReplayProgress,
    ) {
        let believed = self.is_mutant(Mutant::ReadUncompared);
        let arrives = match self.is_mutant(Mutant::OldTakenForNew) {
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
            sidecar.read_check_until = readers.routable_until(reading, arrives, now);
        }
    }
}
