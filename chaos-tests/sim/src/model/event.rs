//! Events, messages and the event queue.

use std::collections::BTreeMap;

use pgha_core::decide::{StopMode, Tree, Upstream};
use pgha_core::lease::Renewal;
use pgha_core::report::{MemberReport, ReleaseNote};
use pgha_core::sync::SyncSet;
use pgha_core::{Command, Epoch, Generation, Lsn, MemberName, Mono, Nonce, RaftId};

use crate::faults::fault::{Fault, Heal};
use crate::time::Nanos;

/// The secret that releases a lease. It need not be strong in the simulator.
pub type ReleaseSecret = [u8; 16];

/// An event of the simulation.
#[derive(Clone, Debug)]
pub enum Event {
    /// A process of a node does something.
    Node {
        /// Which node.
        node: usize,
        /// Which of its processes: the event waits while that process is frozen.
        layer: Layer,
        /// The event.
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
    /// Injects the planned fault with this index.
    Planned(usize),
    /// A fault heals.
    HealFault(Heal),
    /// All faults heal, except for those that last in this mode.
    HealAll,
    /// The sidecar of this node gets SIGTERM.
    ShutDown(usize),
    /// Operators revert their operations.
    RevertOperations,
    /// The primary's PostgreSQL crashes once more while a member is permanently broken.
    FinalCrash,
    /// An operator recovers the cluster from this member alone; includes the attempt count.
    Recover(usize, u32),
}

/// A client's session with a commit that it waits for.
#[derive(Clone, Debug)]
pub struct Session {
    /// The gate's node.
    pub node: usize,
    /// The sidecar process.
    pub nonce: Nonce,
    /// The id of the PostgreSQL process.
    pub postgres: u64,
    /// The term in which the port admitted it.
    pub term: u64,
    /// The epoch of the session.
    pub epoch: Epoch,
    /// The WAL index of the commit record.
    pub index: usize,
    /// The chain hash of the commit record.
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
    /// A starting sidecar polls for its predecessor's leftover processes.
    PollLeftovers(u64),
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
    PositionPersisted(Nonce, (Epoch, Lsn)),
    /// A report is due.
    SendReport(Nonce),
    /// The periodic probe of PostgreSQL is due.
    Probe(Nonce),
    /// Compares slot copies with the primary's slots: the existing copies, and those to load at the
    /// next start.
    CompareSlots(Nonce, Upstream, Vec<String>, Vec<String>),
    /// PostgreSQL is probed because something happened.
    ProbeOnce(Nonce),
    /// Committed entries are applied.
    Apply(Nonce),
    /// A step of a job.
    Job(Nonce, u64, u8),
    /// The queued request with this number to change the WAL receiver's upstream is due.
    SetUpstream(Nonce, u64, Upstream),
    /// A message arrives, with the generation of its sender.
    Receive(usize, Generation, Box<Message>),
    /// A call was refused because the peer has this newer generation.
    NewerGeneration(Nonce, Generation),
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
    /// The sidecar sends a command to this guard.
    SendCommand(Nonce, u64, GuardCommand),
    /// The guard refused to start PostgreSQL.
    StartRefused(Nonce),
    /// The guard refused to hold the tree as a primary's.
    AssumeRefused(Nonce),
    /// The guard holds the tree as the primary's of this epoch.
    Assumed(Nonce, Epoch),
    /// The tree is empty.
    TreeEmpty(Nonce, TreeExit),
    /// The stopped processes of a crashed primary have exited.
    ProcessesExited(Nonce),
    /// The guard with this number is gone.
    GuardGone(Nonce, u64),
    /// The address of a member refused a connection.
    Refused(Nonce, usize),
    /// The test connection to this port, begun at this time, has failed.
    LinkTestFailed(Nonce, (MemberName, pgha_core::report::Port), Mono),
    /// A test of a member's port for clients has ended.
    PortTested(Nonce, Epoch, MemberName, Result<(), String>),
    /// This postmaster, and perhaps the checkpointer, has reloaded the synchronous standby set.
    Synchronized(Nonce, u64, SyncSet<MemberName>, bool),
    /// The walsender of this standby reloads the synchronous standby set.
    SenderReloads(u64, usize),
    /// The checkpointer reloads the synchronous standby set.
    CheckpointerReloads(u64),
    /// PostgreSQL accepts connections.
    PostgresReady(u64),
    /// PostgreSQL is gone.
    PostgresExits(u64, StopMode, String),
    /// PostgreSQL leaves recovery.
    PostgresPromotes(u64, u64),
    /// The WAL receiver polls for more WAL.
    Stream(u64),
    /// An operator manually promotes the standby.
    PromotedManually,
    /// The guard's deadline.
    GuardWakes(u64),
    /// A command reaches the guard.
    CommandReceived(GuardCommand),
    /// The guard finds this epoch's tree empty; includes the deadline of the epoch's lease.
    TreeExited(Option<Epoch>, Option<Mono>, String),
    /// The sidecar has not taken over the secret of this epoch.
    AckMissed(Epoch),
    /// The guard has not responded to the sidecar in time.
    GuardMissed(u64),
    /// The member was removed from the cluster, and its PostgreSQL has had time to stop.
    Removed(Nonce),
    /// Graceful shutdown: the sidecar exits once nothing runs, or after a timeout.
    PollShutdown(Nonce, u32),
}

/// A command to a guard.
#[derive(Clone, Debug)]
pub struct GuardCommand {
    /// The epoch that the sidecar acts for.
    pub epoch: Epoch,
    /// What the guard is asked to do.
    pub request: GuardRequest,
}

/// What a sidecar asks its guard to do.
#[derive(Clone, Debug)]
pub enum GuardRequest {
    /// Leave the release of this epoch to the sidecar, which has the secret.
    Ack,
    /// Hold the running tree as the primary's of this epoch, with its deadline and its secret.
    Assume(ReleaseSecret),
    /// Start PostgreSQL in this role, with the release secret for a primary or an upstream for a
    /// standby.
    Start(Tree, Option<ReleaseSecret>, Option<Upstream>),
    /// Stop PostgreSQL.
    Stop(StopMode),
}

/// The exit of a process tree, as reported to its sidecar.
#[derive(Clone, Debug)]
pub struct TreeExit {
    /// The guard that reports it; `None` if the sidecar found out by itself.
    pub by: Option<u64>,
    /// The epoch for which the guard held the tree as a primary's.
    pub epoch: Option<Epoch>,
    /// The release secret; `None` if it was lost with a dead guard.
    pub secret: Option<ReleaseSecret>,
    /// The cause of the exit.
    pub why: String,
}

/// What goes over the network.
#[derive(Clone, Debug)]
pub enum Message {
    /// A holder renews.
    Renewal {
        /// The voter that it asks.
        to: RaftId,
        /// The renewal's sequence number.
        send: u64,
        /// The renewal.
        renewal: Renewal<u64>,
    },
    /// A grantor's answer.
    Answer {
        /// The voter that answers.
        by: RaftId,
        /// The holder's process.
        nonce: Nonce,
        /// For which epoch.
        epoch: Epoch,
        /// The sequence number of the answered renewal.
        send: u64,
        /// Granted or not.
        granted: bool,
        /// The highest epoch that the voter has adopted.
        adopted: Epoch,
    },
    /// A member's report, and when it was sent.
    Report(Nanos, Mono, Box<MemberReport>),
    /// A holder releases its lease.
    Release {
        /// The epoch.
        epoch: Epoch,
        /// Its secret.
        secret: ReleaseSecret,
        /// Details of the release.
        note: ReleaseNote,
    },
    /// A heartbeat of the Raft leader.
    Heartbeat {
        /// Its term.
        term: u64,
        /// What it knows to be committed.
        committed: usize,
        /// A quorum has answered it lately.
        fresh: bool,
    },
    /// A follower answers.
    HeartbeatAck {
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
    /// The proposing process.
    pub nonce: Nonce,
    /// The proposal's number within that process.
    pub number: u64,
    /// In which term.
    pub term: u64,
    /// The entry to commit next.
    pub command: Command,
    /// The further parts of a large command.
    pub rest: std::vec::IntoIter<Command>,
    /// How often it has been tried.
    pub tries: u32,
}

/// Events sorted by time, then by insertion.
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

    /// The proposals that are on their way to a quorum.
    pub fn proposals(&self) -> impl Iterator<Item = &Command> {
        self.events.values().filter_map(|event| match event {
            Event::Commit(proposal) => Some(&proposal.command),
            _ => None,
        })
    }

    /// Takes the earliest event.
    pub fn pop(&mut self) -> Option<(Nanos, Event)> {
        let ((at, _), event) = self.events.pop_first()?;
        Some((at, event))
    }
}
