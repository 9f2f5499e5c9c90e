//! Operations requested by operators: what they change, who requested them, and how they ended.

mod obstacle;
mod record;
mod request;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::discarded::DiscardedWal;
use crate::drill::DrillReport;
use crate::journal::Revoke;
use crate::major_upgrade::UpgradeStep;
use crate::settings::SettingsChange;
use crate::{Epoch, Lsn, MemberName, OperationId, RaftId, Source, Tags, TimelineId};

pub use obstacle::{Obstacle, RefusalCode};
pub use record::{
    Attempt, FinishedStep, Lock, OnPrimary, Operations, Outcome, OutcomeKind, Record, Step,
    Transition,
};
pub use request::{Maintenance, Request, RequestId, RequestState};

/// Advances the record of an operation, together with the change that this causes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The operation.
    pub id: OperationId,
    /// Wall clock of the proposer, RFC 3339; for display only.
    pub at: String,
    /// The [`Record::version`] that the transition was decided from. Absent if any will do.
    pub version: Option<u64>,
    /// What happens to the record.
    pub transition: Transition,
    /// Applied atomically with the transition. If it is refused, so is the transition.
    pub change: Option<Operation>,
}

impl Update {
    /// The update that adds `record`.
    pub fn start(record: Record, change: Option<Change>) -> Self {
        let at = record.at.clone();
        let transition = Transition::Start(Box::new(record.clone()));
        Self {
            version: None,
            ..Self::of(&record, at, transition, change)
        }
    }

    /// An update of `record` as it is now.
    pub fn of(record: &Record, at: String, transition: Transition, change: Option<Change>) -> Self {
        Self {
            id: record.id.clone(),
            version: Some(record.version),
            transition,
            change: change.map(|change| Operation {
                by: record.by.clone(),
                at: at.clone(),
                change,
            }),
            at,
        }
    }
}

/// A change of the replicated state, with its requester.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Who requested it, if known; for display only.
    pub by: String,
    /// Wall clock of the Raft leader, RFC 3339; for display only.
    pub at: String,
    /// The requested change.
    pub change: Change,
}

/// What an operation changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// A new member of this name may join.
    Admit(MemberName),
    /// Removes a member.
    Remove {
        /// The member.
        name: MemberName,
        /// The Raft id that it had.
        raft_id: RaftId,
        /// Whether it may rejoin without being admitted again, because it expired and was not
        /// removed by an operator.
        may_return: bool,
    },
    /// Sets a member's priority and tags.
    Tag {
        /// The member.
        name: MemberName,
        /// See [`crate::Member::priority`].
        priority: u32,
        /// The other tags.
        tags: Tags,
    },
    /// Stops PostgreSQL on these members, until it is started again.
    Stop(BTreeSet<MemberName>),
    /// Starts PostgreSQL on these members.
    Start(BTreeSet<MemberName>),
    /// Turns automatic changes of primary off.
    Pause {
        /// When the pause expires, in Unix seconds. Indefinite if absent.
        until: Option<u64>,
    },
    /// Turns automatic changes of primary back on.
    Resume,
    /// Schedules a switchover.
    Schedule(Scheduled),
    /// Cancels the scheduled switchover.
    Unschedule {
        /// Why.
        why: String,
    },
    /// Hands the primary over at once.
    Switchover {
        /// The epoch that is to end.
        epoch: Epoch,
        /// The member that is to become primary; the best one when absent.
        to: Option<MemberName>,
        /// How long it may take, in milliseconds.
        deadline_ms: u64,
    },
    /// Ends an epoch whether its primary answers or not.
    Failover(Box<Revoke>),
    /// Begins the scheduled switchover.
    BeginScheduled {
        /// The epoch that is to end.
        epoch: Epoch,
        /// How long it may take, in milliseconds.
        deadline_ms: u64,
    },
    /// The primary created a declared logical slot.
    SlotMade(SlotMade),
    /// Changes settings.
    Settings(Box<SettingsChange>),
    /// Begins to rotate the cluster secret to the one with this fingerprint.
    RotateSecret {
        /// See [`crate::ClusterState::next_secret`].
        to: String,
    },
    /// Revokes the identities of this name.
    RevokeIdentity(String),
    /// Makes the revoked identities of this name valid again.
    RestoreIdentity(String),
    /// Makes the cluster a standby of another cluster or of a plain server.
    DemoteCluster(Box<Source>),
    /// Promotes a standby cluster, which then elects a primary.
    PromoteCluster,
    /// A step of a major upgrade.
    Upgrade(UpgradeStep),
    /// A failover drill begins or has finished.
    #[serde(rename = "rehearsal")]
    Drill(Box<DrillReport>),
    /// A member has dropped WAL that the cluster lacks.
    WalDiscarded(Box<DiscardedWal>),
    /// The backup repository has another history on the timelines before this one.
    SkipToTimeline(TimelineId),
}

/// A scheduled switchover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scheduled {
    /// When, in seconds since 1970.
    pub at: u64,
    /// The member that is to become primary; the best one when absent.
    pub to: Option<MemberName>,
}

/// A logical slot that the primary created. Its consumer gets no earlier changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMade {
    /// Its name.
    pub slot: String,
    /// The primary.
    pub node: MemberName,
    /// Where it begins.
    pub from: Lsn,
}

/// A removed member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// Its name.
    pub name: MemberName,
    /// The Raft id that it had.
    pub raft_id: RaftId,
    /// See [`Change::Remove`].
    pub may_return: bool,
}

/// An applied operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Its Raft index.
    pub index: u64,
    /// The operation.
    #[serde(rename = "order")]
    pub operation: Operation,
    /// The operation that it is part of. Absent below [`crate::Level::V0_5`], and for changes that
    /// pgha makes itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<OperationId>,
}
