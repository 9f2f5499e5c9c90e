//! What can happen, and the queue of it.

use std::collections::BTreeMap;

use pgha_core::decide::{StopMode, Tree, Upstream};
use pgha_core::lease::Renewal;
use pgha_core::report::{MemberReport, ReleaseNote};
use pgha_core::sync::SyncSet;
use pgha_core::{Command, Epoch, Generation, Lsn, MemberName, Mono, Nonce, RaftId};

use crate::faults::fault::{Fault, Mend};
use crate::time::Nanos;

/// What the lease's secret is; the simulator needs no strength.
pub type ReleaseSecret = [u8; 16];

/// Something that happens at one moment.
#[derive(Clone, Debug)]
pub enum Event {
    /// A process of a node does something.
    Node {
        /// Which node.
        node: usize,
        /// Which of its processes: the event waits while that process is frozen.
        layer: Layer,
        /// What.
        what: NodeEvent,
    },
    /// The Raft group checks its leadership.
    RaftTick,
    /// A proposal reaches a quorum, or does not.
    Commit(Box<Proposal>),
    /// Clients write.
    Clients,
    /// A write returns through the gate that it entered by.
    Acknowledge(Session),
    /// Something breaks.
    Fault(Fault),
    /// The next planned fault strikes.
    Planned(usize),
    /// A fault ends.
    Mend(Mend),
    /// Everything is mended.
    Heal,
    /// Operators take back what they ordered.
    OrdersEnd,
    /// The primary's PostgreSQL dies once more, beside a member that stays broken.
    LastBlow,
    /// An operator continues with this member alone; the number counts his attempts.
    Recover(usize, u32),
}

/// A client's session with a commit that it waits for.
#[derive(Clone, Debug)]
pub struct Session {
    /// The gate's node.
    pub node: usize,
    /// The sidecar process.
    pub nonce: Nonce,
    /// The start of PostgreSQL.
    pub postgres: u64,
    /// The epoch of the session.
    pub epoch: Epoch,
    /// Its record.
    pub index: usize,
    /// Its chain.
    pub chain: u64,
}

/// The process of a node that acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layer {
    /// The sidecar.
    Sidecar,
    /// The guard or PostgreSQL.
    Tree,
}

/// What a process of a node does.
#[derive(Clone, Debug)]
pub enum NodeEvent {
    /// The sidecar starts.
    SidecarStarts,
    /// The sidecar that started looks again for what an earlier one left.
    Claims(u64),
    /// Leftovers of an earlier sidecar are gone.
    LeftoversGone(Nonce),
    /// The decision's wake time came.
    Wake(Nonce, u64),
    /// A decision is due.
    Decide(Nonce),
    /// A renewal is due.
    Renew(Nonce, Epoch),
    /// The adopted epoch is on disk.
    Adopted(Nonce, Epoch),
    /// The position that a holder reported is on disk.
    Kept(Nonce, (Epoch, Lsn)),
    /// A report is due.
    Tell(Nonce),
    /// PostgreSQL is probed, again and again.
    Probe(Nonce),
    /// Copies of slots are compared with those of the primary: these copies, and those that the next start is to bring.
    Compares(Nonce, Upstream, Vec<String>, Vec<String>),
    /// PostgreSQL is probed because something happened.
    ProbeOnce(Nonce),
    /// Committed entries are applied.
    Apply(Nonce),
    /// A step of a job.
    Job(Nonce, u64, u8),
    /// The order with this number to point the receiver has its turn.
    Point(Nonce, u64, Upstream),
    /// A message arrives, with the generation of its sender.
    Receive(usize, Generation, Box<Message>),
    /// A call was refused for this later generation.
    GenerationTold(Nonce, Generation),
    /// The data directory was read.
    Examined(Nonce),
    /// The sidecar sees that the data directory is gone.
    DataRemoved(Nonce),
    /// The sidecar sees that its standby is being promoted, or was.
    LeftRecovery(Nonce),
    /// A proposal's outcome is known here.
    Proposed(Nonce, u64),
    /// The guard reports that the start has begun.
    Started(Nonce),
    /// The sidecar sends an order to this guard.
    Orders(Nonce, u64, Order),
    /// The guard refused to start PostgreSQL.
    StartRefused(Nonce),
    /// The guard refused to hold the tree as a primary's.
    AssumeRefused(Nonce),
    /// The guard holds the tree as the primary's of this epoch.
    Assumed(Nonce, Epoch),
    /// The tree is empty.
    TreeEmpty(Nonce, Ended),
    /// The guard with this number is gone.
    GuardGone(Nonce, u64),
    /// The address of a member refused a connection.
    Refused(Nonce, usize),
    /// The postmaster of this start has read which standbys to wait for, and perhaps the checkpointer.
    Synchronized(Nonce, u64, SyncSet<MemberName>, bool),
    /// So has the walsender of this standby.
    SenderReads(u64, usize),
    /// So has the checkpointer.
    CheckpointerReads(u64),
    /// PostgreSQL accepts connections.
    PostgresReady(u64),
    /// PostgreSQL is gone.
    PostgresEnds(u64, StopMode, String),
    /// PostgreSQL leaves recovery.
    PostgresPromotes(u64, u64),
    /// The receiver looks for more.
    Stream(u64),
    /// An operator promotes the standby by hand.
    PromotedByHand,
    /// The guard's deadline.
    GuardWakes(u64),
    /// An order reaches the guard.
    Ordered(Order),
    /// The guard finds that no process of this epoch's tree is left, and until when the epoch had its lease.
    TreeEnded(Option<Epoch>, Option<Mono>, String),
    /// The sidecar has not taken over the secret of this epoch.
    AckMissed(Epoch),
    /// The sidecar has not heard from the guard for too long.
    GuardMissed(u64),
    /// The member was taken out of the cluster, and its PostgreSQL had the time to stop.
    Removed(Nonce),
    /// An orderly end of the sidecar: it leaves once nothing runs, or when its patience is over.
    Leaves(Nonce, u32),
}

/// An order to a guard.
#[derive(Clone, Debug)]
pub struct Order {
    /// The epoch that the sidecar acts for.
    pub epoch: Epoch,
    /// What it wants.
    pub wish: Wish,
}

/// What a sidecar wants of its guard.
#[derive(Clone, Debug)]
pub enum Wish {
    /// Leave the release of this epoch to the sidecar, which has the secret.
    Ack,
    /// Hold the running tree as the primary's of this epoch, with its deadline and its secret.
    Assume(ReleaseSecret),
    /// Start PostgreSQL as this, a primary with its secret, and let it follow this upstream.
    Start(Tree, Option<ReleaseSecret>, Option<Upstream>),
    /// Stop PostgreSQL.
    Stop(StopMode),
}

/// The end of a process tree, as its sidecar learns it.
#[derive(Clone, Debug)]
pub struct Ended {
    /// The guard that reports it; `None` if the sidecar found out by itself.
    pub by: Option<u64>,
    /// The epoch for which the guard held the tree as a primary's.
    pub epoch: Option<Epoch>,
    /// The secret that proves it. A dead guard has taken it along.
    pub secret: Option<ReleaseSecret>,
    /// What made it end.
    pub why: String,
}

/// What goes over the network.
#[derive(Clone, Debug)]
pub enum Message {
    /// A holder renews.
    Renewal {
        /// The voter that it asks.
        to: RaftId,
        /// Its number.
        send: u64,
        /// What it says.
        renewal: Renewal<u64>,
    },
    /// A grantor's answer.
    Answer {
        /// The voter that answers.
        by: RaftId,
        /// For which process.
        nonce: Nonce,
        /// For which epoch.
        epoch: Epoch,
        /// For which send.
        send: u64,
        /// Granted or not.
        granted: bool,
        /// The highest epoch that the voter has adopted.
        adopted: Epoch,
    },
    /// A member's report, and when it was sent.
    Report(Nanos, Box<MemberReport>),
    /// A holder's proof.
    Release {
        /// The epoch.
        epoch: Epoch,
        /// Its secret.
        secret: ReleaseSecret,
        /// What came with it.
        note: ReleaseNote,
    },
    /// A heartbeat of the Raft leader.
    Beat {
        /// Its term.
        term: u64,
        /// What it knows to be committed.
        committed: usize,
        /// A quorum has answered it lately.
        fresh: bool,
    },
    /// A follower answers.
    BeatAnswer {
        /// The follower.
        by: RaftId,
        /// Its term.
        term: u64,
    },
}

/// A command on its way into the log.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The member that proposed it.
    pub by: usize,
    /// In which process.
    pub nonce: Nonce,
    /// Its number there.
    pub number: u64,
    /// In which term.
    pub term: u64,
    /// What.
    pub command: Command,
    /// How often it has been tried.
    pub tries: u32,
}

/// Events in order of time, then of their making.
#[derive(Debug, Default)]
pub struct Queue {
    events: BTreeMap<(Nanos, u64), Event>,
    next: u64,
}

impl Queue {
    /// Adds an event.
    pub fn push(&mut self, at: Nanos, event: Event) {
        self.events.insert((at, self.next), event);
        self.next += 1;
    }

    /// Takes the next one.
    pub fn pop(&mut self) -> Option<(Nanos, Event)> {
        let ((at, _), event) = self.events.pop_first()?;
        Some((at, event))
    }
}
