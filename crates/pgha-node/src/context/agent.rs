//! What the agent hears, and what it publishes.

use std::collections::BTreeMap;

use pgha_core::decide::{
    Compared, JobDone, JobKind, Maintenance, SlotError, SourceSeen, Tree, Upstream, Why,
};
use pgha_core::flaws::Flaws;
use pgha_core::lineage::Position;
use pgha_core::order::SlotMade;
use pgha_core::report::{BackupReport, Facts, MemberReport, OwnOrder, PoolReport, WaitingValue};
use pgha_core::room::Room;
use pgha_core::sync::SyncSet;
use pgha_core::upgrade::TwinReport;
use pgha_core::{Epoch, MemberName};

use crate::postgres::{Found, ProbeReport, StartJudged};

/// An event for the agent.
#[derive(Debug)]
pub enum Event {
    /// From the guard with this number.
    Guard(u64, pgha_guard::Event),
    /// The outcome of the sidecar's try to kill what a dead guard left.
    Emptied(Result<(), String>),
    /// From the prober.
    Probe(ProbeReport),
    /// A job ended.
    Job(JobKind, anyhow::Result<JobDone>),
    /// Progress of the running job, in words.
    Progress(String),
    /// The data directory was inspected.
    Inspected(Found),
    /// A start failed before the guard with this number had started PostgreSQL.
    StartFailed(u64, String),
    /// Why PostgreSQL does not start, judged after so many failures in a row.
    StartJudged(u32, StartJudged),
    /// PostgreSQL would start with the parameters that were left out.
    StartsWithAll,
    /// The WAL receiver could not be pointed to this upstream.
    FollowFailed(Upstream, String),
    /// PostgreSQL has read which standbys to wait for.
    Synchronized(StandbysApplied),
    /// Standbys were asked to connect again.
    Reconnected,
    /// The outcome of making and dropping replication slots.
    Slots(Result<(), String>),
    /// Logical slots of the users were made.
    SlotsMade(Vec<SlotMade>),
    /// Why the slots that the users declared are not as they should be, if they are not.
    Declared(Option<SlotError>),
    /// Copies of logical slots were compared with those of this primary, or why they could not be.
    Compared(Upstream, Result<Compared, String>),
    /// The replication role was made for this epoch, or could not be yet.
    RolesTried(Epoch),
    /// A proposal has ended, with or without an outcome.
    Proposed,
    /// The try to store this epoch on disk has ended. If it failed, the next decision orders another one.
    Adopted(Epoch),
    /// Parameters were reloaded; these wait for a restart.
    Reloaded(BTreeMap<String, WaitingValue>),
    /// PostgreSQL has not reloaded its parameters: apply them again.
    ApplyParameters,
    /// The access rules could not be written: write them again.
    WriteAccess,
    /// `ALTER SYSTEM` has set these on this member; hashes of the values.
    Altered(BTreeMap<String, u64>),
    /// A second request to end the sidecar.
    Hurry,
    /// An operator ordered maintenance of this member's PostgreSQL.
    Maintain(Maintenance),
    /// An operator wants configuration and access rules read again.
    Reload,
    /// What the pooler of one port does.
    Pool(PoolReport),
    /// The pooler of the read-only port, or of the other one, does not run.
    PoolEnded { read_only: bool },
    /// What is known of the backups has changed.
    Backup(Box<BackupReport>),
    /// What people read of this member has changed.
    Facts(Facts),
    /// The room that PostgreSQL has, and how many bytes of WAL its disk can keep for a member that is away.
    Room(Room, Option<u64>),
    /// What is known of the pages. Sorting is left out: the agent reads that itself.
    Pages(Flaws),
    /// The running PostgreSQL was compared with its files.
    Binaries(Binaries),
    /// This member's profile has this hash now.
    Profile(u64),
    /// What the twin does.
    Twin(Option<TwinReport>),
    /// The last orders for this member's PostgreSQL.
    OwnOrders(Vec<OwnOrder>),
    /// The source that the cluster follows since the order with this Raft index answered, or did not.
    Source(u64, Result<SourceSeen, String>),
}

/// How the running PostgreSQL differs from its files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Binaries {
    /// The version that runs.
    pub version: Option<String>,
    /// What a restart would change.
    pub pending: BTreeMap<String, WaitingValue>,
    /// Whether that includes the `postgres` binary.
    pub is_replaced: bool,
}

/// Which standbys PostgreSQL has read that commits wait for.
#[derive(Debug)]
pub struct StandbysApplied {
    /// The standbys.
    pub set: SyncSet<MemberName>,
    /// Its backends certainly wait.
    pub barrier: bool,
    /// The PostgreSQL that read it: the next one is started with a list of its own.
    pub tree: Tree,
    /// When its postmaster had read that, or why it did not.
    pub at: Result<i64, String>,
}

/// What the agent publishes about this member.
#[derive(Clone, Debug, Default)]
pub struct Published {
    /// The report; absent before the cluster knows this member.
    pub report: Option<MemberReport>,
    /// Role, state and reasons, in words.
    pub why: Why,
    /// What the data holds, read after the WAL receiver had ended; absent if no job had to read it.
    pub position: Option<Position>,
    /// Counts changes of the report.
    pub sequence: u64,
    /// Whether the agent has stopped everything and the process may end.
    pub done: bool,
    /// How many orders of maintenance this member took, and the unfinished one.
    pub orders: u64,
    pub maintenance: Option<Maintenance>,
    /// Why the last one was given up.
    pub gave_up: Option<String>,
    /// What the next report says for people.
    pub facts: Facts,
    pub own_orders: Vec<OwnOrder>,
}
