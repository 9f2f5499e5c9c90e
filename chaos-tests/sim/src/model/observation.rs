//! What a run tells its judges. The model and the faults report what happens, and get no answer.

use pgha_core::command::Primary;
use pgha_core::decide::Action;
use pgha_core::lease::Renewal;
use pgha_core::report::MemberReport;
use pgha_core::{ClusterState, Epoch, Level, Lsn, RaftId, Reason};

use crate::model::World;
use crate::model::event::Session;
use crate::time::Nanos;

/// Something that has just happened.
pub enum Observation<'a> {
    /// An outcome under whose name runs are counted.
    Met(&'a str),
    /// This node has decided on this action, and carries it out.
    Acted(usize, &'a Action),
    /// The sidecar of this node orders its guard to run PostgreSQL as the primary of this epoch.
    StartOrdered(usize, Epoch),
    /// The guard of this node obeys an order of this epoch to stop PostgreSQL.
    StopObeyed(usize, Epoch),
    /// This node has won an election of the Raft leader.
    Elected(usize),
    /// This node is sent an entry of this feature level, which its program does not know.
    UnknownSent(usize, Level),
    /// A member continues from the data of another one, or replaces its own by it.
    HistoryShared {
        /// The member.
        node: usize,
        /// The other one.
        upstream: usize,
        /// How far both histories are the same, as the programs find it.
        believed: Lsn,
        /// How far they are, by where each record was first written.
        truly: Lsn,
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
    /// PostgreSQL has left recovery, as pgha ordered.
    Promoted {
        /// Which node.
        node: usize,
        /// Where its WAL ended before.
        end: Lsn,
        /// Whether it read a history file from beyond that end.
        history_ahead: bool,
    },
    /// An operator promoted the standby of this node by hand, and it has written its first record.
    PromotedByHand(usize),
    /// This node is about to do this to its twin.
    TwinChanged(usize, &'static str),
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
    /// A gate has let the answer to the commit of this session pass.
    Acknowledged(&'a Session),
    /// The gate of this node opens, as the first one of this epoch.
    Opened(usize, Epoch),
    /// This node leads, and proposes this primary.
    Proposed(usize, &'a Primary),
    /// The log has this many entries for good. Before the last of them, the cluster's state was this.
    Committed(usize, &'a ClusterState),
    /// A holder sends a renewal.
    Renewed {
        /// Its number.
        send: u64,
        /// When the holder read the position in it.
        read_at: Nanos,
        /// What it says.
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
    /// A voter writes a received position to disk, which takes so long.
    PositionWritten(Nanos),
}

/// Sees everything, and changes nothing that a run consists of.
pub trait Observer {
    /// Called while it happens: `world` is as it is at that moment.
    fn observe(&mut self, world: &World, what: Observation<'_>);
}
