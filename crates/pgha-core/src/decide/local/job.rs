//! Jobs: work that takes longer than a step of the loop.

use super::{Data, DataCluster, Local, Receivers, SlotCopies, Unreplayed};
use crate::command::Opened;
use crate::journal::LostRange;
use crate::lineage::{Position, Verdict, WalRange};
use crate::operation::{Maintenance, RequestState};
use crate::{ClusterState, Epoch, MemberName, Mono, SystemIdentifier, TimelineId};

/// Consecutive failed clones before a requested re-clone is abandoned. The first is from a replica,
/// the second from the primary.
const REINIT_FAILURES_MAX: u32 = 2;

/// Work that takes longer than a step of the loop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// `initdb`.
    Initialize,
    /// Stop the WAL receiver and read the data's position.
    DetachAndReadEnd,
    /// Count the commits in [`Local::diverged_wal`].
    CountCommits,
    /// Promote for an epoch to its timeline.
    Promote {
        /// The epoch.
        epoch: Epoch,
    },
    /// Take a base backup from a member, or restore one from the repository.
    Clone {
        /// The member to clone from.
        from: MemberName,
        /// A base backup is cancelled when this epoch ends.
        epoch: Epoch,
    },
    /// Rewind to the primary.
    Rewind {
        /// The primary.
        from: MemberName,
        /// The epoch of that primary.
        epoch: Epoch,
    },
    /// Swap the shadow with the data directory, if the shadow is now the cluster's data.
    Exchange,
    /// Move the member's data aside, and put the restored data in its place.
    InstallRestore,
    /// Undo [`Self::InstallRestore`].
    RevertRestore,
    /// A checkpoint on the primary: for a handover, by its Raft index, or after a promotion.
    Checkpoint {
        /// The handover.
        handover: Option<u64>,
    },
}

impl JobKind {
    /// Whether the job changes the data directory itself, which meanwhile is neither the old data
    /// nor the new.
    pub fn replaces_data(&self) -> bool {
        match self {
            Self::Initialize
            | Self::Clone { .. }
            | Self::Rewind { .. }
            | Self::InstallRestore
            | Self::RevertRestore
            | Self::Exchange => true,
            Self::CountCommits
            | Self::DetachAndReadEnd
            | Self::Promote { .. }
            | Self::Checkpoint { .. } => false,
        }
    }

    /// Whether failures of the two jobs count as consecutive. Clones do, whatever their source. A
    /// handover's checkpoint has little time, so earlier failures do not delay it.
    fn shares_failure_count(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Checkpoint { handover: this }, Self::Checkpoint { handover: that }) => {
                this == that
            }
            // If neither rewind nor clone works, they alternate with a growing delay.
            (
                Self::Rewind { .. } | Self::Clone { .. },
                Self::Rewind { .. } | Self::Clone { .. },
            ) => true,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }
}

/// A job that runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// The kind of job.
    pub kind: JobKind,
    /// When it began.
    pub since: Mono,
    /// A progress message for operators.
    pub progress: Option<String>,
    /// The job was cancelled, and has not exited yet.
    pub cancelled: bool,
    /// A clone reads the backup repository, so it depends on no member and no epoch.
    pub from_repository: bool,
}

impl Job {
    /// Whether the user's init scripts are running on the first data directory.
    pub fn is_running_init_scripts(&self) -> bool {
        self.kind == JobKind::Initialize && self.progress.is_some()
    }
}

/// A job that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobFailure {
    /// The kind of job.
    pub kind: JobKind,
    /// When.
    pub at: Mono,
    /// How often in a row.
    pub count: u32,
    /// Why.
    pub detail: String,
}

/// The result of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobDone {
    /// There is a data directory.
    Initialized,
    /// The receiver is gone, and this is what the data holds.
    Settled {
        /// Its position.
        position: Position,
        /// See [`super::DataCluster::history_ahead`]: a receiver may have brought one.
        newest_history: Option<TimelineId>,
        /// When the position was read, if replay had not finished.
        unreplayed: Option<Mono>,
        /// `standby.signal` still existed after the position was read, so no promotion had begun.
        is_standby: bool,
    },
    /// This WAL has so many commits, if it could be read.
    Counted(Vec<WalRange>, Option<u64>),
    /// Promoted, at this time.
    Promoted(Opened, Mono),
    /// The data was replaced.
    Replaced {
        /// The WAL that was discarded with the old data, and the epoch that lacks it.
        lost: Option<(Epoch, LostRange)>,
        /// How many commits were in that WAL, where they were counted.
        commits: Option<u64>,
        /// It was rewound to the primary of this epoch.
        rewound: Option<Epoch>,
    },
    /// Another directory has replaced the data: the shadow with this system identifier if there was
    /// one, or else restored or former data.
    Exchanged(Option<SystemIdentifier>),
    /// A checkpoint completed, with the Raft index of its handover, if any.
    Checkpointed(Option<u64>),
}

impl Local {
    /// The job that replaces the data, if one runs. A cancelled one counts until it has ended.
    pub fn data_replacement_job(&self) -> Option<&Job> {
        self.job.as_ref().filter(|job| job.kind.replaces_data())
    }

    /// Whether the data that a clone is about to replace is intact, and only lacks WAL that no
    /// member has any more. Archived WAL then works as well as a clone.
    pub fn lacks_only_wal(&self, state: &ClusterState) -> bool {
        let is_intact = self.host.integrity.corruption.is_none() && self.faults.start.count == 0;
        let is_own = |data: &DataCluster| {
            Some(data.system_identifier) == state.system_identifier && !data.never_replayed
        };
        let is_untouched =
            self.wal.rewound.is_none() && matches!(&self.data, Data::Cluster(data) if is_own(data));
        let position = self
            .wal
            .settled
            .as_ref()
            .filter(|_| self.wal.unreplayed.is_none());
        let is_on_history =
            position
                .zip(state.followed_timeline())
                .is_some_and(|(position, timeline)| {
                    state.lineage.check(position, timeline) == Verdict::OnHistory
                        && !state.is_timeline_taken(position.timeline)
                });
        is_intact && is_untouched && is_on_history && !self.requests.wants(Maintenance::Reinit)
    }

    /// Whether the configuration files in the data directory outlast a rewind or re-clone. They do
    /// not if they belong to other data, or may be why PostgreSQL does not start.
    pub fn keeps_config(&self, state: &ClusterState) -> bool {
        let is_own = |data: &DataCluster| Some(data.system_identifier) == state.system_identifier;
        self.faults.start.count == 0 && matches!(&self.data, Data::Cluster(data) if is_own(data))
    }

    /// Whether a clone may come from the repository instead of from the member `from`.
    pub fn may_clone_from_repository(
        &self,
        state: &ClusterState,
        me: &MemberName,
        from: &MemberName,
    ) -> bool {
        let is_named = state
            .members
            .get(me)
            .is_some_and(|it| it.tags.clone_from.as_ref() == Some(from));
        let is_primary = state.primary().is_some_and(|it| it.node == *from);
        // A backup may have the same corruption.
        self.host.integrity.corruption.is_none() && (is_primary || !is_named)
    }

    /// Whether an operator has asked for the data to be overwritten. Nothing else allows that (P8).
    pub fn reinits_in_place(&self, state: &ClusterState) -> bool {
        let record = self
            .requests
            .pending()
            .and_then(|it| state.operations.get(&it.id.operation));
        record.is_some_and(|it| it.in_place && it.outcome.is_none())
    }

    /// Whether the data has nothing of its own, so that it must not displace older data that is kept.
    pub fn is_disposable(&self, state: &ClusterState) -> bool {
        self.faults.unproven_clones.is_some() && self.diverged_wal(state).is_empty()
    }

    /// See [`DataCluster::is_restored`].
    pub fn has_restored_data(&self) -> bool {
        matches!(&self.data, Data::Cluster(data) if data.is_restored)
    }

    /// Whether PostgreSQL has failed to start, or to report where its WAL ends. A re-clone then does
    /// not wait for it, so the WAL files have to be read instead (P18).
    pub fn has_failed_inspection(&self) -> bool {
        let failure = self.faults.job.as_ref().map(|failure| &failure.kind);
        self.faults.start.count > 0 || failure == Some(&JobKind::DetachAndReadEnd)
    }

    /// The WAL that a rewind or re-clone would drop, as far as it is known.
    pub fn diverged_wal(&self, state: &ClusterState) -> Vec<WalRange> {
        let is_own = |id| Some(id) == state.system_identifier;
        let has_data = matches!(&self.data, Data::Cluster(data) if is_own(data.system_identifier));
        let unstarted = self.wal.unstarted.as_ref().filter(|(id, _)| is_own(*id));
        let unstarted = unstarted.map(|(_, it)| Position {
            left: it.left.clone(),
            ..state.lineage.position_at(it.timeline, it.end)
        });
        let position = self
            .wal
            .settled
            .as_ref()
            .filter(|_| has_data)
            .or(unstarted.as_ref());
        position
            .map(|it| state.lineage.diverged_wal(it))
            .unwrap_or_default()
    }

    /// Cancels the running job. A job that replaces the data stays until it has released the
    /// directory, because it may still write there. Returns true unless it was already cancelled.
    pub fn cancel_job(&mut self) -> bool {
        match &mut self.job {
            Some(job) if job.kind.replaces_data() => !std::mem::replace(&mut job.cancelled, true),
            other => other.take().is_some(),
        }
    }

    /// Records the start of a job.
    pub fn begin_job(&mut self, kind: JobKind, now: Mono) {
        self.requests.is_cloning = matches!(kind, JobKind::Clone { .. })
            && (self.requests.wants(Maintenance::Reinit) || !matches!(self.data, Data::Cluster(_)));
        if kind.replaces_data() {
            self.slots.copies = SlotCopies::default();
            // PostgreSQL cannot be started on what the job replaces.
            self.data = Data::Unfinished;
        }
        if let (JobKind::DetachAndReadEnd, Some(upstream)) = (&kind, &self.run.upstream) {
            self.stream.left_upstream = Some((upstream.node.clone(), now));
        }
        if let (JobKind::Checkpoint { .. }, Some(probe)) = (&kind, &self.run.probe) {
            self.planned.preparation.redo = probe.received;
        }
        self.job = Some(Job {
            kind,
            since: now,
            progress: None,
            cancelled: false,
            from_repository: false,
        });
    }

    /// Records the result of the running job.
    pub fn finish_job(&mut self, done: JobDone) {
        let began = self.job.take().map(|job| job.since).unwrap_or_default();
        self.faults.job = None;
        match done {
            JobDone::Initialized => self.wal.settled = None,
            JobDone::Counted(ranges, commits) => {
                self.wal.diverged_commits = Some((ranges, commits));
            }
            JobDone::Settled {
                mut position,
                newest_history,
                unreplayed,
                is_standby,
            } => {
                if is_standby {
                    self.add_streamed_fork_id(&mut position);
                }
                let ahead = newest_history.is_some_and(|newest| newest > position.timeline);
                self.wal.unreplayed = unreplayed.map(|at| Unreplayed {
                    at,
                    history_ahead: ahead,
                });
                if let Data::Cluster(cluster) = &mut self.data {
                    cluster.history_ahead = ahead;
                }
                self.run.upstream = None;
                self.run.detached_since = None;
                self.run.receiver_stuck_since = None;
                (self.wal.settled, self.wal.unstarted) = (Some(position), None);
            }
            JobDone::Promoted(opened, at) => {
                if let Data::Cluster(data) = &mut self.data {
                    data.is_restored = false;
                }
                self.run.promoted = Some((opened, at));
                self.faults.unproven_clones = None;
                self.wal.settled = None;
            }
            JobDone::Replaced {
                lost,
                commits,
                rewound,
            } => {
                let counted = lost.map(|(epoch, _)| epoch).zip(commits);
                self.wal.lost_commits = counted.or(self.wal.lost_commits);
                self.wal.rewound = rewound;
                let before = self.faults.unproven_clones.map_or(0, |(count, _)| count);
                self.faults.unproven_clones = rewound.is_none().then_some((before + 1, began));
                self.stream.receivers = Receivers::default();
                (self.wal.settled, self.wal.unstarted) = (None, None);
                self.faults.start.count = 0;
                if self.requests.is_cloning {
                    self.requests.end(Maintenance::Reinit, RequestState::Done);
                }
                self.wal.lost = lost.or(self.wal.lost);
            }
            JobDone::Exchanged(wanted) => {
                (self.upgrade.swapped_for, self.faults.unproven_clones) = (wanted, None);
                // These are about the former data.
                (self.wal.settled, self.wal.lost_wal_end, self.wal.rewound) = (None, None, None);
                self.wal.unstarted = None;
                self.faults.start.count = 0;
                self.last_run.left_stopped = false;
            }
            JobDone::Checkpointed(Some(handover)) => self.record_handover_checkpoint(handover),
            JobDone::Checkpointed(None) => {}
        }
    }

    /// Records that the running job could not make the WAL receiver exit. Call this before
    /// [`Self::fail_job`].
    pub fn record_stuck_receiver(&mut self) {
        let since = self.job.as_ref().map(|job| job.since);
        self.run.receiver_stuck_since = self.run.receiver_stuck_since.or(since);
    }

    /// Records that the running job failed. A cancelled job does not count as a failure.
    pub fn fail_job(&mut self, detail: String, now: Mono) {
        let Some(job) = self.job.take().filter(|job| !job.cancelled) else {
            return;
        };
        let same = |failed: &&JobFailure| failed.kind.shares_failure_count(&job.kind);
        let before = self.faults.job.as_ref().filter(same).map_or(0, |f| f.count);
        let count = before + 1;
        let is_clone = matches!(job.kind, JobKind::Clone { .. });
        if is_clone && count >= REINIT_FAILURES_MAX {
            // The member continues with its old data, unless that was overwritten in place.
            self.requests
                .end(Maintenance::Reinit, RequestState::Failed(detail.clone()));
        }
        self.faults.job = Some(JobFailure {
            kind: job.kind,
            at: now,
            count,
            detail,
        });
    }
}
