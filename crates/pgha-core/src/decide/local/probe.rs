//! The results of probing PostgreSQL.

use crate::report::SlotReport;
use crate::{Lsn, MemberName, Mono, TimelineId};

/// The result of one probe of PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Probe {
    /// When.
    pub at: Mono,
    /// Whether it is a standby.
    pub in_recovery: bool,
    /// Its timeline.
    pub timeline: TimelineId,
    /// End of the WAL on disk: received by a standby, flushed by a primary.
    pub received: Lsn,
    /// End of the WAL that a standby has replayed, or a primary has flushed.
    pub replayed: Lsn,
    /// The number of its processes, most of which are sessions.
    pub processes: u32,
    /// During a handover with kept sessions: describes the sessions that hold advisory locks.
    pub lock_holders: Option<Vec<String>>,
    /// Whether its receiver streams.
    pub streaming: bool,
    /// Identifies its receiver, if one runs.
    pub receiver: Option<u64>,
    /// On a streaming standby: its replay lag in bytes at the time of the probe.
    pub lag: Option<u64>,
    /// On a primary: the timeline of the last checkpoint.
    pub checkpointed: Option<TimelineId>,
    /// On a primary: the members that stream from it.
    pub senders: Vec<Sender>,
    /// On a primary: the standbys that are connected but do not stream yet, with what they have flushed.
    pub attaching: Vec<(MemberName, Option<Lsn>)>,
    /// The slots that it has for members.
    pub slots: Vec<SlotReport>,
    /// The slots that users have or declared.
    pub user_slots: Vec<UserSlot>,
    /// PostgreSQL 17 and later: it keeps copies of logical slots on replicas itself.
    pub syncs_slots: bool,
    /// Parameters that wait for a restart.
    pub restart_pending: Vec<String>,
    /// Of a standby: one of its limits is below that of its primary, so it has paused its replay
    /// until it is restarted (manual, 27.4.3 "Administrator's Overview").
    pub settings_too_low: bool,
    /// On a primary: a process waits for WAL to be written or flushed.
    pub awaits_flush: bool,
    /// Of a standby without a receiver: the newest timeline beyond its own whose history file it
    /// has.
    pub history_ahead: Option<TimelineId>,
    /// On a standby: replay has stopped where a new timeline begins, at a record that the old
    /// timeline has only in part.
    pub is_at_abandoned_record: bool,
    /// On a standby: an operator has paused replay.
    pub paused: bool,
    /// On a standby: replay is waiting for `recovery_min_apply_delay`.
    pub is_delayed: bool,
    /// On a standby: replay is waiting for a query that conflicts with it.
    pub is_replay_blocked: bool,
    /// On a primary: when the oldest commit that waits for standbys began to wait.
    pub waiting_commit: Option<Mono>,
    /// `synchronous_standby_names` is not what pgha has written, as after `ALTER SYSTEM`.
    pub overrides_standbys: bool,
    /// The physical slots that hold an `xmin`, and that nothing streams from.
    pub idle_xmin_slots: Vec<String>,
}

/// A slot that is not for a member.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct UserSlot {
    /// Its name.
    pub name: String,
    /// Whether the slot is logical rather than physical.
    pub logical: bool,
    /// The database OID of a logical slot.
    pub database_oid: u32,
    /// The name of that database; empty while it is not known.
    pub database: String,
    /// The output plugin of a logical slot.
    pub plugin: String,
    /// Whether a client reads it.
    pub active: bool,
    /// The oldest WAL that it keeps.
    pub restart_lsn: Option<Lsn>,
    /// WAL that it needs was removed.
    pub lost: bool,
    /// It was invalidated while this member was a replica, so it is only an unusable copy.
    pub lost_in_recovery: bool,
    /// Its creation has not finished, and may still fail.
    pub is_being_created: bool,
    /// PostgreSQL 17 and later: it is to be kept on replicas too.
    pub failover: bool,
    /// PostgreSQL itself synchronizes the slot from the primary.
    pub synced: bool,
}

/// Why a declared slot could not be created or dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotError {
    /// The logical slot that PostgreSQL refused, if the error concerns one.
    pub slot: Option<String>,
    /// The whole message.
    pub text: String,
}

/// A standby that receives from the primary, as PostgreSQL shows it.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Sender {
    /// The standby.
    pub standby: MemberName,
    /// How far it has confirmed that WAL is on its disk.
    pub flushed: Lsn,
    /// How far it has confirmed that WAL is replayed.
    pub replayed: Lsn,
    /// How long its latest confirmation took. `None` on an idle primary.
    pub flush_lag: Option<std::time::Duration>,
    /// The priority that its walsender gives it; `None` where it does not count.
    pub priority: Option<usize>,
    /// When the walsender began, by PostgreSQL's clock in microseconds.
    pub since: i64,
}

impl Sender {
    /// The position that commits wait for.
    pub(super) const fn position(&self, by_replay: bool) -> Lsn {
        if by_replay {
            self.replayed
        } else {
            self.flushed
        }
    }
}
