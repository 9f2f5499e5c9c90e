//! Replaces a member's data with another's, by base backup or as `pg_rewind` does.

use pgha_core::decide::JobDone;
use pgha_core::journal::LostRange;
use pgha_core::{Epoch, MemberName, TimelineId};

use crate::faults::fault::PermanentFault;
use crate::model::World;
use crate::model::links::Port;
use crate::model::observation::Observation;
use crate::model::wal::{DataDirectory, Record, RecordKind};
use crate::mutant::Mutant;

/// A clone is complete at once; the member reported its loss before the old data was gone.
const REPLACED: JobDone = JobDone::Replaced {
    lost: None,
    commits: None,
    rewound: None,
};

impl World {
    pub(crate) fn is_reachable(&self, node: usize, from: &MemberName) -> bool {
        self.index_of(from).is_some_and(|source| {
            self.connects(node, source, Port::Postgres) && self.nodes[source].postgres_runs()
        })
    }

    /// A standby refuses a session that requires write access.
    pub(crate) fn is_reachable_primary(&self, node: usize, from: &MemberName) -> bool {
        let source = self.index_of(from).map(|source| &self.nodes[source]);
        self.is_reachable(node, from) && source.is_some_and(|source| source.is_writable())
    }

    /// The timeline of this node's data, if the node knows of no assignment by the cluster.
    pub(crate) fn unassigned_timeline(&self, node: usize) -> Option<TimelineId> {
        let n = &self.nodes[node];
        let local = &n.sidecar.as_ref()?.local;
        let settled = local
            .wal
            .settled
            .as_ref()
            .filter(|_| local.wal.unreplayed.is_none())?;
        let known = n.disk.state.lineage.path_to(settled.timeline).is_some();
        (!known).then_some(settled.timeline)
    }

    /// The data of `from`, if the job has begun and the source can be read now.
    fn source_data(&mut self, node: usize, from: &MemberName) -> Option<DataDirectory> {
        let source = self.index_of(from)?;
        let good = self.is_reachable(node, from)
            && self.nodes[node].disk.marker
            && !self.has_permanent_fault(node, PermanentFault::Copies)
            && !self.fault_chance(self.profile.job_fails_percent);
        let data = self.nodes[source].disk.data.as_ref()?;
        good.then(|| data.base_backup())
    }

    pub(crate) fn clone_from(&mut self, node: usize, from: &MemberName) {
        match self.source_data(node, from) {
            Some(copy) => {
                self.count_fork(node, &copy);
                self.nodes[node].disk.data = Some(copy);
                self.nodes[node].integrity.note_cloned(self.now);
                self.count("clone");
                self.observe(Observation::Cloned(node));
                self.clear_marker_and_finish(node, REPLACED);
            }
            None => {
                self.on_clone_failed(node);
                self.job_failed(node, "the source ended");
            }
        }
    }

    /// Counts, for coverage, whether the member discards WAL that diverged from the history of
    /// `copy`.
    fn count_fork(&mut self, node: usize, copy: &DataDirectory) {
        let own = self.nodes[node].disk.data.as_ref();
        let Some(own) = own.filter(|own| own.system_identifier == copy.system_identifier) else {
            return;
        };
        let (common, by_number) = (own.common_with(copy), own.common_by_history(copy).1);
        if own.end() > common {
            self.count("fork given up");
        }
        if by_number > common {
            self.count("twin given up");
        }
    }

    /// This node's WAL that diverged from the primary's history, and the number of commits in it.
    fn diverged_wal(&self, node: usize) -> Option<((Epoch, LostRange), u64)> {
        let n = &self.nodes[node];
        let state = &n.disk.state;
        let settled = n.sidecar.as_ref()?.local.wal.settled.as_ref()?;
        let lost = state
            .lineage
            .discarded_wal(settled, state.primary()?.timeline)?;
        let wal = &n.disk.data.as_ref()?.wal;
        let is_lost =
            |record: &&Record| record.kind == RecordKind::Write && record.end > lost.1.from;
        Some((lost, wal.iter().filter(is_lost).count() as u64))
    }

    /// Works as `pg_rewind` does: finds the fork by timeline numbers, and trusts them.
    pub(crate) fn rewind_to(
        &mut self,
        node: usize,
        from: &MemberName,
        epoch: Epoch,
        unassigned: Option<TimelineId>,
    ) {
        let primary = self.is_reachable_primary(node, from);
        let Some(mut copy) = self.source_data(node, from).filter(|_| primary) else {
            return self.job_failed(node, "the source ended");
        };
        let Some(own) = &self.nodes[node].disk.data else {
            return self.job_failed(node, "there is no data");
        };
        if copy.control_timeline != copy.timeline() {
            return self.job_failed(node, "the source has not checkpointed on its timeline");
        }
        let (timeline, believed) = own.common_by_history(&copy);
        let actual = own.common_with(&copy);
        let own_redo = own.redo;
        if unassigned == Some(timeline) {
            self.count("rewind to a twin refused");
            return self.job_failed(node, "the source has another timeline of that number");
        }
        if let Some(upstream) = self.index_of(from) {
            self.observe(Observation::HistoryShared {
                node,
                upstream,
                believed,
                actual,
            });
        }
        self.count_fork(node, &copy);
        let lost = self.diverged_wal(node);
        // The pages are as new as the source; the WAL between its checkpoint and them is copied or
        // not.
        let mut redo = copy.redo;
        if self.is_mutant(Mutant::RewoundAnswersEarly) {
            // Replay begins at the last checkpoint before the fork, and the data answers from there
            // on.
            redo = own_redo.min(believed);
        } else {
            copy.consistent_at = copy.end();
        }
        copy.rewound = Some(epoch);
        if self.chance(50) {
            copy.wal.retain(|record| record.end <= redo);
            copy.flushed = copy.end();
        }
        self.nodes[node].disk.data = Some(copy);
        self.count("rewind");
        let done = JobDone::Replaced {
            lost: lost.map(|(lost, _)| lost),
            commits: lost.map(|(_, commits)| commits),
            rewound: Some(epoch),
        };
        self.clear_marker_and_finish(node, done);
    }
}
