//! What a sidecar measures of its data disk and of a long replay, and a standby's recovery target.

use std::time::Duration;

use pgha_core::health::DiskIo;

use crate::model::World;
use crate::time::Nanos;

/// Faults that only the health rules deal with.
#[derive(Clone, Debug, Default)]
pub struct HealthFaults {
    /// Since when the sidecar's test write has been pending. It can miss a stall that affects only
    /// another file.
    pub test_pending_since: Option<Nanos>,
    /// How long a promotion here replays WAL first.
    pub backlog: Nanos,
    /// When the current promotion finishes replaying.
    pub replays_until: Nanos,
    /// Its WAL senders send history files, and no WAL.
    pub sends_no_wal: bool,
}

impl World {
    /// Feeds the measurements to the production health rules.
    pub(crate) fn tick_health(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        let now = n.now(self.now);
        let since = n.health.test_pending_since.map(|since| n.now(since));
        let io = DiskIo {
            flushed_in: n.postgres.as_ref().map(|_| Duration::ZERO),
            pending: since.map(|since| (since, "its data disk hangs".to_owned())),
        };
        let suspended = n.postgres.as_ref().is_some_and(|it| it.suspended.is_some());
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        sidecar.local.health.tick(now, suspended, &io);
        if !n.disk_stalls {
            sidecar.store_worked_at = self.now;
        }
        sidecar.local.host.store_fsync = Duration::from_nanos(self.now - sidecar.store_worked_at);
        if n.postgres
            .as_ref()
            .is_some_and(|it| self.now < it.shuts_down_until)
        {
            sidecar.local.record_shutdown_progress(now);
        }
        if self.now < n.health.replays_until {
            sidecar.local.health.record_progress(None, now);
        }
    }

    pub(crate) fn abandon(&mut self, node: usize) {
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.abandon();
        }
        self.mark_dirty(node);
    }

    /// The data disk stalls, and the sidecar's test write with it.
    pub(crate) fn stall_data_disk(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        n.data_disk_stalls = true;
        n.health.test_pending_since.get_or_insert(self.now);
    }

    /// Whether the standby's replay waits for the rest of a record that the next timeline abandoned.
    pub(crate) fn is_at_abandoned_record(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        let (Some(postgres), Some(own)) = (&n.postgres, &n.disk.data) else {
            return false;
        };
        let path = n.disk.state.lineage.path_to(own.newest_history);
        let begins_here = |timeline| {
            let fork = n.disk.state.lineage.forks.get(timeline);
            fork.is_some_and(|it| (it.parent, it.fork_lsn) == (own.timeline(), own.end()))
        };
        postgres.has_incomplete_record
            && !postgres.writable
            && path
                .iter()
                .flatten()
                .any(|(timeline, _)| begins_here(timeline))
    }

    /// Returns true if the standby targets a timeline that `from` does not have. It keeps that
    /// target until it is restarted.
    pub(crate) fn targets_dead_timeline(&self, node: usize, from: usize) -> bool {
        let n = &self.nodes[node];
        let (Some(postgres), Some(own), Some(other)) =
            (&n.postgres, &n.disk.data, &self.nodes[from].disk.data)
        else {
            return false;
        };
        let is_between = own.timeline() < postgres.target && postgres.target < other.timeline();
        is_between && !other.has_timeline(postgres.target)
    }
}
