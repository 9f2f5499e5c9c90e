//! The processes that outlive a sidecar: PostgreSQL and its guard.

use std::collections::BTreeMap;

use pgha_core::decide::StopMode;
use pgha_core::lease::TreeDeadlines;
use pgha_core::{Epoch, Lsn, TimelineId};

use crate::model::event::{NodeEvent, ReleaseSecret};
use crate::model::synchronous::{Told, WalSender};
use crate::time::Nanos;

/// PostgreSQL's process tree.
#[derive(Clone, Debug)]
pub struct Postgres {
    /// Tells one start from the next.
    pub id: u64,
    /// The epoch that the guard holds it for as a primary.
    pub epoch: Option<Epoch>,
    /// Kept on its timeline.
    pub pinned: bool,
    /// The timeline that its recovery heads for.
    pub target: TimelineId,
    /// It accepts connections.
    pub ready: bool,
    /// It replays, and is not consistent yet.
    pub recovering: bool,
    /// It is no standby.
    pub writable: bool,
    /// It was ordered to stop.
    pub stopping: Option<StopMode>,
    /// It answers no query, and ends only when killed.
    pub hung: bool,
    /// Replay waits for a reader after so many records.
    pub replayed: Option<usize>,
    /// Replay will wait for a reader where the next timeline begins.
    pub holds_next: bool,
    /// It serves clients, and does not answer its sidecar.
    pub deaf: bool,
    /// It takes no other settings, and does not leave the primary that it follows.
    pub clings: bool,
    /// The flush position that its sidecar read last, and when.
    pub figure: Option<(Nanos, Lsn)>,
    /// Its postmaster is dead, and its backends work on until they are killed.
    pub headless: bool,
    /// Its WAL receiver, if it has one.
    pub receiver: Option<Receiver>,
    /// Which standbys its postmaster has read to wait for.
    pub told: Told,
    /// Whether its backends wait for any.
    pub waits: bool,
    /// Its walsenders, by the node that each sends to.
    pub senders: BTreeMap<usize, WalSender>,
    /// How far the receiver outside of the cluster has confirmed.
    pub outside: Lsn,
    /// The epoch of the order that started it, or made it a primary's.
    pub ordered: Epoch,
    /// When the guard suspends and empties the tree, by its node's clock: the last deadlines for its epoch that it received.
    pub deadlines: Option<TreeDeadlines>,
    /// When the guard looks at these next.
    pub judged_at: Nanos,
    /// Set while the guard keeps it suspended: what it does once it is resumed.
    pub suspended: Option<Vec<NodeEvent>>,
}

/// A receiver.
#[derive(Clone, Debug)]
pub struct Receiver {
    /// From which node.
    pub from: usize,
    /// The slot there.
    pub slot: String,
    /// The start of PostgreSQL there; none while it is not connected.
    pub attached: Option<u64>,
    /// Its process, while there is one.
    pub process: Option<u64>,
}

/// The guard of a node.
#[derive(Clone, Debug, Default)]
pub struct Guard {
    /// Tells it from the one before.
    pub id: u64,
    /// Whether the process lives.
    pub alive: bool,
    /// Whether it alone stands still.
    pub frozen: bool,
    /// Events that reached it while it was frozen, in this order.
    pub waiting: Vec<NodeEvent>,
    /// When its sidecar will notice that it does not run any more.
    pub missed_at: Nanos,
    /// The lease that its sidecar holds, and the deadlines for its tree.
    pub board: Option<(Epoch, TreeDeadlines)>,
    /// The last epoch whose tree it has seen end.
    pub ended: Epoch,
    /// The highest epoch that any order carried.
    pub seen: Epoch,
    /// The epoch that it can release once the tree is empty.
    pub secret: Option<(Epoch, ReleaseSecret)>,
    /// The end of a tree that its sidecar has not acknowledged.
    pub unanswered: Option<Unanswered>,
}

/// An epoch whose tree is empty and which has not been released yet.
#[derive(Clone, Debug)]
pub struct Unanswered {
    /// Which.
    pub epoch: Epoch,
    /// Its secret.
    pub secret: ReleaseSecret,
    /// What made the tree end.
    pub why: String,
}
