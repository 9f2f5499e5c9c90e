//! One-way observations from the model and the faults to the checkers.

use std::collections::{BTreeMap, BTreeSet};

use pgha_core::command::Primary;
use pgha_core::continuity::Change;
use pgha_core::decide::Action;
use pgha_core::lease::Renewal;
use pgha_core::membership::Presence;
use pgha_core::report::MemberReport;
use pgha_core::state::parts::TooLarge;
use pgha_core::{ClusterState, Epoch, Level, Lsn, RaftId, Reason};

use crate::model::World;
use crate::model::event::Session;
use crate::time::Nanos;

/// Something that has just happened.
pub enum Observation<'a> {
    /// A named outcome, counted for coverage.
    Outcome(&'a str),
    /// This node has decided on this action, and carries it out.
    Acted(usize, &'a Action),
    /// This node's sidecar commands its guard to run PostgreSQL as the primary of this epoch.
    StartRequested(usize, Epoch),
    /// This node's guard accepts a stop command of this epoch.
    StopAccepted(usize, Epoch),
    /// This node has won an election of the Raft leader.
    Elected(usize),
    /// This Raft leader changes the voters from the first set to the second, and sees these members.
    VotesMoved(
        usize,
        [&'a BTreeSet<RaftId>; 2],
        &'a BTreeMap<RaftId, Presence>,
    ),
    /// This node receives an entry of a feature level that its binary does not support.
    UnknownSent(usize, Level),
    /// A member continues from the data of another one, or replaces its own by it.
    HistoryShared {
        /// The member.
        node: usize,
        /// The source member.
        upstream: usize,
        /// The end of the common history, as PostgreSQL's tools determine it.
        believed: Lsn,
        /// The actual end of the common history, by the origin of each record.
        actual: Lsn,
    },
    /// This node sends this report to the other members.
    Reported(usize, &'a MemberReport),
    /// An operator accepts a loss, because the cluster waits for that with this reason.
    LossAccepted(Reason),
    /// PostgreSQL is started on the data of this node.
    Launched {
        /// Which node.
        node: usize,
        /// Whether it starts as a primary.
        primary: bool,
    },
    /// A clone has replaced the data of this node.
    Cloned(usize),
    /// PostgreSQL has left recovery at pgha's request.
    Promoted {
        /// Which node.
        node: usize,
        /// Where its WAL ended before.
        end: Lsn,
        /// Whether it read a history file from beyond that end.
        history_ahead: bool,
    },
    /// An operator manually promoted this node's standby, which has written its first record.
    PromotedManually(usize),
    /// This node is about to perform the described action on its shadow instance.
    ShadowChanged(usize, &'static str),
    /// Applications read on every replica that admits them.
    ReplicasRead,
    /// The consumer of a declared slot has read changes.
    Consumed {
        /// The node with that slot.
        node: usize,
        /// Where the slot began.
        from: Lsn,
        /// How far the consumer had read from this slot or its copies before.
        read: Option<Lsn>,
    },
    /// PostgreSQL of this node accepts connections.
    Ready(usize),
    /// The commit acknowledgement of this session has passed the gate.
    Acknowledged(&'a Session),
    /// The gate of this node opens, as the first one of this epoch.
    Opened(usize, Epoch),
    /// A node has written WAL. Its PostgreSQL may exit within the same event.
    WalWritten,
    /// This node publishes these primary changes to proxies.
    Published(usize, &'a [Change]),
    /// This node, as Raft leader, proposes this primary.
    Proposed(usize, &'a Primary),
    /// This node proposes a command that Raft cannot carry.
    TooLarge(usize, TooLarge),
    /// An entry was committed: the new length of the log, and the state before the entry.
    Committed(usize, &'a ClusterState),
    /// A holder sends a renewal.
    Renewed {
        /// Its number.
        send: u64,
        /// When the holder read the position in it.
        read_at: Nanos,
        /// The renewal.
        renewal: &'a Renewal<u64>,
    },
    /// A voter has granted a renewal.
    Granted {
        /// The node that asked.
        holder: usize,
        /// The voter.
        by: RaftId,
        /// The epoch of the lease.
        epoch: Epoch,
        /// The number of the renewal.
        send: u64,
    },
    /// A voter persists a received position, taking this long.
    PositionWritten(Nanos),
}

/// Observes a run without affecting it.
pub trait Observer {
    /// Called synchronously, with `world` in its state at that instant.
    fn observe(&mut self, world: &World, what: Observation<'_>);
}
