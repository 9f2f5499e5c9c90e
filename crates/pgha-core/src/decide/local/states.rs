//! The states of the data directory, of PostgreSQL and of its upstream.

use crate::impairment::Impairment;
use crate::{Epoch, Lsn, MemberName, Mono, Reason, SourceStatus, SystemIdentifier, TimelineId};

/// See [`super::Wal::unreplayed`].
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

/// See [`super::Epochs::releasable`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Releasable {
    /// The epoch.
    pub epoch: Epoch,
    /// Why PostgreSQL exited, according to the guard.
    pub cause: String,
    /// When the guard reported it.
    pub at: Mono,
}

/// A primary's decision to stop because of an impairment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepDown {
    /// The epoch that it gives up.
    pub epoch: Epoch,
    /// Why.
    pub impairment: Impairment,
    /// How PostgreSQL is stopped.
    pub mode: StopMode,
}
