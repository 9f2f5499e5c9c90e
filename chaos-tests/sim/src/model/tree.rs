//! The processes that outlive a sidecar: PostgreSQL and its guard.

use std::collections::BTreeMap;

use pgha_core::continuity::RecoveryEnd;
use pgha_core::decide::StopMode;
use pgha_core::lease::TreeDeadlines;
use pgha_core::{Epoch, Lsn, TimelineId};

use crate::model::event::{NodeEvent, ReleaseSecret};
use crate::model::synchronous::{StandbyNames, WalSender};
use crate::time::Nanos;

/// PostgreSQL's process tree.
#[derive(Clone, Debug)]
pub struct Postgres {
    /// Distinguishes one start from the next.
    pub id: u64,
    /// The epoch that the guard holds it for as a primary.
    pub epoch: Option<Epoch>,
    /// Kept on its timeline.
    pub pinned: bool,
    /// The recovery target timeline.
    pub target: TimelineId,
    /// It accepts connections.
    pub ready: bool,
    /// It replays, and is not consistent yet.
    pub recovering: bool,
    /// It is not in recovery.
    pub writable: bool,
    /// Where it left recovery, unless it was promoted manually.
    pub recovery_end: Option<RecoveryEnd>,
    /// Where the commits end that have had to wait for a standby.
    pub waiting_commits: BTreeMap<Lsn, Nanos>,
    /// The requested stop mode, if any.
    pub stopping: Option<StopMode>,
    /// It answers no query, and exits only when killed.
    pub hung: bool,
    /// Its fast shutdown makes no progress for seconds.
    pub hangs_in_shutdown: bool,
    /// The number of records after which a query blocks replay.
    pub replayed: Option<usize>,
    /// Replay will wait for a reader where the next timeline begins.
    pub blocks_at_fork: bool,
    /// It serves clients, and does not answer its sidecar.
    pub ignores_probes: bool,
    /// It ignores configuration reloads, and so stays attached to its primary.
    pub ignores_reloads: bool,
    /// Its WAL receiver exits only when killed.
    pub has_stuck_receiver: bool,
    /// If its WAL ends at a fork that it learns of while it runs, an incomplete record follows.
    pub has_incomplete_record: bool,
    /// The number of idle sessions, whose exit slows down a fast shutdown.
    pub idle_sessions: u32,
    /// Until when its fast shutdown makes progress.
    pub shuts_down_until: Nanos,
    /// The flush position that its sidecar read last, and when.
    pub flush_sample: Option<(Nanos, Lsn)>,
    /// Its postmaster is dead, and its backends work on until they are killed.
    pub postmaster_dead: bool,
    /// Its WAL receiver, if it has one.
    pub receiver: Option<Receiver>,
    /// The `synchronous_standby_names` that its postmaster has loaded.
    pub standby_names: StandbyNames,
    /// Whether its backends wait for standbys.
    pub waits: bool,
    /// Its walsenders, by the node that each sends to.
    pub senders: BTreeMap<usize, WalSender>,
    /// How far the receiver outside of the cluster has confirmed.
    pub external_flush_lsn: Lsn,
    /// The epoch of the command that started it or made it a primary's tree.
    pub command_epoch: Epoch,
    /// When the guard suspends and empties the tree, by its node's clock: the last deadlines for
    /// its epoch that it received.
    pub deadlines: Option<TreeDeadlines>,
    /// When the guard next checks the deadlines.
    pub next_check_at: Nanos,
    /// While the guard keeps it suspended: the events deferred until it resumes.
    pub suspended: Option<Vec<NodeEvent>>,
}

/// A WAL receiver.
#[derive(Clone, Debug)]
pub struct Receiver {
    /// The upstream node.
    pub from: usize,
    /// The slot on the upstream.
    pub slot: String,
    /// The id of the upstream's PostgreSQL; `None` while disconnected.
    pub attached: Option<u64>,
    /// Its process, while there is one.
    pub process: Option<u64>,
    /// When it last heard from the upstream.
    pub heard_at: Nanos,
}

/// The guard of a node.
#[derive(Clone, Debug, Default)]
pub struct Guard {
    /// Distinguishes this guard from its predecessor.
    pub id: u64,
    /// Whether the process lives.
    pub alive: bool,
    /// Whether only the guard is frozen.
    pub frozen: bool,
    /// Events that reached it while it was frozen, in this order.
    pub waiting: Vec<NodeEvent>,
    /// When its sidecar will notice that it does not run any more.
    pub missed_at: Nanos,
    /// The lease that its sidecar holds, and the deadlines for its tree.
    pub board: Option<(Epoch, TreeDeadlines)>,
    /// The last epoch whose tree it has seen end.
    pub ended: Epoch,
    /// The highest epoch of any command received.
    pub highest_epoch: Epoch,
    /// The epoch that it can release once the tree is empty.
    pub secret: Option<(Epoch, ReleaseSecret)>,
    /// A tree exit that its sidecar has not acknowledged.
    pub pending_release: Option<PendingRelease>,
}

/// An epoch whose tree is empty and which has not been released yet.
#[derive(Clone, Debug)]
pub struct PendingRelease {
    /// The epoch.
    pub epoch: Epoch,
    /// Its secret.
    pub secret: ReleaseSecret,
    /// Why the tree exited.
    pub why: String,
}
