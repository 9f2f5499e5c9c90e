//! The replicated journal of failovers, switchovers and restarts, from which any member can explain
//! a change of primary.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Epoch, Generation, Lsn, MemberName, TimelineId};

/// The number of entries kept. On overflow, the oldest entry that its successor repeats is dropped,
/// or else the oldest.
pub const JOURNAL_ENTRIES_MAX: usize = 200;

/// Why an epoch ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The cluster's first primary.
    Formation,
    /// The holder proved that no process of its epoch is left.
    Released {
        /// What made it stop.
        why: ReleaseCause,
    },
    /// A quorum of voters received no renewal.
    Expired {
        /// The voters that reported it.
        reporters: Vec<MemberName>,
        /// Why the holder stopped renewing or was replaced, if that is known. Written from
        /// [`crate::Level::V0_4`] on.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        why: Option<String>,
    },
    /// The holder's sidecar was restarted.
    HolderRestarted,
    /// A planned change of primary.
    Switchover,
    /// An operator requested a failover.
    OperatorFailover {
        /// The member that is to be promoted.
        target: MemberName,
        /// Whether data may be lost beyond the limit.
        allow_data_loss: bool,
    },
    /// The member that was named primary did not open in time.
    PromotionFailed {
        /// The known details of the failure.
        why: String,
    },
    /// An operator recovered the cluster from one member after a permanent loss of quorum.
    QuorumRecovered {
        /// The surviving member.
        survivor: MemberName,
        /// The generation that began.
        generation: Generation,
    },
    /// An operator demoted the cluster to a standby cluster.
    ClusterDemoted,
    /// An operator promoted the standby cluster.
    ClusterPromoted,
    /// The cluster cut over to another major version of PostgreSQL.
    VersionChanged {
        /// The version before.
        from: u32,
        /// The version after.
        to: u32,
    },
    /// An operator accepted a point-in-time recovery. Written from [`crate::Level::V0_5`] on.
    Restore(Box<Restore>),
}

/// Why a primary released its lease. It is stored and sent as its sentence, which never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum ReleaseCause {
    /// It stepped down because its commits were blocked.
    BlockedCommits,
    /// It stepped down because new clients could not log in.
    FailingLogins,
    /// Other members could not connect to its port for clients.
    UnreachablePort,
    /// A cause on which no decision depends.
    Other(String),
}

impl ReleaseCause {
    /// The sentence, or the guard's code.
    pub fn as_str(&self) -> &str {
        match self {
            Self::BlockedCommits => "commits were blocked, and another member could take over",
            Self::FailingLogins => "new clients could not log in",
            Self::UnreachablePort => "new clients could not connect to its port",
            Self::Other(text) => text,
        }
    }
}

impl From<String> for ReleaseCause {
    fn from(text: String) -> Self {
        let mut known = [
            Self::BlockedCommits,
            Self::FailingLogins,
            Self::UnreachablePort,
        ]
        .into_iter();
        let cause = known.find(|cause| cause.as_str() == text);
        cause.unwrap_or(Self::Other(text))
    }
}

impl From<ReleaseCause> for String {
    fn from(cause: ReleaseCause) -> Self {
        cause.as_str().to_owned()
    }
}

/// Restored data that is to replace the cluster's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The member that has it.
    pub member: MemberName,
    /// The recovery target, as the operator gave it.
    pub target: String,
    /// The timeline on which the data ends.
    pub timeline: TimelineId,
    /// Where it ends.
    pub lsn: Lsn,
    /// The cluster's timeline when the restore was accepted.
    pub abandons: TimelineId,
}

impl Restore {
    /// The same restore, after an interrupted promotion has moved the end of its data.
    #[must_use]
    pub fn ending_at(&self, timeline: TimelineId, lsn: Lsn) -> Self {
        Self {
            timeline,
            lsn,
            ..self.clone()
        }
    }
}

impl Cause {
    /// Whether the primary stepped down because its commits were blocked.
    pub const fn is_blocked_commits(&self) -> bool {
        matches!(
            self,
            Self::Released {
                why: ReleaseCause::BlockedCommits
            }
        )
    }

    /// Whether the primary gave up or lost its lease for this reason.
    pub fn is_due_to(&self, cause: &ReleaseCause) -> bool {
        match self {
            Self::Released { why } => why == cause,
            Self::Expired { why, .. } => why.as_deref() == Some(cause.as_str()),
            _ => false,
        }
    }

    /// The machine-readable code.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Formation => "formation",
            Self::Released { .. } => "released",
            Self::Expired { .. } => "lease_expired",
            Self::HolderRestarted => "holder_restarted",
            Self::Switchover => "switchover",
            Self::OperatorFailover { .. } => "operator_failover",
            Self::PromotionFailed { .. } => "promotion_failed",
            Self::QuorumRecovered { .. } => "quorum_recovered",
            Self::ClusterDemoted => "cluster_demoted",
            Self::ClusterPromoted => "cluster_promoted",
            Self::VersionChanged { .. } => "version_changed",
            Self::Restore(_) => "restore",
        }
    }

    /// Whether an operator requested the change.
    pub const fn is_manual(&self) -> bool {
        matches!(
            self,
            Self::Switchover
                | Self::OperatorFailover { .. }
                | Self::QuorumRecovered { .. }
                | Self::ClusterDemoted
                | Self::ClusterPromoted
                | Self::Restore(_)
                | Self::VersionChanged { .. }
        )
    }

    /// The member for which an operator accepted any loss of data.
    pub fn accepts_loss_for(&self) -> Option<&MemberName> {
        match self {
            Self::OperatorFailover {
                target,
                allow_data_loss: true,
            } => Some(target),
            Self::QuorumRecovered { survivor, .. } => Some(survivor),
            Self::Restore(restore) => Some(&restore.member),
            Self::Formation
            | Self::Released { .. }
            | Self::Expired { .. }
            | Self::HolderRestarted
            | Self::Switchover
            | Self::OperatorFailover { .. }
            | Self::PromotionFailed { .. }
            | Self::ClusterDemoted
            | Self::ClusterPromoted
            | Self::VersionChanged { .. } => None,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Formation => f.write_str("the cluster was formed"),
            Self::Released { why } => write!(f, "the primary released its lease: {}", why.as_str()),
            Self::Expired { why: Some(why), .. } => {
                write!(f, "the primary stopped renewing its lease: {why}")
            }
            Self::Expired { .. } => f.write_str("the primary stopped responding"),
            Self::Restore(restore) => write!(f, "restore to {}", restore.target),
            Self::HolderRestarted => f.write_str("pgha restarted on the primary"),
            Self::Switchover => f.write_str("a switchover was requested"),
            Self::OperatorFailover {
                target,
                allow_data_loss,
            } => {
                write!(f, "an operator requested a failover to {target}")?;
                if *allow_data_loss {
                    f.write_str(", accepting data loss")
                } else {
                    Ok(())
                }
            }
            Self::PromotionFailed { why } => write!(f, "the promotion failed: {why}"),
            Self::ClusterDemoted => f.write_str("the cluster was demoted to a standby cluster"),
            Self::ClusterPromoted => f.write_str("the standby cluster was promoted"),
            Self::VersionChanged { from, to } => {
                write!(f, "cutover from PostgreSQL {from} to {to}")
            }
            Self::QuorumRecovered {
                survivor,
                generation,
            } => write!(
                f,
                "an operator recovered the quorum from {survivor} (generation {generation})"
            ),
        }
    }
}

/// A step of a change of primary, with the time from the fault to its end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimedStep {
    /// One of seen, fenced, released, sealed, revoked, reported, committed, leased, promoted,
    /// routed.
    pub name: String,
    /// Milliseconds since the fault was seen. Added up from spans measured on one clock each.
    pub ms: u64,
}

/// See [`crate::Command::Revoke`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoke {
    /// The epoch that ends.
    pub expected: Epoch,
    /// Why.
    pub cause: Cause,
    /// The Raft leader that proposed it.
    pub leader: MemberName,
    /// Wall clock of the Raft leader, RFC 3339; for display only.
    pub at: String,
    /// What happened before, with times since the fault was seen.
    pub steps: Vec<TimedStep>,
}

/// How PostgreSQL becomes the primary of an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartKind {
    /// The first start after `initdb`.
    Initial,
    /// A replica is promoted to the assigned timeline.
    Promotion,
    /// The old primary is started again on its own timeline.
    Restart,
    /// The old primary continues without a restart.
    Reinstatement,
}

/// One report that the choice of a primary was made from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// The member that reported.
    pub member: MemberName,
    /// Its timeline.
    pub timeline: TimelineId,
    /// Its end of WAL.
    pub end_of_wal: Lsn,
    /// Whether it was the fenced primary of the old epoch.
    pub former_primary: bool,
    /// Why the member was rejected, if it was.
    pub refused: Option<String>,
}

/// WAL of the old timeline history that the new one lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRange {
    /// The LSN at which the new history forks from the old one.
    pub from: Lsn,
    /// The known end of the old history.
    pub to: Lsn,
    /// Whether the range was read from the data of the last serving primary. Otherwise more may be
    /// lost, or less if that member's timeline history is corrupt.
    pub is_final: bool,
}

impl LostRange {
    /// Bytes in the range.
    pub const fn bytes(&self) -> u64 {
        self.from.bytes_behind(self.to)
    }

    /// Whether all of `other` lies in it.
    pub const fn contains(&self, other: &Self) -> bool {
        other.bytes() == 0 || (self.from.0 <= other.from.0 && other.to.0 <= self.to.0)
    }

    /// The range that covers both the journaled loss of an epoch and a loss that a member reports
    /// later. The sizes are not summed, because two members may have lost the same LSN range on
    /// different timelines.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        let is_final = self.is_final || other.is_final;
        let range = if self.contains(&other) {
            self
        } else {
            Self {
                from: self.from.min(other.from),
                to: self.to.max(other.to),
                is_final,
            }
        };
        Self { is_final, ..range }
    }
}

/// One change of primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalEntry {
    /// The epoch that it began.
    pub epoch: Epoch,
    /// Why.
    pub cause: Cause,
    /// The Raft leader that decided.
    pub leader: Option<MemberName>,
    /// Who requested the change, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The primary before.
    pub previous_primary: Option<MemberName>,
    /// Wall clock of the Raft leader, RFC 3339.
    pub at: String,
    /// The new primary; absent while undecided, or where the epoch ended without one.
    pub primary: Option<MemberName>,
    /// The timeline of the new primary.
    pub timeline: Option<TimelineId>,
    /// How it became primary.
    pub kind: Option<StartKind>,
    /// The LSN at which the new timeline forks from its parent.
    pub fork_lsn: Option<Lsn>,
    /// What was lost.
    pub lost: Option<LostRange>,
    /// The number of lost commits, once the old primary's WAL has been read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_commits: Option<u64>,
    /// How many of its commits no standby had confirmed when the wait for them was cancelled.
    #[serde(default, skip_serializing_if = "crate::member::is_zero")]
    pub unconfirmed: u64,
    /// The `synchronous_commit` that its primary last reported, if that waits for no standby: `off`
    /// or `local`. Written from [`crate::Level::V0_5`] on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_commits: Option<String>,
    /// Whether the promoted replica was known to have every synchronous commit (P2). Written from
    /// [`crate::Level::V0_4`] on.
    #[serde(default, skip_serializing_if = "crate::member::is_false")]
    pub is_synchronous: bool,
    /// Whether the exact end of the previous primary's WAL was known, and the new primary had
    /// reached it. Written from [`crate::Level::V0_4`] on.
    #[serde(default, skip_serializing_if = "crate::member::is_false")]
    pub has_all_wal: bool,
    /// The reports that the choice was made from.
    pub evidence: Vec<Evidence>,
    /// The steps of the change, with their times.
    pub steps: Vec<TimedStep>,
    /// Whether the gate opened.
    pub opened: bool,
    /// The epoch has opened, but its primary has not reported yet that it acknowledges commits.
    /// Written from [`crate::Level::V0_5`] on.
    #[serde(default, skip_serializing_if = "crate::member::is_false")]
    pub awaits_writes: bool,
    /// For how long no primary acknowledged commits before this one did, if known. Written from
    /// [`crate::Level::V0_5`] on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downtime_ms: Option<u64>,
}

impl JournalEntry {
    /// Creates the entry of a new epoch that has no primary yet. `at` is the Raft leader's wall
    /// clock.
    pub const fn new(epoch: Epoch, cause: Cause, at: String) -> Self {
        Self {
            epoch,
            cause,
            leader: None,
            by: None,
            previous_primary: None,
            at,
            primary: None,
            timeline: None,
            kind: None,
            fork_lsn: None,
            lost: None,
            lost_commits: None,
            unconfirmed: 0,
            local_commits: None,
            is_synchronous: false,
            has_all_wal: false,
            evidence: Vec::new(),
            steps: Vec::new(),
            opened: false,
            awaits_writes: false,
            downtime_ms: None,
        }
    }

    /// Whether this kind of change cannot lose an acknowledged commit: a restart, a reinstatement,
    /// a switchover or a synchronous failover.
    pub fn keeps_acknowledged_commits(&self) -> bool {
        self.keeps_flushed_commits() || self.is_synchronous
    }

    /// Whether this kind of change keeps all WAL that the old primary has flushed, whether or not a
    /// standby has confirmed it.
    pub fn keeps_flushed_commits(&self) -> bool {
        let in_place = matches!(
            self.kind,
            Some(StartKind::Restart | StartKind::Reinstatement)
        );
        // If the old primary did not report, or its disk has filled meanwhile, the switchover has
        // become a failover.
        let is_eligible = |report: &Evidence| report.former_primary && report.refused.is_none();
        let planned = self.cause == Cause::Switchover && self.evidence.iter().any(is_eligible);
        in_place || planned
    }

    /// The restore that this change has completed. After a failed one, another primary is elected.
    pub fn completed_restore(&self) -> Option<&Restore> {
        let Cause::Restore(restore) = &self.cause else {
            return None;
        };
        (self.primary.as_ref() == Some(&restore.member) && self.fork_lsn == Some(restore.lsn))
            .then_some(restore)
    }

    /// Whether the entry only records an in-place restart that never came to serve.
    pub fn is_failed_restart(&self) -> bool {
        self.kind == Some(StartKind::Restart) && !self.opened && self.lost.is_none()
    }

    /// Whether `next` is another failed restart of the same member. This entry is then not needed
    /// to know which members may have served.
    pub fn is_repeated_by(&self, next: &Self) -> bool {
        self.is_failed_restart() && next.is_failed_restart() && self.primary == next.primary
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_causes_are_stored_as_the_released_sentences() {
        for (text, why) in [
            (
                "commits were blocked, and another member could take over",
                ReleaseCause::BlockedCommits,
            ),
            ("new clients could not log in", ReleaseCause::FailingLogins),
            ("ordered", ReleaseCause::Other("ordered".to_owned())),
        ] {
            let (stored, cause) = (
                serde_json::json!({"released": {"why": text}}),
                Cause::Released { why },
            );
            assert_eq!(serde_json::to_value(&cause).expect("written"), stored);
            assert_eq!(
                serde_json::from_value::<Cause>(stored).expect("read"),
                cause
            );
        }
    }
}
