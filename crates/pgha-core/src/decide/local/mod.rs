//! What a member sees of its own node.

mod abandoned_record;
mod commit_wait;
mod job;
mod lease;
mod observed;
mod preparation;
mod probe;
mod receiver;
mod requests;
mod slot_copies;
mod synchronized;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::command::Opened;
use crate::downtime::LastWritable;
use crate::free_space::FreeSpace;
use crate::health::Health;
use crate::integrity::{Corruption, Integrity};
use crate::journal::LostRange;
use crate::lineage::{Fork, Position, WalRange};
use crate::major_upgrade::ShadowReport;
use crate::operation::SlotMade;
use crate::profile::Readiness;
use crate::report::{BackupReport, Fetch, PoolReport, RejectedParameter};
use crate::steps::BlockedTimes;
use crate::{Epoch, Lsn, MemberName, Mono, Reason, SourceStatus, SystemIdentifier, TimelineId};

pub use abandoned_record::AbandonedRecord;
pub use job::{Job, JobDone, JobFailure, JobKind};
pub use lease::{LeaseView, LocalGrant};
pub use preparation::Preparation;
pub use probe::{Probe, Sender, SlotError, UserSlot};
pub use receiver::Receivers;
pub use requests::Requests;
pub use slot_copies::{SlotComparison, SlotCopies};
pub(super) use synchronized::STANDBY_LAG_MAX;
pub use synchronized::Synchronized;

/// What a member sees of its own node.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Local {
    /// The data directory.
    pub data: Data,
    /// PostgreSQL's process tree.
    pub tree: Tree,
    /// A start of PostgreSQL was requested, and the guard has not confirmed it yet.
    pub starting: bool,
    /// The last answer of PostgreSQL since it was started.
    pub probe: Option<Probe>,
    /// The last stop request, and when it was made.
    pub stopping: Option<(StopMode, Mono)>,
    /// That request waits for logins to finish, so sessions can still commit.
    pub is_stop_delayed: bool,
    /// The standby that was stopped last had run long enough to be read.
    pub had_time_to_answer: bool,
    /// The one job that runs.
    pub job: Option<Job>,
    /// The job that failed last, unless one succeeded since.
    pub failed: Option<JobFailure>,
    /// Consecutive failed starts with the current data. A successful probe, a clone or a rewind
    /// resets the count.
    pub start_failures: Failures,
    /// The upstream that the receiver was last set to. `None` with `settled`: no receiver runs.
    pub upstream: Option<Upstream>,
    /// The previous upstream, and when this member left it.
    pub left_upstream: Option<(MemberName, Mono)>,
    /// Since when the upstream is set without a streaming receiver.
    pub detached_since: Option<Mono>,
    /// Since when the WAL receiver has ignored requests to exit.
    pub receiver_stuck_since: Option<Mono>,
    /// The WAL receivers observed for the current upstream.
    pub receivers: Receivers,
    /// The data's position, read after the WAL receiver stopped. Invalid once more WAL is received.
    pub settled: Option<Position>,
    /// Set if `settled` was read while a reader or `recovery_min_apply_delay` held up replay. Its
    /// end of WAL is correct, but its timeline and fork ids cover only the replayed part.
    pub unreplayed: Option<Unreplayed>,
    /// The receiver has been pointed at a primary since PostgreSQL started, so the data was on the
    /// cluster's history then.
    pub lineage_checked: bool,
    /// The timelines that the running standby streams, or has streamed, from a verified server.
    pub verified_timelines: BTreeMap<TimelineId, Fork>,
    /// The epoch of the last upstream.
    pub followed: Epoch,
    /// When `standby.signal` was first missing: an operator is promoting PostgreSQL manually, or
    /// removed the file.
    pub left_recovery: Option<Mono>,
    /// The data directory was removed under the PostgreSQL that runs, or that ran last.
    pub data_removed: bool,
    /// The running PostgreSQL has not answered within the timeout.
    pub hung: bool,
    /// What was measured of disks, logins and recovery.
    pub health: Health,
    /// The disk problem for which the running primary was declared hung.
    pub abandoned: Option<String>,
    /// PostgreSQL was stopped while logins failed. For a standby this lasts until its next run has
    /// been tested.
    pub down_for_logins: bool,
    /// When a standby was last stopped for failing logins.
    pub restarted_for_logins: Option<Mono>,
    /// The newest [`Probe::history_ahead`] so far.
    pub history_seen: TimelineId,
    /// The value of `history_seen` when PostgreSQL was last started.
    pub history_at_start: TimelineId,
    /// Whether replay waits for the rest of a record that will never come.
    pub abandoned_record: AbandonedRecord,
    /// The free space available to PostgreSQL.
    pub free_space: FreeSpace,
    /// When the free-space state last changed.
    pub free_space_since: Mono,
    /// The integrity problems of the data.
    pub integrity: Integrity,
    /// The `postgres` binary on disk is not the one that runs.
    pub binary_replaced: bool,
    /// How well this member would replace the primary.
    pub readiness: Readiness,
    /// The corruption for which a re-clone was last started. If that fails, an operator must
    /// request the next.
    pub repaired: Option<Corruption>,
    /// How many bytes of WAL the disk can retain for an absent member, unless a limit was set
    /// manually.
    pub absent_wal_max: Option<u64>,
    /// The end of WAL from this member's last time as primary, if PostgreSQL can no longer report
    /// it because the data is gone or does not start.
    pub lost_wal_end: Option<(TimelineId, Lsn)>,
    /// Where the WAL files end, after [`Self::has_failed_inspection`]. It has no fork ids.
    pub unstarted: Option<(SystemIdentifier, Position)>,
    /// The epoch to whose primary the data was rewound, until the data is consistent.
    pub rewound: Option<Epoch>,
    /// When a probe last found replay waiting for `apply_delay`.
    pub delayed_at: Option<Mono>,
    /// If the data is a clone that has not streamed yet: how many in a row have not, and when the
    /// last one began.
    pub unproven_clones: Option<(u32, Mono)>,
    /// The lease that this process collects or holds.
    pub lease: LeaseView,
    /// The highest epoch that this member has on disk.
    pub adopted: Epoch,
    /// The epoch that the gate was opened for, until it is closed for good. Without the lease it
    /// holds its sessions.
    pub gate_open: Option<Epoch>,
    /// When the gate was opened.
    pub gate_opened_at: Option<Mono>,
    /// When a primary last could acknowledge commits.
    pub last_writable: Option<LastWritable>,
    /// The last epoch for which this process started or assumed a tree as primary.
    pub served: Option<Epoch>,
    /// The last epoch whose primary this process stopped for its own shutdown or for
    /// `pgha-ctl stop`.
    pub planned_stop: Option<Epoch>,
    /// The highest epoch that this process gave up or lost. It never collects that lease again.
    pub resigned: Epoch,
    /// An epoch of which no process is left, and whose secret is at hand.
    pub releasable: Option<Releasable>,
    /// The result of the promotion for an epoch, and when it was reached.
    pub promoted: Option<(Opened, Mono)>,
    /// The handover (by its Raft index) for which the checkpoint was made.
    pub prepared: Option<u64>,
    /// How far the rest of that handover's preparation is.
    pub preparation: Preparation,
    /// When a fast shutdown, or the preparation of a handover, last advanced.
    pub shutdown_progress_at: Mono,
    /// The extra time that one distributed step takes, compared with a fast network and disk.
    pub latency: Duration,
    /// What this member knows as a voter about the newest epoch.
    pub grant: LocalGrant,
    /// The WAL that the last rewind or clone discarded, and the epoch that lacks it.
    pub lost: Option<(Epoch, LostRange)>,
    /// The number of commits in the discarded WAL.
    pub lost_commits: Option<(Epoch, u64)>,
    /// The last result of [`JobKind::CountCommits`].
    pub diverged_commits: Option<(Vec<WalRange>, Option<u64>)>,
    /// The page size of PostgreSQL's WAL. 0 if positions are not rounded to pages.
    pub wal_page_bytes: u64,
    /// This process was asked to stop.
    pub shutting_down: bool,
    /// The restarts and re-clones that this member was asked for.
    pub requests: Requests,
    /// On the Raft leader: how long planned work has been blocked.
    pub blocked: BlockedTimes,
    /// The version of the running PostgreSQL.
    pub postgres_version: Option<String>,
    /// PostgreSQL last exited without this process asking it to.
    pub left_stopped: bool,
    /// The declared logical slots that the running primary created, by name.
    pub slots_made: BTreeMap<String, SlotMade>,
    /// The last error from reconciling the declared slots.
    pub slot_error: Option<SlotError>,
    /// On a replica: its copies of the primary's logical slots.
    pub slot_copies: SlotCopies,
    /// On a primary: the member whose turn it is to clone or to restart for slot copies, and since
    /// when.
    pub clone_turn: Option<(MemberName, Mono)>,
    /// On the Raft leader: its last WAL fetch request, and when it was made.
    pub fetch: Option<(Fetch, Mono)>,
    /// This member's poolers.
    pub pools: Vec<PoolReport>,
    /// What this member reports about its backups.
    pub backup: Option<BackupReport>,
    /// On a primary: the Raft index of the handover for which it asked the poolers to pause, and
    /// when.
    pub pausing: Option<(u64, Mono)>,
    /// Whether a `pgha proxy --keep-sessions` may have sessions on this member.
    pub has_proxy_sessions: bool,
    /// Since when the proxies are asked to detach those sessions.
    pub draining_since: Option<Mono>,
    /// About when WAL was last written, according to the probes.
    pub wal_advanced_at: Mono,
    /// When PostgreSQL first failed to answer, or was seen to crash, since its last answer.
    pub failing_since: Option<Mono>,
    /// The last answer from the standby cluster's source.
    pub source: Option<ObservedSource>,
    /// Why the source does not answer, if it does not.
    pub source_error: Option<String>,
    /// PostgreSQL parameters from this member's own configuration, redacted for display.
    pub own_parameters: BTreeMap<String, String>,
    /// The parameters of the cluster that PostgreSQL does not start with here, by name. It is
    /// started without them.
    pub left_out: BTreeMap<String, RejectedParameter>,
    /// The state of this member's shadow instance.
    pub shadow: Option<ShadowReport>,
    /// The cluster's system identifier at the last attempt to swap in a shadow.
    pub swapped_for: Option<SystemIdentifier>,
    /// Which synchronous standbys PostgreSQL waits for.
    pub synchronous: Synchronized,
    /// The last epoch that this primary ended because its commits were blocked, and how it stopped.
    pub stepped_down: Option<(Epoch, StopMode)>,
    /// When the last failed test connection to each port was begun.
    pub failed_connections: BTreeMap<(MemberName, crate::report::Port), Mono>,
    /// The recent duration of an fsync in the Raft store, or of one that has not returned.
    pub store_fsync: Duration,
    /// On the Raft leader: since when another voter is better placed to lead.
    pub outranked_since: Option<Mono>,
}

/// See [`Local::unreplayed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreplayed {
    /// When `settled` was read.
    pub at: Mono,
    /// The history file of a newer timeline was there: the received WAL may be of that timeline.
    pub history_ahead: bool,
}

/// The data directory.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub enum Data {
    /// Not inspected yet.
    #[default]
    Unknown,
    /// There is none, or an empty one.
    Missing,
    /// A step that changes it was begun and not finished: PostgreSQL must not be started on it
    /// (P8).
    Unfinished,
    /// It cannot be used, and must not be touched.
    Unusable(Reason),
    /// It holds the data of a PostgreSQL.
    Cluster(DataCluster),
}

/// What `pg_controldata` and `pg_wal` show about a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct DataCluster {
    /// The system identifier of its PostgreSQL.
    pub system_identifier: SystemIdentifier,
    /// The timeline of the last checkpoint.
    pub timeline: TimelineId,
    /// End of WAL of a clean shutdown.
    pub shutdown_lsn: Option<Lsn>,
    /// The epoch whose primary wrote that shutdown checkpoint, if that was a planned stop.
    pub stopped_epoch: Option<Epoch>,
    /// End of WAL as read from the files of a primary that did not shut down cleanly.
    pub end_lsn: Option<Lsn>,
    /// Start of the WAL that a crash recovery would replay.
    pub redo_lsn: Lsn,
    /// A history file of a higher timeline is in `pg_wal`. Unless pinned to its own timeline,
    /// PostgreSQL would recover to that one, whether the data has reached the fork or not.
    pub history_ahead: bool,
    /// PostgreSQL last ran on it as a primary, so an earlier `settled` does not hold any more.
    pub was_primary: bool,
    /// This member made it for a new cluster, and it never served: there is nothing in it.
    pub never_served: bool,
    /// It is a clone that PostgreSQL has not begun to replay, so it has no local writes.
    pub never_replayed: bool,
    /// It was restored to an earlier time, and the member's own data is kept aside.
    pub is_restored: bool,
    /// It was rewound to the primary of this epoch, and has not been consistent since.
    pub rewound: Option<Epoch>,
}

/// The process tree.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub enum Tree {
    /// Not known yet: processes of an earlier start may run.
    #[default]
    Unknown,
    /// It is proven that no process is left.
    Empty,
    /// Started as a standby.
    Standby {
        /// When.
        since: Mono,
        /// Kept on this timeline.
        pinned: Option<TimelineId>,
    },
    /// Started as, or become, the primary of an epoch.
    Primary {
        /// The epoch.
        epoch: Epoch,
        /// When.
        since: Mono,
    },
}

/// How PostgreSQL is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopMode {
    /// SIGINT: sessions are terminated, and a shutdown checkpoint is written.
    Fast,
    /// SIGQUIT: as after a crash.
    Immediate,
    /// SIGKILL to the whole tree.
    Kill,
}

/// Failures in a row.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Failures {
    /// The data is not the cause, so a new clone would not start either.
    pub unrelated_to_data: bool,
    /// How many.
    pub count: u32,
    /// The time of the last failure.
    pub at: Mono,
    /// Why.
    pub detail: String,
}

/// The primary that a receiver follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// The member.
    pub node: MemberName,
    /// The epoch in which it is the primary.
    pub epoch: Epoch,
    /// This member's slot there.
    pub slot: String,
    /// Its PostgreSQL, `host:port`.
    pub address: String,
}

/// The last answer that this member received from the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedSource {
    /// The one of [`crate::Source::addresses`] that accepts writes, or else one that answers.
    pub address: String,
    /// Its timeline history and end of WAL.
    pub status: SourceStatus,
    /// Where its oldest WAL file begins, if it tells.
    pub oldest_wal: Option<Lsn>,
    /// The timeline of its last checkpoint, which `pg_rewind` relies on.
    pub checkpointed: TimelineId,
    /// The slot that it keeps for this member, if there is one.
    pub slot: Option<String>,
    /// When.
    pub at: Mono,
}

/// See [`Local::releasable`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Releasable {
    /// The epoch.
    pub epoch: Epoch,
    /// Why PostgreSQL exited, according to the guard.
    pub cause: String,
    /// When the guard reported it.
    pub at: Mono,
}
