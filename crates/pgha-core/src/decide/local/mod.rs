//! What a member sees of its own node.

mod abandoned_record;
mod commit_wait;
mod history_file;
mod job;
mod lease;
mod observed;
mod planned;
mod port_tests;
mod preparation;
mod probe;
mod receiver;
mod requests;
mod slot_copies;
mod states;
mod subjects;
mod synchronized;
#[cfg(test)]
mod tests;
mod verified_stream;

use crate::health::Health;

pub use abandoned_record::AbandonedRecord;
pub use job::{Job, JobDone, JobFailure, JobKind};
pub use lease::{LeaseView, LocalGrant};
pub use port_tests::{PORT_TEST_INTERVAL, PortTests};
pub use preparation::Preparation;
pub use probe::{Probe, Sender, SlotError, UserSlot};
pub use receiver::Receivers;
pub use requests::Requests;
pub use slot_copies::{SlotComparison, SlotCopies};
pub use states::{
    Data, DataCluster, Failures, ObservedSource, Releasable, StepDown, StopMode, Tree, Unreplayed,
    Upstream,
};
pub use subjects::{
    DeclaredSlots, Epochs, Faults, Host, LastRun, Leading, Planned, Run, ShadowData, Stream, Wal,
};
pub(super) use synchronized::STANDBY_LAG_MAX;
pub use synchronized::Synchronized;

/// What a member sees of its own node.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Local {
    /// The data directory.
    pub data: Data,
    /// PostgreSQL's process tree.
    pub tree: Tree,
    /// The one job that runs.
    pub job: Option<Job>,
    /// What was measured of disks, logins and recovery.
    pub health: Health,
    /// The lease that this process collects or holds.
    pub lease: LeaseView,
    /// What this member knows as a voter about the newest epoch.
    pub grant: LocalGrant,
    /// The restarts and re-clones that this member was asked for.
    pub requests: Requests,
    /// Which synchronous standbys PostgreSQL waits for.
    pub synchronous: Synchronized,
    /// The running PostgreSQL. Dropped when it exits.
    pub run: Run,
    /// What outlasts the exit of PostgreSQL, until its next start.
    pub last_run: LastRun,
    /// What has failed, and which repairs were tried.
    pub faults: Faults,
    /// The upstreams of a standby, across restarts of PostgreSQL.
    pub stream: Stream,
    /// Where the local WAL ends, and what was discarded.
    pub wal: Wal,
    /// What the sidecar has measured or read on its host.
    pub host: Host,
    /// The epochs that this member has adopted, served and given up.
    pub epochs: Epochs,
    /// The progress of a shutdown, a handover or another planned stop.
    pub planned: Planned,
    /// What this member remembers as the Raft leader.
    pub leader: Leading,
    /// The slots that users have declared.
    pub slots: DeclaredSlots,
    /// This member's part in a major upgrade.
    pub upgrade: ShadowData,
}
