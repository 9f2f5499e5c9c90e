//! The replicated state: what the cluster is, which member is primary, and whose data may be a
//! primary's (P4, P7).

mod apply;
mod loss;
mod major_upgrade;
mod notifications;
mod operation;
mod parameters;
pub mod parts;
mod primary_change;
mod records;
mod recover;
mod refusal;
mod replication_limit;
mod sites;
mod standby_cluster;
mod synchronous;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::command::Adopted;
use crate::discarded::DiscardedWal;
use crate::journal::{Cause, JournalEntry};
use crate::lineage::{Lineage, Position, Verdict};
use crate::major_upgrade::{LostRollback, Upgrade};
use crate::notification::Notifications;
use crate::operation::{Event, Operations, Removed, Scheduled, SlotMade};
use crate::{
    ClusterId, Epoch, Generation, Level, Lsn, Member, MemberName, Nonce, RaftId, Secret, Settings,
    Source, StartKind, SystemIdentifier, TimelineId,
};
use parts::PartialCommand;

pub use refusal::{Applied, Refusal};
pub use replication_limit::REPLICATION_LIMIT_MIN;
pub use synchronous::Synchronous;

#[cfg(test)]
mod tests;

/// Each member sends its reports to every other, and one Raft entry lists them all.
pub const MEMBERS_MAX: usize = 50;

/// Everything that the members agree on. Changed by [`ClusterState::apply`] alone.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterState {
    /// The cluster's name.
    pub cluster: String,
    /// Its id; empty before [`crate::Command::Create`].
    pub cluster_id: ClusterId,
    /// Raised by recovery from the loss of a quorum.
    pub generation: Generation,
    /// The feature level that every member's binary supports.
    #[serde(skip_serializing_if = "Level::is_first")]
    pub level: Level,
    /// The system identifier that the PostgreSQL of all data members has.
    pub system_identifier: Option<SystemIdentifier>,
    /// All members.
    pub members: BTreeMap<MemberName, Member>,
    /// Raft ids that were voters until a quorum recovery. A member with one of them has no vote,
    /// and rejoins under a new id.
    pub ruled_out: BTreeSet<RaftId>,
    /// The newest epoch.
    pub epoch: Epoch,
    /// The phase of the newest epoch.
    pub phase: Phase,
    /// The last member whose gate opened, and in which epoch.
    pub last_primary: Option<LastPrimary>,
    /// Timelines.
    pub lineage: Lineage,
    /// See [`crate::command::Opened::history`], of the primary that opened last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_file: Option<String>,
    /// See [`crate::command::Opened::history_prefix`].
    #[serde(skip_serializing_if = "crate::member::is_zero")]
    pub history_prefix: u32,
    /// The first timeline that is free in the backup repository, if that was found to be ahead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeline_min: Option<TimelineId>,
    /// A planned change of primary.
    pub handover: Option<Handover>,
    /// Whether automatic changes of primary are off.
    pub paused: bool,
    /// Settings.
    pub settings: Settings,
    /// Password of the replication role.
    pub replication_secret: Secret,
    /// Changes of primary, oldest first.
    pub journal: Vec<JournalEntry>,
    /// WAL that rewinds and re-clones have dropped, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub discarded: Vec<DiscardedWal>,
    /// Names under which a new member may join.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub admitted: BTreeSet<MemberName>,
    /// Removed members, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<Removed>,
    /// When the pause expires, in Unix seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause_ends: Option<u64>,
    /// A scheduled switchover.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scheduled: Option<Scheduled>,
    /// Where the logical slots of the users begin, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub slots_made: BTreeMap<String, SlotMade>,
    /// The logical slots that are lost, with the last epoch whose primary lacked them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub slots_missing: BTreeMap<String, Epoch>,
    /// The fingerprint of the new secret in the current or last rotation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_secret: Option<String>,
    /// Names of identities that are refused.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub revoked_identities: BTreeSet<String>,
    /// The applied operations, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<Event>,
    /// The running and the recent operations, with their outcomes.
    #[serde(skip_serializing_if = "Operations::is_empty")]
    pub operations: Operations,
    /// The standbys that commits wait for; none in asynchronous mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub synchronous: Option<Synchronous>,
    /// What this cluster follows; none where it has a primary of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<Source>,
    /// System identifiers that were retired by a major upgrade or by becoming a standby cluster.
    /// Such data is replaced rather than refused as foreign.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub given_up: BTreeSet<SystemIdentifier>,
    /// The major version of PostgreSQL, where the cluster has changed it: a member without data
    /// cannot see it on its disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub major: Option<u32>,
    /// The end of the shadow's WAL at the cutover. Every commit of the former data lies before it.
    /// A standby shadow that was unreachable may lack some, so no election chooses a member behind
    /// this LSN, however many epochs later (P14).
    #[serde(rename = "sealed_end", skip_serializing_if = "Option::is_none")]
    pub cutover_end: Option<Lsn>,
    /// The major upgrade in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Upgrade>,
    /// A rollback path that was lost. Kept until an operator acknowledges it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_rollback: Option<LostRollback>,
    /// The last failover drill.
    #[serde(rename = "rehearsal", skip_serializing_if = "Option::is_none")]
    pub drill: Option<crate::drill::DrillReport>,
    /// Notifications for operators.
    #[serde(rename = "notices", skip_serializing_if = "Notifications::is_unused")]
    pub notifications: Notifications,
    /// The highest [`Self::replication_limit`] that the cluster has needed.
    #[serde(skip_serializing_if = "crate::member::is_zero")]
    pub replication_limit_peak: u32,
    /// A large command whose last part is not committed yet.
    #[serde(skip_serializing_if = "PartialCommand::is_empty")]
    pub partial_command: PartialCommand,
}

/// The phase of the newest epoch.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// No cluster yet, or no data directory requested yet.
    #[default]
    Empty,
    /// The first data directory was requested.
    Bootstrap {
        /// The member that is to make it.
        node: MemberName,
        /// The member's existing data, if the cluster adopts it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        adopted: Option<Adopted>,
    },
    /// There is no primary: the members report their positions.
    Revoked(Revoked),
    /// A primary is named.
    Primary(PrimaryRecord),
}

/// An epoch that has no primary yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoked {
    /// Raft index of the Revoke: reports name it.
    pub index: u64,
    /// Why.
    pub cause: Cause,
    /// The primary that was named last, whether it opened or not.
    pub previous: Option<PrimaryRecord>,
    /// The target of a switchover or failover.
    pub target: Option<MemberName>,
    /// The old primary's last flush LSN, if only a process that has since exited knew it.
    #[serde(rename = "told", default)]
    pub reported_flush: Option<Lsn>,
}

impl Revoked {
    /// The target that an operator requested. A handover's target does not count if a crash came
    /// first: it may lack WAL that others have, and the request was to lose nothing.
    pub fn requested_target(&self) -> Option<&MemberName> {
        self.target.as_ref().filter(|_| self.cause.is_manual())
    }
}

/// The primary of an epoch: what later decisions need of the [`crate::Command::Primary`] that named
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryRecord {
    /// The epoch.
    pub epoch: Epoch,
    /// The member.
    pub node: MemberName,
    /// The process that may hold the lease.
    pub nonce: Nonce,
    /// How it becomes primary.
    pub kind: StartKind,
    /// Its timeline.
    pub timeline: TimelineId,
    /// The timeline that it comes from.
    pub parent: TimelineId,
    /// End of WAL that it reported.
    pub lsn: Lsn,
    /// How far the WAL of the primary before it was known to go, unless an operator accepted the
    /// loss.
    #[serde(default)]
    pub known_end: Lsn,
    /// Whether its gate opened.
    pub opened: bool,
    /// Raft index of the entry.
    pub index: u64,
}

/// See [`ClusterState::last_primary`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastPrimary {
    /// The member.
    pub node: MemberName,
    /// The epoch.
    pub epoch: Epoch,
}

/// A planned change of primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The epoch that is to end.
    pub epoch: Epoch,
    /// The member that is to become primary.
    pub target: Option<MemberName>,
    /// How long it may take, in milliseconds.
    pub deadline_ms: u64,
    /// Raft index of the entry.
    pub index: u64,
    /// Who requested it, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

impl ClusterState {
    /// The named primary, opened or not.
    pub const fn primary(&self) -> Option<&PrimaryRecord> {
        match &self.phase {
            Phase::Primary(record) => Some(record),
            Phase::Empty | Phase::Bootstrap { .. } | Phase::Revoked(_) => None,
        }
    }

    /// The epoch about which voters report what they granted: that of the primary or, while there
    /// is none, the one that ended last.
    pub fn granted_epoch(&self) -> Epoch {
        match &self.phase {
            Phase::Primary(record) => record.epoch,
            Phase::Revoked(revoked) => revoked
                .previous
                .as_ref()
                .map_or(self.epoch, |previous| previous.epoch),
            Phase::Empty | Phase::Bootstrap { .. } => self.epoch,
        }
    }

    /// The first epoch whose sessions may still be open. Sessions outlive their epoch while the
    /// same PostgreSQL is reinstated, or may be.
    pub fn session_epoch(&self) -> Epoch {
        let continues = |entry: &&JournalEntry| {
            matches!(entry.cause, Cause::Expired { why: None, .. })
                && entry
                    .kind
                    .is_none_or(|kind| kind == StartKind::Reinstatement)
        };
        let mut first = self.epoch;
        for entry in self.journal.iter().rev().take_while(continues) {
            if entry.epoch == first {
                first = Epoch(first.0.saturating_sub(1));
            }
        }
        first
    }

    /// Whether a primary has to leave this timeline. It is then promoted instead of restarted.
    pub fn is_timeline_taken(&self, timeline: TimelineId) -> bool {
        Some(timeline) < self.timeline_min
    }

    /// The timelines of the cluster's history that `member` wrote as the primary, with their ends.
    pub fn timelines_of(&self, member: &MemberName) -> BTreeMap<TimelineId, Option<Lsn>> {
        let led = |it: &&JournalEntry| it.primary.as_ref() == Some(member);
        let own: Vec<_> = self
            .journal
            .iter()
            .filter(led)
            .map(|it| it.timeline)
            .collect();
        let path = self
            .lineage
            .path_to(self.lineage.head)
            .into_iter()
            .flatten();
        path.filter(|(timeline, _)| own.contains(&Some(*timeline)))
            .collect()
    }

    /// Whether the cluster exists.
    pub fn is_created(&self) -> bool {
        !self.cluster_id.as_str().is_empty()
    }

    /// Whether a recovery from the loss of the quorum took this member's vote, and it has not come
    /// back since.
    pub fn is_ruled_out(&self, member: &Member) -> bool {
        self.ruled_out.contains(&member.raft_id)
    }

    /// Each member that has a vote or is to get one, with its Raft id. A member that a recovery of
    /// the quorum ruled out comes back as a new one.
    pub fn voting_members(&self) -> BTreeMap<MemberName, RaftId> {
        let members = self.members.iter();
        let members = members.filter(|(_, member)| !self.is_ruled_out(member));
        members
            .map(|(name, member)| (name.clone(), member.raft_id))
            .collect()
    }

    /// Fails if the cluster has no room for `name`.
    pub fn check_room_for(&self, name: &MemberName) -> Result<(), String> {
        if self.admitted.contains(name) || self.members.len() + self.admitted.len() < MEMBERS_MAX {
            return Ok(());
        }
        Err(format!(
            "cannot add {name}: a cluster can have at most {MEMBERS_MAX} members; remove one with \
             `pgha-ctl member remove`"
        ))
    }

    /// The members with a PostgreSQL.
    pub fn data_members(&self) -> impl Iterator<Item = (&MemberName, &Member)> {
        self.members.iter().filter(|(_, member)| member.has_data())
    }
}

/// Whether the data at a position may be a primary's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fitness {
    /// On the cluster's timeline history.
    OnHistory,
    /// Diverged, on a timeline that the cluster assigned. Only an operator who accepts the loss may
    /// choose it.
    Diverged {
        /// The last LSN that it shares with the cluster's history.
        at: Lsn,
    },
    /// It cannot prove its timeline, and must not serve.
    Unfit {
        /// Why.
        why: String,
    },
}

impl ClusterState {
    /// Whether the data of `member` may be a primary's.
    pub fn fitness(&self, member: &MemberName, position: &Position) -> Fitness {
        let timeline = position.timeline;
        match self.lineage.check_promotable(position) {
            Verdict::OnHistory => Fitness::OnHistory,
            Verdict::Diverged { at } if self.lineage.path_to(timeline).is_some() => {
                Fitness::Diverged { at }
            }
            Verdict::Diverged { .. } => Fitness::Unfit {
                why: format!(
                    "it was promoted manually: its timeline {timeline} was never assigned by the cluster"
                ),
            },
            Verdict::Impostor { .. } if self.is_own_interrupted_promotion(member, position) => {
                Fitness::OnHistory
            }
            Verdict::Impostor { why } => Fitness::Unfit { why },
        }
    }

    /// Whether the member's own promotion was interrupted after PostgreSQL switched timelines and
    /// before the fork id was stored. The timeline was assigned to no other member, so the data is
    /// valid. Otherwise the last copy would be refused permanently.
    fn is_own_interrupted_promotion(&self, member: &MemberName, position: &Position) -> bool {
        let fork = self.lineage.forks.get(&position.timeline);
        let is_its = fork.is_some_and(|fork| fork.node.as_ref() == Some(member));
        is_its && self.lineage.lacks_only_own_row(position)
    }
}
