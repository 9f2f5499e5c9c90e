//! What a member reports to the others about itself.

mod election;
mod evidence;
mod facts;
mod links;
mod replication;
mod states;

use std::collections::{BTreeMap, BTreeSet};

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};

use crate::command::Opened;
use crate::downtime::LastWritable;
use crate::free_space::FreeSpace;
use crate::health::{DiskState, HealthReport};
use crate::integrity::Integrity;
use crate::journal::LostRange;
use crate::major_upgrade::ShadowReport;
use crate::operation::SlotMade;
use crate::profile::Readiness;
use crate::{
    Addresses, Epoch, Level, Lsn, Member, MemberKind, MemberName, Nonce, RaftId, Reason,
    SourceStatus, StoreId, SystemIdentifier, TimelineId,
};

pub use election::{Fetch, GrantReport, ReleaseNote, WalPosition};
pub use evidence::{OperationEvidence, Processes};
pub use facts::{
    BackupReport, BackupSummary, Disk, Facts, Finding, Hiccup, LocalOperation, MemoryResidency,
    PendingValue, PoolReport, RejectedParameter, RestoreTest, Restored, human_micros,
};
pub use links::{CommitStall, Links, Offer, OfferKind, Port, PortFailure};
pub use replication::{SlotReport, Standbys};
pub use states::{MemberState, ReadStatus, Role, state_label};

/// Everything that a member reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// Its name.
    pub name: MemberName,
    /// Its id in the Raft group.
    pub raft_id: RaftId,
    /// Its store.
    pub store_id: StoreId,
    /// Identifies the process.
    pub nonce: Nonce,
    /// Data or witness.
    pub kind: MemberKind,
    /// The highest feature level that its binary supports.
    #[serde(default)]
    pub knows: Level,
    /// Its pgha version.
    #[serde(default)]
    pub version: String,
    /// Where it is reached.
    pub addresses: Addresses,
    /// The highest epoch on its disk.
    pub adopted: Epoch,
    /// The last Raft index that its state machine has applied.
    pub applied_index: u64,
    /// The number of durable writes to its Raft store. Decreases only if an old copy of the store
    /// was restored.
    #[serde(default)]
    pub store_sequence: u64,
    /// The role of its PostgreSQL.
    #[serde(deserialize_with = "known_word")]
    pub role: Role,
    /// Its current state.
    #[serde(deserialize_with = "known_word")]
    pub state: MemberState,
    /// The reason for the state.
    #[serde(default, deserialize_with = "known_word")]
    pub reason: Option<Reason>,
    /// A message with details of the reason.
    pub detail: Option<String>,
    /// Its timeline.
    pub timeline: Option<TimelineId>,
    /// The end of the WAL on its disk. On a primary, the current LSN.
    pub received: Option<Lsn>,
    /// The replay LSN. On a primary, the current LSN.
    pub replayed: Option<Lsn>,
    /// A streaming replica's replay lag in bytes, from both positions at the same instant.
    #[serde(default)]
    pub lag: Option<u64>,
    /// The replica has just started and is still catching up, so its lag is not worth showing.
    #[serde(default)]
    pub catches_up: bool,
    /// The system identifier of its data directory, where there is a usable one.
    pub system_identifier: Option<SystemIdentifier>,
    /// Its answer to the last Revoke.
    #[serde(rename = "standing")]
    pub wal_position: Option<WalPosition>,
    /// The epoch for which its gate is open.
    pub gate_open: Option<Epoch>,
    /// When a primary last could acknowledge commits.
    #[serde(default, deserialize_with = "known_word")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_writable: Option<LastWritable>,
    /// The epoch that names it as primary, and whose lease it never renews again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resigned: Option<Epoch>,
    /// What it knows as a voter.
    pub grant: GrantReport,
    /// The result of its promotion.
    pub opened: Option<Opened>,
    /// A primary: the timeline of its last checkpoint.
    pub checkpointed: Option<TimelineId>,
    /// A primary: its slots.
    pub slots: Vec<SlotReport>,
    /// A primary: the slots that the users declared and of which the replicas are to keep a copy.
    #[serde(default)]
    pub declared: Vec<SlotReport>,
    /// A primary: the database, by its identifier, and the plugin of logical slots that were
    /// declared.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub logical: BTreeMap<String, (u32, String)>,
    /// A primary: the users' replication slots, and their WAL senders without a slot.
    #[serde(default, skip_serializing_if = "crate::member::is_zero")]
    pub replication_clients: usize,
    /// A primary: the declared logical slots that it created.
    #[serde(default)]
    pub slots_made: Vec<SlotMade>,
    /// A primary: the logical slots that it creates again once the cluster knows that they are gone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slots_missing: Vec<String>,
    /// A primary: the epoch and settings version of a [`crate::Command::LowerLeaseCeiling`] that is
    /// safe now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_shortened: Option<(Epoch, u64)>,
    /// The WAL that it found to be lost, and the epoch that lacks it.
    pub lost: Option<(Epoch, LostRange)>,
    /// An epoch, and how many commits this member discarded as the primary before it.
    #[serde(default)]
    pub lost_commits: Option<(Epoch, u64)>,
    /// It was asked to stop.
    pub shutting_down: bool,
    /// Whether its replica may serve reads.
    #[serde(default, deserialize_with = "known_word")]
    pub reading: Option<ReadStatus>,
    /// PostgreSQL parameters that wait for a restart.
    pub restart_pending: Vec<String>,
    /// The parameters that wait for a restart, with their values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restart_values: BTreeMap<String, PendingValue>,
    /// PostgreSQL parameters from its local configuration, which override the cluster's. Commands
    /// are redacted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub own_parameters: BTreeMap<String, String>,
    /// What `ALTER SYSTEM` has set there. The values may be secrets, so these are hashes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub altered: BTreeMap<String, u64>,
    /// The parameters of the cluster that its PostgreSQL does not start with, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub left_out: BTreeMap<String, RejectedParameter>,
    /// Fingerprints of the cluster secrets that it accepts, its own first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// The member that it is cloning from.
    #[serde(default)]
    pub clones_from: Option<MemberName>,
    /// A replica: the member that it streams from.
    #[serde(default)]
    pub upstream: Option<MemberName>,
    /// Its connections to the other members.
    #[serde(default, deserialize_with = "known_word")]
    pub links: Links,
    /// The member is cloning, or waiting for its turn to.
    #[serde(default)]
    pub wants_clone: bool,
    /// The member is waiting for its turn to restart and install copies of logical slots.
    #[serde(default)]
    pub wants_restart: bool,
    /// A primary: the member whose turn it is to clone or restart.
    #[serde(default)]
    pub clone_turn: Option<MemberName>,
    /// The member is running the user's init scripts on the cluster's first data directory.
    #[serde(default)]
    pub fills_data: bool,
    /// A primary: its standbys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standbys: Option<Standbys>,
    /// The Raft leader: which member fetches WAL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetch: Option<Fetch>,
    /// The last known status of the standby cluster's source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<SourceStatus>,
    /// Its poolers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<PoolReport>,
    /// A primary: the handover, by its Raft index, for which all poolers are to hold their clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pauses_pools: Option<u64>,
    /// Its backups; absent where it has no repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupReport>,
    /// Problems on the member that need an operator, keyed by stable names.
    #[serde(
        rename = "troubles",
        default,
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub findings: BTreeMap<String, Finding>,
    /// The free space available to its PostgreSQL.
    #[serde(rename = "room", default, deserialize_with = "known_word")]
    #[serde(skip_serializing_if = "FreeSpace::is_enough")]
    pub free_space: FreeSpace,
    /// The integrity problems of its data.
    #[serde(rename = "flaws", default, skip_serializing_if = "Integrity::is_empty")]
    pub integrity: Integrity,
    /// How well it would replace the primary.
    #[serde(default, deserialize_with = "known_word")]
    #[serde(skip_serializing_if = "Readiness::is_ready")]
    pub readiness: Readiness,
    /// A hash of its [`crate::profile::Profile`]. The others fetch that when it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<u64>,
    /// Whether its disks and logins work.
    #[serde(default, skip_serializing_if = "is_unmeasured")]
    pub health: HealthReport,
    /// Its shadow instance during a major upgrade.
    #[serde(rename = "twin", default, deserialize_with = "known_word")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shadow: Option<ShadowReport>,
    /// A requested operation is in progress.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_busy: bool,
    /// The facts by which the steps of operations begin and end.
    #[serde(default, deserialize_with = "known_word")]
    pub evidence: OperationEvidence,
    /// The most recent operations on its local PostgreSQL, oldest first.
    #[serde(rename = "own_orders", default, skip_serializing_if = "Vec::is_empty")]
    pub local_operations: Vec<LocalOperation>,
    /// Information that is displayed to operators as is.
    #[serde(flatten)]
    pub facts: Facts,
}

fn is_unmeasured(health: &HealthReport) -> bool {
    *health == HealthReport::default()
}

/// Deserializes an unknown value from a newer version as the default. Otherwise the whole report
/// would be rejected, and the member would appear dead.
pub(crate) fn known_word<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum MaybeKnown<T> {
        Known(T),
        Unknown(IgnoredAny),
    }
    Ok(match MaybeKnown::deserialize(deserializer)? {
        MaybeKnown::Known(word) => word,
        MaybeKnown::Unknown(IgnoredAny) => T::default(),
    })
}

impl MemberReport {
    /// Whether the member reports that it has no data to become primary with. False while it is
    /// still inspecting its data.
    #[must_use]
    pub fn reports_no_data(&self) -> bool {
        self.wants_clone || self.reason == Some(Reason::DataMissing)
    }

    /// Whether a replica does its job: it streams, or waits for its `apply_delay`.
    pub fn is_following(&self) -> bool {
        self.state == MemberState::Streaming || self.reason == Some(Reason::ApplyDelay)
    }

    /// See [`OperationEvidence::expects_restart`].
    pub fn expects_restart(&self) -> bool {
        self.evidence.expects_restart
    }

    /// See [`OperationEvidence::has_restored_data`].
    pub fn has_restored_data(&self) -> bool {
        self.evidence.has_restored_data
    }

    /// Returns true if a disk of its PostgreSQL hangs. It answers no election then, so none should
    /// wait for it.
    pub fn disk_hangs(&self) -> bool {
        self.health.disk == DiskState::Hung
    }

    /// Whether its disk was measured to work, and its logins do not fail.
    pub fn is_known_to_work(&self) -> bool {
        self.health.disk == DiskState::Working && !self.health.logins_fail
    }

    /// Whether its sidecar will take part in the next election.
    pub const fn joins_elections(&self) -> bool {
        !self.shutting_down && !self.health.store_stalls
    }

    /// See [`Standbys::stall`].
    pub fn commit_stall(&self) -> Option<CommitStall> {
        self.standbys.as_ref()?.stall
    }

    /// Why it is unknown whether this primary completes commits, before that counts as a fault.
    pub fn write_doubt(&self) -> Option<&'static str> {
        let all = [
            (
                self.commit_stall().is_some(),
                "its standbys have stopped confirming WAL",
            ),
            (
                self.health.is_late,
                "PostgreSQL or its disk is slow to respond",
            ),
            (self.free_space == FreeSpace::Exhausted, "its disk is full"),
        ];
        all.into_iter().find_map(|(is, why)| is.then_some(why))
    }

    /// Whether its test connections to this port of `name` fail.
    pub fn cannot_connect(&self, name: &MemberName, port: Port) -> bool {
        self.links.fails(name, port)
    }

    /// Whether its PostgreSQL runs as a primary that has opened, even if it is suspended now.
    pub fn runs_primary(&self) -> bool {
        self.gate_open.is_some() || self.reason == Some(Reason::Suspended)
    }

    /// A coarse measure of the WAL that it has yet to replay: 0 below 32 MiB, and 1 more for each
    /// doubling.
    pub fn backlog_class(&self) -> u32 {
        let both = self.replayed.zip(self.received);
        let bytes = both.map_or(0, |(replayed, received)| replayed.bytes_behind(received));
        (bytes >> 24).checked_ilog2().unwrap_or(0)
    }

    /// Why it cannot take writes, whatever WAL it has.
    pub fn promotion_blocker(&self) -> Option<String> {
        if self.disk_hangs() {
            return Some("its disk is not responding".to_owned());
        }
        if self.integrity.forbids_writes() {
            return Some(format!(
                "it has a collation mismatch with the indexes: run `pgha-ctl accept-collation {}` \
                 to allow its promotion and list the indexes to rebuild",
                self.name
            ));
        }
        let is_exhausted = self.free_space == FreeSpace::Exhausted;
        is_exhausted.then(|| {
            "its disk is full and the reserve is used up: free some space on it".to_owned()
        })
    }

    /// The first of `slots` that its promotion would lose.
    pub fn missing_slot<'a>(&self, slots: &'a BTreeSet<String>) -> Option<&'a String> {
        let usable = &self.evidence.usable_slots;
        slots.iter().find(|slot| !usable.contains(*slot))
    }

    /// Why it would be a poor primary.
    pub fn impairment(&self) -> Option<&'static str> {
        let stalled = matches!(self.health.disk, DiskState::Unsteady | DiskState::Hung);
        let all = [
            (self.integrity.corruption.is_some(), "it has corrupt pages"),
            (!self.free_space.is_enough(), "its disk is full"),
            (stalled, "its disk has stalled"),
            (self.health.logins_fail, "new clients cannot log in there"),
        ];
        all.into_iter().find_map(|(is, why)| is.then_some(why))
    }

    /// Whether its disk and data are fit for a primary.
    pub fn is_healthy(&self) -> bool {
        self.impairment().is_none() && !self.integrity.forbids_writes()
    }

    /// The report of a sidecar that has just started and knows nothing yet.
    pub fn initial(name: MemberName, member: &Member, nonce: Nonce) -> Self {
        Self {
            name,
            raft_id: member.raft_id,
            store_id: member.store_id.clone(),
            nonce,
            kind: member.kind,
            knows: Level::KNOWN,
            version: String::new(),
            addresses: member.addresses.clone(),
            adopted: Epoch::NONE,
            applied_index: 0,
            store_sequence: 0,
            role: Role::None,
            state: MemberState::Starting,
            reason: None,
            detail: None,
            timeline: None,
            received: None,
            replayed: None,
            lag: None,
            catches_up: false,
            system_identifier: None,
            wal_position: None,
            gate_open: None,
            last_writable: None,
            resigned: None,
            grant: GrantReport::default(),
            opened: None,
            checkpointed: None,
            slots: Vec::new(),
            declared: Vec::new(),
            logical: BTreeMap::new(),
            replication_clients: 0,
            slots_made: Vec::new(),
            slots_missing: Vec::new(),
            lease_shortened: None,
            lost: None,
            lost_commits: None,
            shutting_down: false,
            reading: None,
            restart_pending: Vec::new(),
            restart_values: BTreeMap::new(),
            own_parameters: BTreeMap::new(),
            altered: BTreeMap::new(),
            left_out: BTreeMap::new(),
            secrets: Vec::new(),
            clones_from: None,
            upstream: None,
            links: Links::default(),
            wants_clone: false,
            wants_restart: false,
            clone_turn: None,
            fills_data: false,
            standbys: None,
            fetch: None,
            source: None,
            pools: Vec::new(),
            pauses_pools: None,
            backup: None,
            findings: BTreeMap::new(),
            free_space: FreeSpace::Enough,
            integrity: Integrity::default(),
            readiness: Readiness::Ready,
            profile: None,
            health: HealthReport::default(),
            shadow: None,
            is_busy: false,
            evidence: OperationEvidence::default(),
            local_operations: Vec::new(),
            facts: Facts::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(reason: Reason) -> MemberReport {
        let member = Member::new(
            MemberKind::Data,
            RaftId(1),
            "s1".into(),
            Addresses::default(),
        );
        MemberReport {
            role: Role::Replica,
            state: MemberState::Streaming,
            reason: Some(reason),
            ..MemberReport::initial("n1".into(), &member, Nonce(1))
        }
    }

    #[test]
    fn unknown_values_of_a_newer_version_fall_back_to_defaults() {
        let mut json = serde_json::to_value(report(Reason::Starting)).expect("written");
        json["role"] = "observer".into();
        json["state"] = serde_json::json!({"archiving": {"since": 7}});
        json["reason"] = "asteroid".into();
        json["field_to_come"] = true.into();
        let read: MemberReport = serde_json::from_value(json).expect("read");
        let expected = MemberReport {
            role: Role::None,
            state: MemberState::Starting,
            reason: None,
            ..report(Reason::Starting)
        };
        assert_eq!(read, expected);
    }
}
