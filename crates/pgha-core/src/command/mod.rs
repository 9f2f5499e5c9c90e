//! Raft commands that change the replicated state.

mod level;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::journal::{Evidence, LostRange, TimedStep};
use crate::notification::Notification;
use crate::operation::{Change, Operation, Update};
use crate::settings::SettingsChange;
use crate::sync::SyncSet;
use crate::{
    ClusterId, Epoch, ForkId, Generation, Level, Lsn, Member, MemberName, Nonce, OperationId,
    RaftId, Secret, Settings, Source, SourceHistory, StartKind, SystemIdentifier, TimelineId,
};

pub use crate::journal::Revoke;

/// One committed change. Each carries the epoch or version that it expects, so a replayed or late
/// proposal is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// The first entry of a cluster: its name, members and settings.
    Create(Create),
    /// Requests the creation of the first data directory.
    Bootstrap {
        /// The epoch before this one.
        expected: Epoch,
        /// The member that runs `initdb`.
        node: MemberName,
    },
    /// Ends an epoch: there is no primary until the [`Command::Primary`] of the new one.
    Revoke(Revoke),
    /// Names the primary of the epoch that the last Revoke or Bootstrap began.
    Primary(Primary),
    /// The primary's gate is open, with the result of its promotion.
    Opened(Opened),
    /// The primary acknowledges commits. After its opening, it may have waited for a standby.
    Writable {
        /// Its epoch.
        epoch: Epoch,
        /// See [`crate::journal::JournalEntry::downtime_ms`].
        downtime_ms: Option<u64>,
        /// See [`crate::report::Standbys::routed_ms`].
        #[serde(skip_serializing_if = "Option::is_none")]
        routed_ms: Option<u64>,
    },
    /// Starts a planned change of primary (switchover): the holder hands over, to the target if one
    /// is named.
    Handover {
        /// The epoch that is to end.
        epoch: Epoch,
        /// The member that is to become primary; the best one when absent.
        target: Option<MemberName>,
        /// The timeout in milliseconds, measured on the Raft leader's and the holder's clocks.
        deadline_ms: u64,
    },
    /// Aborts a handover.
    HandoverEnd {
        /// The epoch it was for.
        epoch: Epoch,
        /// The reason for the abort.
        why: String,
    },
    /// Raises the feature level once every member's binary supports the new one.
    RaiseLevel {
        /// The level before.
        expected: Level,
        /// The new level.
        level: Level,
        /// The members whose binaries support the level. A member that joined since may run an
        /// older binary.
        members: BTreeMap<MemberName, RaftId>,
    },
    /// Changes settings atomically, as resolved by the proposing member.
    ChangeSettings(SettingsChange),
    /// Changes settings atomically, by the rules of the first feature level. Only stored logs
    /// have it.
    SetSettings {
        /// The version that the change was made from.
        expected_version: u64,
        /// Keys and values as typed.
        set: BTreeMap<String, String>,
        /// Keys that go back to their default.
        unset: Vec<String>,
    },
    /// Adds a member, or gives a known one a new store, Raft id and addresses.
    PutMember {
        /// Its name.
        name: MemberName,
        /// The Raft id that it had; absent for a new member.
        replaces: Option<RaftId>,
        /// The new member record.
        member: Member,
        /// The feature level that its binary supports.
        #[serde(default, skip_serializing_if = "Level::is_first")]
        knows: Level,
    },
    /// An operation requested by an operator.
    #[serde(rename = "order")]
    Operation(Operation),
    /// Starts, advances or ends an operation.
    Track(Box<Update>),
    /// Continues with one member after a permanent loss of quorum. Written by rewriting that
    /// member's store, never proposed.
    Recover(Recover),
    /// WAL that an epoch lacks, as found on a member that has it.
    Lost {
        /// The epoch that began with the loss.
        epoch: Epoch,
        /// The range.
        range: LostRange,
        /// The member that has it.
        by: MemberName,
    },
    /// Records how many commits of the last serving primary an epoch lacks. They are counted from
    /// that primary's WAL before it is discarded.
    LostCommits {
        /// The epoch that began with the loss.
        epoch: Epoch,
        /// The number of lost commits.
        commits: u64,
        /// The member that had them.
        by: MemberName,
    },
    /// Changes the set of synchronous standbys by one step.
    Synchronize(Synchronize),
    /// Records how many commits of an epoch's primary had their wait for synchronous standbys
    /// cancelled.
    Unconfirmed {
        /// The epoch.
        epoch: Epoch,
        /// The number of commits. May be slightly too low.
        commits: u64,
    },
    /// Records whether the server configuration of an epoch's primary keeps commits from waiting for
    /// standbys.
    LocalCommits {
        /// The epoch.
        epoch: Epoch,
        /// See [`crate::journal::JournalEntry::local_commits`].
        value: Option<String>,
    },
    /// Records the timeline history of a standby cluster's source when it changes or first becomes
    /// known.
    Source {
        /// See [`crate::Source::index`].
        index: u64,
        /// The timeline history.
        #[serde(rename = "line")]
        history: SourceHistory,
    },
    /// Records that the primary lacks a logical slot, before it creates the slot again.
    SlotMissing {
        /// The primary's epoch.
        epoch: Epoch,
        /// The name of the slot.
        slot: String,
    },
    /// Lowers the wait of restarted voters to `lease_ms`, because no lease depends on a longer
    /// promise any more.
    LowerLeaseCeiling {
        /// The epoch of the primary that confirmed this.
        epoch: Epoch,
        /// The version of the settings under which it did.
        version: u64,
    },
    /// Queues a notification for operators.
    #[serde(rename = "notice")]
    Notification(Notification),
    /// Records that a target has received the notifications up to a Raft index.
    Notified {
        /// Its name.
        target: String,
        /// See [`crate::notification::Notifications::sent`].
        upto: u64,
    },
    /// Raises [`crate::ClusterState::replication_limit`].
    RaiseReplicationLimit(u32),
    /// A part of a command that is too large for one entry.
    Part(Part),
}

/// See [`Command::Synchronize`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Synchronize {
    /// The epoch whose primary acts on it.
    pub epoch: Epoch,
    /// See [`crate::state::Synchronous::index`]; absent where commits wait for no standby. A
    /// repeated or late proposal changes nothing.
    pub from: Option<u64>,
    /// What changes.
    pub step: SyncStep,
    /// Wall clock of the Raft leader, RFC 3339.
    pub at: String,
}

/// A step of [`Synchronize`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncStep {
    /// Switches to this set. Earlier sets can also confirm commits until the primary applies it.
    To(SyncSet<MemberName>),
    /// The primary has applied the newest set, whose standbys have every earlier commit.
    Done,
    /// Commits wait for no standby, and a failover may lose some.
    Off,
    /// The primary has run with a list that is not pgha's, so commits may be on no standby until
    /// the next [`Self::Done`].
    Overridden,
}

/// See [`Command::Create`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Create {
    /// Its name.
    pub cluster: String,
    /// The cluster id, generated at formation.
    pub cluster_id: ClusterId,
    /// 1, unless recovered.
    pub generation: Generation,
    /// All members on the peer list.
    pub members: BTreeMap<MemberName, Member>,
    /// The initial settings.
    pub settings: Settings,
    /// Password of the replication role, generated at formation.
    pub replication_secret: Secret,
    /// Existing data that the cluster adopts. If set, no member runs `initdb`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopted: Option<Adopted>,
    /// Makes this a standby cluster from the start, so that no member ever accepts a write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Box<Source>>,
}

/// PostgreSQL data that predates the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adopted {
    /// The member that has it. It becomes the first primary, unless this is a standby cluster.
    pub node: MemberName,
    /// Its system identifier.
    pub system_identifier: SystemIdentifier,
    /// Its timeline.
    pub timeline: TimelineId,
    /// It is a standby's data, and its primary is no member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_standby: bool,
}

/// See [`Command::Primary`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primary {
    /// The epoch it is for; begun by a Revoke or a Bootstrap.
    pub epoch: Epoch,
    /// The member.
    pub node: MemberName,
    /// Identifies the sidecar process that may hold the lease.
    pub nonce: Nonce,
    /// How it becomes primary.
    pub kind: StartKind,
    /// The assigned timeline for a promotion, otherwise the member's current one.
    pub timeline: TimelineId,
    /// The timeline it comes from.
    pub parent: TimelineId,
    /// End of WAL that it reported.
    pub lsn: Lsn,
    /// The known end of the previous primary's WAL, unless an operator accepted the loss.
    #[serde(default)]
    pub known_end: Lsn,
    /// The fork id, generated for a promotion.
    pub fork_id: Option<ForkId>,
    /// Set by the cluster's first primary.
    pub system_identifier: Option<SystemIdentifier>,
    /// Wall clock of the Raft leader, RFC 3339; for display only.
    pub at: String,
    /// The reports that the choice was made from.
    pub evidence: Vec<Evidence>,
    /// The WAL that this change is known to lose.
    pub lost: Option<LostRange>,
    /// Times since the fault was seen.
    pub steps: Vec<TimedStep>,
    /// For a reinstatement: the opening of the revoked epoch, if the Revoke was committed first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub late_opening: Option<Box<Opened>>,
    /// See [`crate::journal::JournalEntry::has_all_wal`].
    #[serde(default, skip_serializing_if = "crate::member::is_false")]
    pub has_all_wal: bool,
}

impl Primary {
    /// The first primary of a cluster, on the data that `initdb` made.
    pub const fn initial(
        epoch: Epoch,
        node: MemberName,
        nonce: Nonce,
        system_identifier: SystemIdentifier,
        at: String,
    ) -> Self {
        Self {
            epoch,
            node,
            nonce,
            kind: StartKind::Initial,
            timeline: TimelineId(1),
            parent: TimelineId(1),
            lsn: Lsn::ZERO,
            known_end: Lsn::ZERO,
            fork_id: None,
            system_identifier: Some(system_identifier),
            at,
            evidence: Vec::new(),
            lost: None,
            steps: Vec::new(),
            late_opening: None,
            has_all_wal: false,
        }
    }
}

/// See [`Command::Recover`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recover {
    /// The generation that begins: one more than the one that ends.
    pub generation: Generation,
    /// The epoch that begins: higher than any that the survivor adopted or has in its log.
    pub epoch: Epoch,
    /// The member that continues alone and becomes primary.
    pub survivor: MemberName,
    /// The last flush LSN that the old epoch's primary reported to the survivor.
    #[serde(rename = "told", default)]
    pub reported_flush: Option<Lsn>,
    /// Wall clock of the survivor, RFC 3339; for display only.
    pub at: String,
    /// Who requested it, if known; for display only.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
}

impl Recover {
    /// The id of the recovery that begins this generation.
    pub fn operation_id(generation: Generation) -> OperationId {
        format!("recovery-{generation}").into()
    }
}

/// See [`Command::Opened`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opened {
    /// The epoch that opened.
    pub epoch: Epoch,
    /// The timeline that PostgreSQL is on.
    pub timeline: TimelineId,
    /// The LSN at which the timeline forks from its parent. Promotions only.
    pub fork_lsn: Option<Lsn>,
    /// End of the record that stored the fork id. Promotions only.
    pub fork_row_lsn: Option<Lsn>,
    /// The end of the timeline's history file. Promotions only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<String>,
    /// The CRC-32 of what comes before `history`, which is the parent timeline's history file.
    #[serde(default, skip_serializing_if = "crate::member::is_zero")]
    pub history_prefix: u32,
    /// Times since the fault was seen.
    pub steps: Vec<TimedStep>,
}

/// See [`Command::Part`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Identifies the command, because an interrupted proposal may continue after another began.
    pub digest: u64,
    /// Counted from 0.
    pub number: usize,
    /// The number of parts.
    pub count: usize,
    /// A piece of the command's JSON, which may contain passwords.
    pub text: Secret,
}

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self:?}")
    }
}

impl Command {
    /// The Revoke that this command carries, if any.
    pub fn revoke(&self) -> Option<&Revoke> {
        match self {
            Self::Revoke(revoke) => Some(revoke),
            _ => match &self.operation()?.change {
                Change::Failover(revoke) => Some(revoke),
                _ => None,
            },
        }
    }

    /// The change with a requester that this command carries, if any.
    pub fn operation(&self) -> Option<&Operation> {
        match self {
            Self::Operation(operation) => Some(operation),
            Self::Track(update) => update.change.as_ref(),
            _ => None,
        }
    }
}
