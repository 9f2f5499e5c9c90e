//! The parts of [`super::Local`], by subject.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{
    AbandonedRecord, Failures, JobFailure, ObservedSource, Preparation, Probe, Receivers,
    Releasable, SlotCopies, SlotError, StepDown, StopMode, Unreplayed, Upstream,
};
use crate::command::Opened;
use crate::downtime::LastWritable;
use crate::free_space::FreeSpace;
use crate::integrity::{Corruption, Integrity};
use crate::journal::LostRange;
use crate::lineage::{Fork, Position, WalRange};
use crate::major_upgrade::ShadowReport;
use crate::operation::SlotMade;
use crate::profile::Readiness;
use crate::report::{BackupReport, Fetch, PoolReport, Port, RejectedParameter};
use crate::steps::BlockedTimes;
use crate::{Epoch, Lsn, MemberName, Mono, SystemIdentifier, TimelineId};

/// See [`super::Local::run`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Run {
    /// A start of PostgreSQL was requested, and the guard has not confirmed it yet.
    pub starting: bool,
    /// The last answer of PostgreSQL since it was started.
    pub probe: Option<Probe>,
    /// The last stop request, and when it was made.
    pub stopping: Option<(StopMode, Mono)>,
    /// That request waits for logins to finish, so sessions can still commit.
    pub is_stop_delayed: bool,
    /// The running PostgreSQL has not answered within the timeout.
    pub hung: bool,
    /// The disk problem for which the running primary was declared hung.
    pub abandoned: Option<String>,
    /// The upstream that the receiver was last set to. `None` with `settled`: no receiver runs.
    pub upstream: Option<Upstream>,
    /// Since when the upstream is set without a streaming receiver.
    pub detached_since: Option<Mono>,
    /// Since when the WAL receiver has ignored requests to exit.
    pub receiver_stuck_since: Option<Mono>,
    /// The result of the promotion for an epoch, and when it was reached.
    pub promoted: Option<(Opened, Mono)>,
    /// The declared logical slots that the running primary created, by name.
    pub slots_made: BTreeMap<String, SlotMade>,
    /// The `postgres` binary on disk is not the one that runs.
    pub binary_replaced: bool,
}

/// See [`super::Local::last_run`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct LastRun {
    /// PostgreSQL last exited without this process asking it to.
    pub left_stopped: bool,
    /// When the guard reported that the processes of a crashed primary will not run again, until
    /// they have exited too. The tree counts as empty, but they still occupy the data directory.
    pub exiting_since: Option<Mono>,
    /// The data directory was removed under the PostgreSQL that runs, or that ran last.
    pub data_removed: bool,
    /// The standby that was stopped last had run long enough to be read.
    pub had_time_to_answer: bool,
    /// When `standby.signal` was first missing: an operator is promoting PostgreSQL manually, or
    /// removed the file.
    pub left_recovery: Option<Mono>,
    /// The receiver has been pointed at a primary since PostgreSQL started, so the data was on the
    /// cluster's history then.
    pub lineage_checked: bool,
    /// The timelines that the running standby streams, or has streamed, from a verified server.
    pub verified_timelines: BTreeMap<TimelineId, Fork>,
    /// The value of `history_seen` when PostgreSQL was last started.
    pub history_at_start: TimelineId,
}

/// See [`super::Local::faults`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Faults {
    /// The job that failed last, unless one succeeded since.
    pub job: Option<JobFailure>,
    /// Consecutive failed starts with the current data. A successful probe, a clone or a rewind
    /// resets the count.
    pub start: Failures,
    /// When PostgreSQL first failed to answer, or was seen to crash, since its last answer.
    pub failing_since: Option<Mono>,
    /// If the data is a clone that has not streamed yet: how many in a row have not, and when the
    /// last one began.
    pub unproven_clones: Option<(u32, Mono)>,
    /// The corruption for which a re-clone was last started. If that fails, an operator must
    /// request the next.
    pub repaired: Option<Corruption>,
    /// PostgreSQL was stopped while logins failed. For a standby this lasts until its next run has
    /// been tested.
    pub down_for_logins: bool,
    /// When a standby was last stopped for failing logins.
    pub restarted_for_logins: Option<Mono>,
    /// Whether replay waits for the rest of a record that will never come.
    pub abandoned_record: AbandonedRecord,
}

/// See [`super::Local::stream`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Stream {
    /// The previous upstream, and when this member left it.
    pub left_upstream: Option<(MemberName, Mono)>,
    /// The WAL receivers observed for the current upstream.
    pub receivers: Receivers,
    /// The epoch of the last upstream.
    pub followed: Epoch,
    /// The newest [`Probe::history_ahead`] so far.
    pub history_seen: TimelineId,
    /// When a probe last found replay waiting for `apply_delay`.
    pub delayed_at: Option<Mono>,
    /// The last answer from the standby cluster's source.
    pub source: Option<ObservedSource>,
    /// Why the source does not answer, if it does not.
    pub source_error: Option<String>,
}

/// See [`super::Local::wal`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Wal {
    /// The data's position, read after the WAL receiver stopped. Invalid once more WAL is received.
    pub settled: Option<Position>,
    /// Set if `settled` was read while a reader or `recovery_min_apply_delay` held up replay. Its
    /// end of WAL is correct, but its timeline and fork ids cover only the replayed part.
    pub unreplayed: Option<Unreplayed>,
    /// Where the WAL files end, after [`super::Local::has_failed_inspection`]. It has no fork ids.
    pub unstarted: Option<(SystemIdentifier, Position)>,
    /// The epoch to whose primary the data was rewound, until the data is consistent.
    pub rewound: Option<Epoch>,
    /// The end of WAL from this member's last time as primary, if PostgreSQL can no longer report
    /// it because the data is gone or does not start.
    pub lost_wal_end: Option<(TimelineId, Lsn)>,
    /// The WAL that the last rewind or clone discarded, and the epoch that lacks it.
    pub lost: Option<(Epoch, LostRange)>,
    /// The number of commits in the discarded WAL.
    pub lost_commits: Option<(Epoch, u64)>,
    /// The last result of [`super::JobKind::CountCommits`].
    pub diverged_commits: Option<(Vec<WalRange>, Option<u64>)>,
    /// The page size of PostgreSQL's WAL. 0 if positions are not rounded to pages.
    pub page_bytes: u64,
    /// About when WAL was last written, according to the probes.
    pub advanced_at: Mono,
}

/// See [`super::Local::host`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Host {
    /// The extra time that one distributed step takes, compared with a fast network and disk.
    pub latency: Duration,
    /// The recent duration of an fsync in the Raft store, or of one that has not returned.
    pub store_fsync: Duration,
    /// When the last failed test connection to each port was begun.
    pub failed_connections: BTreeMap<(MemberName, Port), Mono>,
    /// The tests of the primary's port for clients.
    pub port_tests: super::PortTests,
    /// The free space available to PostgreSQL.
    pub free_space: FreeSpace,
    /// When the free-space state last changed.
    pub free_space_since: Mono,
    /// How many bytes of WAL the disk can retain for an absent member, unless a limit was set
    /// manually.
    pub absent_wal_max: Option<u64>,
    /// The integrity problems of the data.
    pub integrity: Integrity,
    /// How well this member would replace the primary.
    pub readiness: Readiness,
    /// The version of the running PostgreSQL.
    pub postgres_version: Option<String>,
    /// PostgreSQL parameters from this member's own configuration, redacted for display.
    pub own_parameters: BTreeMap<String, String>,
    /// The parameters of the cluster that PostgreSQL does not start with here, by name. It is
    /// started without them.
    pub left_out: BTreeMap<String, RejectedParameter>,
    /// What this member reports about its backups.
    pub backup: Option<BackupReport>,
}

/// See [`super::Local::epochs`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Epochs {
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
    /// The last time that this member stepped down as primary.
    pub stepped_down: Option<StepDown>,
    /// On a primary: the member whose turn it is to clone or to restart for slot copies, and since
    /// when.
    pub clone_turn: Option<(MemberName, Mono)>,
}

/// See [`super::Local::planned`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Planned {
    /// This process was asked to stop.
    pub shutting_down: bool,
    /// The handover (by its Raft index) for which the checkpoint was made.
    pub prepared: Option<u64>,
    /// How far the rest of that handover's preparation is.
    pub preparation: Preparation,
    /// When a fast shutdown, or the preparation of a handover, last advanced.
    pub shutdown_progress_at: Mono,
    /// This member's poolers.
    pub pools: Vec<PoolReport>,
    /// On a primary: the Raft index of the handover for which it asked the poolers to pause, and
    /// when.
    pub pausing: Option<(u64, Mono)>,
    /// Whether a `pgha proxy --keep-sessions` may have sessions on this member.
    pub has_proxy_sessions: bool,
    /// Since when the proxies are asked to detach those sessions.
    pub draining_since: Option<Mono>,
}

/// See [`super::Local::leader`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Leading {
    /// On the Raft leader: how long planned work has been blocked.
    pub blocked: BlockedTimes,
    /// On the Raft leader: its last WAL fetch request, and when it was made.
    pub fetch: Option<(Fetch, Mono)>,
    /// On the Raft leader: since when another voter is better placed to lead.
    pub outranked_since: Option<Mono>,
}

/// See [`super::Local::slots`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct DeclaredSlots {
    /// The last error from reconciling the declared slots.
    pub error: Option<SlotError>,
    /// On a replica: its copies of the primary's logical slots.
    pub copies: SlotCopies,
}

/// See [`super::Local::upgrade`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct ShadowData {
    /// The state of this member's shadow instance.
    pub shadow: Option<ShadowReport>,
    /// The cluster's system identifier at the last attempt to swap in a shadow.
    pub swapped_for: Option<SystemIdentifier>,
}
