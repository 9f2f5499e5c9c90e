//! The events that the agent receives, and the state that it publishes.

use std::collections::BTreeMap;
use std::mem::Discriminant;

use pgha_core::decide::{
    JobDone, JobKind, ObservedSource, Rationale, SlotComparison, SlotError, Tree, Upstream,
};
use pgha_core::free_space::FreeSpace;
use pgha_core::integrity::Integrity;
use pgha_core::lineage::Position;
use pgha_core::major_upgrade::ShadowReport;
use pgha_core::operation::{Maintenance, RequestId, SlotMade};
use pgha_core::report::{
    BackupReport, Facts, LocalOperation, MemberReport, PendingValue, PoolReport,
};
use pgha_core::sync::SyncSet;
use pgha_core::{Command, Epoch, MemberName, Mono};

use crate::postgres::{Inspection, ProbeReport, StartDiagnosis};

/// An event for the agent.
#[derive(Debug)]
pub enum Event {
    /// From the guard with this number.
    Guard(u64, pgha_guard::Event),
    /// The outcome of the sidecar's attempt to kill a dead guard's processes.
    Emptied(Result<(), String>),
    /// From the prober.
    Probe(ProbeReport),
    /// A job finished.
    Job(JobKind, anyhow::Result<JobDone>),
    /// A progress message from the running job.
    Progress(String),
    /// Whether the running clone reads the backup repository.
    FromRepository(bool),
    /// The data directory was inspected.
    Inspected(Inspection),
    /// A start failed before the guard with this number had started PostgreSQL.
    StartFailed(u64, String),
    /// The outcome of the test login to the postmaster with this process id.
    LibraryTested(u32, Result<pgha_proxy::Postmaster, String>),
    /// Why PostgreSQL does not start, diagnosed after this many consecutive failures.
    StartDiagnosed(u32, StartDiagnosis),
    /// PostgreSQL would now start with the left-out parameters.
    LeftOutUsable,
    /// The WAL receiver could not be pointed to this upstream.
    FollowFailed(Upstream, String),
    /// PostgreSQL has loaded the list of synchronous standbys.
    Synchronized(StandbysApplied),
    /// Standbys were asked to connect again.
    Reconnected,
    /// The test connection to this port, begun at this time, has failed.
    LinkTestFailed((MemberName, pgha_core::report::Port), Mono),
    /// A test of a member's port for clients that began in this epoch has ended.
    PortTested(Epoch, MemberName, Result<(), String>),
    /// A batch of idle sessions was terminated.
    IdleDisconnected,
    /// A stop that waited for logins was sent to PostgreSQL.
    StopSent,
    /// The outcome of creating and dropping replication slots.
    Slots(Result<(), String>),
    /// User-declared logical slots were created.
    SlotsCreated(Vec<SlotMade>),
    /// User-declared slots were reconciled; contains the error, if any.
    DeclaredSlots(Option<SlotError>),
    /// The outcome of comparing local logical slot copies with this primary's slots.
    SlotCopiesCompared(Upstream, Result<SlotComparison, String>),
    /// An attempt to create the replication role for this epoch has finished, successfully or not.
    RolesTried(Epoch),
    /// A proposal has finished, with or without an outcome. If it was rejected, commands of its
    /// kind wait until the given time.
    Proposed(Option<(Discriminant<Command>, Mono)>),
    /// An attempt to persist this epoch has finished. If it failed, the next decision retries.
    Adopted(Epoch),
    /// Parameters were reloaded; these wait for a restart.
    Reloaded(BTreeMap<String, PendingValue>),
    /// PostgreSQL has not reloaded its parameters: apply them again.
    ApplyParameters,
    /// The access rules could not be written: write them again.
    WriteAccess,
    /// Parameters set by `ALTER SYSTEM` on this member, with hashes of their values.
    Altered(BTreeMap<String, u64>),
    /// A second request to shut down the sidecar.
    ForceShutdown,
    /// The request of an operation that is not in the replicated state.
    Maintain(RequestId, Maintenance),
    /// That operation has ended.
    Withdraw(RequestId),
    /// An operator requested a reload of the configuration and access rules.
    Reload,
    /// The status of one port's pooler.
    Pool(PoolReport),
    /// The pooler of the read-only or read-write port is not running.
    PoolExited { read_only: bool },
    /// The backup status has changed.
    Backup(Box<BackupReport>),
    /// The facts that operators see about this member have changed.
    Facts(Facts),
    /// PostgreSQL's free space, and how many bytes of WAL its disk can retain for an absent member.
    FreeSpace(FreeSpace, Option<u64>),
    /// The integrity of the data pages. Excludes collations, which the agent checks itself.
    Integrity(Integrity),
    /// The running PostgreSQL was compared with its files.
    Binaries(Binaries),
    /// This member's profile has this hash now.
    Profile(u64),
    /// The status of the shadow instance.
    Shadow(Option<ShadowReport>),
    /// The latest operations on this member's PostgreSQL.
    LocalOperations(Vec<LocalOperation>),
    /// A reply or error from the standby cluster's source, identified by the Raft index of the
    /// operation that set it.
    Source(u64, Result<ObservedSource, String>),
}

/// How the running PostgreSQL differs from its files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Binaries {
    /// The version that runs.
    pub version: Option<String>,
    /// What a restart would change.
    pub pending: BTreeMap<String, PendingValue>,
    /// Whether that includes the `postgres` binary.
    pub is_replaced: bool,
}

/// The synchronous standbys that PostgreSQL has loaded.
#[derive(Debug)]
pub struct StandbysApplied {
    /// The standbys.
    pub set: SyncSet<MemberName>,
    /// Whether all backends are guaranteed to wait for standbys.
    pub barrier: bool,
    /// The PostgreSQL run that loaded the list. The next run starts with its own.
    pub tree: Tree,
    /// When the postmaster loaded the list, or the error.
    pub at: Result<i64, String>,
}

/// What the agent publishes about this member.
#[derive(Clone, Debug, Default)]
pub struct Published {
    /// The report; absent before the cluster knows this member.
    pub report: Option<MemberReport>,
    /// Role, state and reasons, for display.
    pub why: Rationale,
    /// The data's position, read after the WAL receiver stopped. Absent if no job had to read it.
    pub position: Option<Position>,
    /// Counts changes of the report.
    pub sequence: u64,
    /// Whether the agent has stopped everything and the process may exit.
    pub done: bool,
    /// The number of reloads that were requested, and whether one is in progress.
    pub reloads: u64,
    pub is_reloading: bool,
    /// Facts for operators, to be included in the next report.
    pub facts: Facts,
    pub local_operations: Vec<LocalOperation>,
}
