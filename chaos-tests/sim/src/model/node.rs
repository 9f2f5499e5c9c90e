//! One node: its disk, its PostgreSQL, its guard, and the sidecar process that may or may not run.

use pgha_core::free_space::FreeSpace;
use pgha_core::{
    ClusterState, Epoch, Generation, Level, Lsn, MemberKind, MemberName, Mono, RaftId,
};

use crate::model::event::Event;
use crate::model::leftovers::Cleanup;
use crate::model::raft::UncommittedMembership;
use crate::model::shadow::Shadow;
use crate::model::sidecar::Sidecar;
use crate::model::synchronous::StandbyNames;
use crate::model::tree::{Guard, Postgres};
use crate::model::wal::DataDirectory;
use crate::time::{Clock, Nanos};

/// One node.
#[derive(Debug)]
pub struct Node {
    /// Its name.
    pub name: MemberName,
    /// Data or witness.
    pub kind: MemberKind,
    /// The highest feature level that its binary supports.
    pub supported_level: Level,
    /// Whether its binary was ever downgraded.
    pub downgraded: bool,
    /// Its clock.
    pub clock: Clock,
    /// Whether it has power.
    pub up: bool,
    /// Whether the whole node is frozen.
    pub frozen: bool,
    /// Whether only its sidecar is frozen.
    pub sidecar_frozen: bool,
    /// Events deferred until it thaws.
    pub deferred: Vec<Event>,
    /// What survives a crash.
    pub disk: Disk,
    /// The process tree of PostgreSQL.
    pub postgres: Option<Postgres>,
    /// The guard.
    pub guard: Guard,
    /// The highest epoch that a guard released here.
    pub guard_released: Epoch,
    /// The sidecar.
    pub sidecar: Option<Sidecar>,
    /// Set while a new sidecar waits for leftover processes to exit.
    pub cleanup: Option<Cleanup>,
    /// A backend that escaped being killed: its epoch, and until when it runs.
    pub straggler: Option<(Epoch, Nanos)>,
    /// When the guard will have killed the last stopped process of a crashed primary.
    pub exiting_until: Nanos,
    /// Whether it was ever wiped.
    pub wiped: bool,
    /// When its data was last removed. What that data held is unknown since, unless
    /// `wal_held_open`.
    pub destroyed_at: Option<Nanos>,
    /// An operator ran `pg_ctl promote` on it.
    pub promoted_manually: bool,
    /// Its data will be removed once PostgreSQL has exited.
    pub wipe_pending: bool,
    /// The sidecar that held the newest WAL open when the data was removed still runs.
    pub wal_held_open: bool,
    /// When it thawed last.
    pub thawed_at: Nanos,
    /// Commits are applied late here.
    pub apply_slow: bool,
    /// Nothing reaches the disk of its Raft store.
    pub disk_stalls: bool,
    /// That stall never ends, so the member can neither vote nor lead.
    pub disk_hangs: bool,
    /// Nothing reaches the disk of its PostgreSQL's data.
    pub data_disk_stalls: bool,
    /// Faults that its sidecar's health checks can detect.
    pub health: super::health::HealthFaults,
    /// The free space on the data disk, as set by a script.
    pub free_space: FreeSpace,
    /// Injected integrity problems.
    pub integrity: super::integrity::IntegrityFaults,
    /// Events that wait until the data disk accepts writes again.
    pub waiting_for_disk: Vec<Event>,
    /// It stays powered off until an operator has recovered the cluster without it.
    pub lost: bool,
}

/// What survives a crash of the node.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The generation of the cluster to which its store belongs.
    pub generation: Generation,
    /// Its id in the Raft group; `None` until it has joined.
    pub raft_id: Option<RaftId>,
    /// The id of its store: a new one after the store was lost.
    pub store: String,
    /// The highest adopted epoch.
    pub adopted: Epoch,
    /// The last position that a holder reported to this voter.
    pub holder_position: Option<(Epoch, Lsn)>,
    /// The epoch and the shutdown checkpoint of the last planned stop of a primary.
    pub clean_stop: Option<(Epoch, Lsn)>,
    /// The highest Raft term.
    pub term: u64,
    /// How many entries of the log are stored.
    pub stored: usize,
    /// What is stored after these entries and may never be committed.
    pub tail: Option<UncommittedMembership>,
    /// How many of these entries were applied.
    pub applied: usize,
    /// The state after the applied entries.
    pub state: ClusterState,
    /// The newest epoch before the membership that was applied last.
    pub epoch_before_membership: Epoch,
    /// PostgreSQL's directory.
    pub data: Option<DataDirectory>,
    /// The configured `synchronous_standby_names`.
    pub standby_names: StandbyNames,
    /// The shadow instance of a major upgrade.
    pub shadow: Option<Shadow>,
    /// Restored data, or the data that it has replaced.
    pub aside: Option<DataDirectory>,
    /// A step that changes the data was begun and not completed.
    pub marker: bool,
    /// The marked step is a clone next to complete data, which survives if the clone fails.
    pub cloning: bool,
    /// pgha's own `initdb` made the data and it holds nothing yet: if the cluster forms
    /// elsewhere, this data may be replaced.
    pub initialized: bool,
}

impl Node {
    /// Its clock's reading.
    pub fn now(&self, now: Nanos) -> Mono {
        self.clock.read(now)
    }

    /// Whether its sidecar can do something right now.
    pub fn sidecar_runs(&self) -> bool {
        self.up && !self.frozen && !self.sidecar_frozen && self.sidecar.is_some()
    }

    /// Whether its guard can do something right now.
    pub fn guard_runs(&self) -> bool {
        self.up && !self.frozen && self.guard.alive && !self.guard.frozen
    }

    /// Whether the living guard belongs to the living sidecar, so that they can communicate.
    pub fn has_guard(&self) -> bool {
        let own = self.sidecar.as_ref().and_then(|sidecar| sidecar.guard);
        self.guard.alive && own == Some(self.guard.id)
    }

    /// Whether its PostgreSQL can do something right now.
    pub fn postgres_runs(&self) -> bool {
        self.up
            && !self.frozen
            && self
                .postgres
                .as_ref()
                .is_some_and(|p| p.ready && !p.hung && p.suspended.is_none())
    }

    /// Whether its PostgreSQL could take a write.
    pub fn is_writable(&self) -> bool {
        self.postgres_runs() && self.postgres.as_ref().is_some_and(|p| p.writable)
    }
}
