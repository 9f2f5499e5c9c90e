//! What operators order of the whole cluster, with who ordered it and when.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::journal::Revoke;
use crate::rehearsal::Rehearsal;
use crate::settings::SettingsChange;
use crate::upgrade::Step;
use crate::{Epoch, Lsn, MemberName, RaftId, Source, Tags};

/// An operator's order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// Who ordered it, as far as that is known; for people only.
    pub by: String,
    /// Wall clock of the Raft leader, RFC 3339; for people only.
    pub at: String,
    /// What.
    pub change: Change,
}

/// What an order changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// A new member of this name may join.
    Admit(MemberName),
    /// Takes a member out.
    Remove {
        /// The member.
        name: MemberName,
        /// The Raft id that it had.
        raft_id: RaftId,
        /// Whether it may join again without another order: it was away for long, and not sent away.
        may_return: bool,
    },
    /// Sets what an operator chooses for a member.
    Tag {
        /// The member.
        name: MemberName,
        /// See [`crate::Member::priority`].
        priority: u32,
        /// The rest.
        tags: Tags,
    },
    /// Stops PostgreSQL on these members, until it is started again.
    Stop(BTreeSet<MemberName>),
    /// Starts it again.
    Start(BTreeSet<MemberName>),
    /// Turns automatic changes of primary off.
    Pause {
        /// Until when, in seconds since 1970; without an end where absent.
        until: Option<u64>,
    },
    /// Turns them on again.
    Resume,
    /// Plans a switchover.
    Schedule(Scheduled),
    /// Gives the planned switchover up.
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
    /// Begins the planned switchover.
    BeginScheduled {
        /// The epoch that is to end.
        epoch: Epoch,
        /// How long it may take, in milliseconds.
        deadline_ms: u64,
    },
    /// The primary made a logical slot that the users declared.
    SlotMade(SlotMade),
    /// Changes settings.
    Settings(Box<SettingsChange>),
    /// Begins to replace the cluster's secret by the one with this mark.
    RotateSecret {
        /// See [`crate::ClusterState::next_secret`].
        to: String,
    },
    /// The identities of this name are worth nothing any more.
    RevokeIdentity(String),
    /// They count again.
    RestoreIdentity(String),
    /// The cluster follows another one, or a plain server.
    DemoteCluster(Box<Source>),
    /// It follows no other one any more, and chooses a primary.
    PromoteCluster,
    /// A step of a change of PostgreSQL's major version.
    Upgrade(Step),
    /// A rehearsal of the failover begins, or has ended.
    Rehearsal(Box<Rehearsal>),
}

/// A switchover at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scheduled {
    /// When, in seconds since 1970.
    pub at: u64,
    /// The member that is to become primary; the best one when absent.
    pub to: Option<MemberName>,
}

/// A logical slot that the primary made. Its consumer gets no changes from before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMade {
    /// Its name.
    pub slot: String,
    /// The primary.
    pub node: MemberName,
    /// Where it begins.
    pub from: Lsn,
}

/// A member that was taken out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// Its name.
    pub name: MemberName,
    /// The Raft id that it had.
    pub raft_id: RaftId,
    /// See [`Change::Remove`].
    pub may_return: bool,
}

/// An order that was carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Its Raft index.
    pub index: u64,
    /// The order.
    pub order: Order,
}
