//! The reason codes with which pgha explains what it is doing or waiting for.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Level;

/// How much a reason matters to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// A step that completes without intervention.
    Normal,
    /// Normal for a short time, as during a failover, but a problem if it persists.
    Notice,
    /// Something is wrong, or was until pgha repaired it.
    Problem,
}

macro_rules! reasons {
    ($($(#[$doc:meta])* $variant:ident => $code:literal, $sentence:literal;)+) => {
        /// Why a member or the cluster is in its current state. Each reason has a machine-readable
        /// code and a message for operators.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Reason {
            $($(#[$doc])* $variant,)+
        }

        impl Reason {
            /// Every reason, in the order of the documentation.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// The machine-readable code.
            pub const fn code(self) -> &'static str {
                match self { $(Self::$variant => $code,)+ }
            }

            /// What it means and what to do.
            pub const fn sentence(self) -> &'static str {
                match self { $(Self::$variant => $sentence,)+ }
            }
        }
    };
}

reasons! {
    /// Waiting for peers before the cluster exists.
    Forming => "forming", "the cluster is not formed yet: every listed peer has to answer with the same list";
    /// A listed peer does not answer.
    PeerMissing => "peer_missing", "a listed peer does not answer: start it, or correct its address in the peer list";
    /// Peer lists differ.
    PeerListsDiffer => "peer_lists_differ", "the members were started with different peer lists: make them equal";
    /// Data directories of different clusters.
    SystemIdentifiersDiffer => "system_identifiers_differ", "data directories of different clusters were found: move the wrong one away";
    /// The peer belongs to another cluster.
    ForeignCluster => "foreign_cluster", "the address belongs to another cluster: correct the peer list";
    /// Another sidecar has this member's name.
    NameTaken => "name_taken", "another sidecar has this name: give each member a name of its own, and list each where it is reached";
    /// The Raft store was quarantined.
    StoreDamaged => "store_damaged", "the raft store is damaged and was moved aside: the member returns under a new raft id";
    /// The binary does not support the cluster's feature level.
    VersionTooOld => "version_too_old", "the cluster has features that this member's program does not know: install the version that the other members run";
    /// No quorum answers.
    NoQuorum => "no_quorum", "no quorum of members answers: start the missing ones, fix the network, or list their new addresses in `peers` and restart pgha; only if most of them are lost for ever: `pgha-ctl quorum recover` on the member that is to go on";
    /// A quorum recovery excluded this member.
    RuledOut => "ruled_out", "the quorum was lost and recovered without this member: it has no vote, and comes back by itself under a new raft id once it is started and reaches the others";
    /// No member is known to hold the lease.
    NoPrimary => "no_primary", "no member holds the lease: a primary is being chosen";
    /// Commits wait for unavailable standbys.
    AwaitsStandbys => "awaits_standbys", "commits wait for synchronous standbys, and too few of them are there: start them, or lower sync.count";
    /// The members that may have the last commits are unreachable.
    StandbysMissing => "standbys_missing", "an acknowledged commit may be on a member that does not answer: start the old primary or the missing standbys, or accept the loss";
    /// The cluster follows another one.
    StandbyCluster => "standby_cluster", "the cluster follows another one and has no primary of its own: `pgha-ctl promote-cluster` gives it one";
    /// Replicas lag too far.
    LagTooHigh => "lag_too_high", "no replica is known to be within max_lag_on_failover: start the old primary, or accept the loss";
    /// No member can be promoted.
    NoCandidate => "no_candidate", "no member can be promoted: start a data member that has the cluster's data";
    /// Waiting for grants.
    LeaseWait => "lease_wait", "waiting until a quorum grants the lease: promises to the old primary have to lapse first";
    /// The lease ran out.
    LeaseLost => "lease_lost", "the lease was not renewed by a quorum in time: PostgreSQL was stopped";
    /// The lease has lapsed, and PostgreSQL may still be resumed.
    Suspended => "suspended", "the primary has lost contact with a quorum: PostgreSQL is suspended, and resumes with its sessions unless another member is promoted";
    /// A newer epoch is known.
    Superseded => "superseded", "a newer epoch was decided: this member is no longer primary";
    /// PostgreSQL was promoted manually.
    ManualPromotion => "manual_promotion", "PostgreSQL was promoted by hand: it was stopped and will rejoin";
    /// PostgreSQL starts.
    Starting => "starting", "PostgreSQL is starting";
    /// Initialising.
    Initializing => "initializing", "initdb is running";
    /// Clone in progress.
    Cloning => "cloning", "the data is being copied from another member";
    /// Waiting for another member's clone to finish.
    WaitingToClone => "waiting_to_clone", "the data will be copied from another member: one copy runs in the cluster at a time, and another member has its turn";
    /// Rewind in progress.
    Rewinding => "rewinding", "data that the primary does not have is being rewound";
    /// Promotion in progress.
    Promoting => "promoting", "PostgreSQL is being promoted";
    /// The WAL receiver is being stopped.
    Revoking => "revoking", "the old epoch was revoked: receivers are being cut and positions reported";
    /// Waiting for a checkpoint.
    WaitingForCheckpoint => "waiting_for_checkpoint", "waiting until the new primary has checkpointed on its timeline: only then can diverged data be rewound";
    /// Waiting for the primary.
    WaitingForPrimary => "waiting_for_primary", "waiting until the primary serves";
    /// Lineage differs.
    Diverged => "diverged", "the data here has writes that the primary does not have: it will be rewound or copied anew";
    /// Not attached.
    NotStreaming => "not_streaming", "the replica is not connected to its primary: see PostgreSQL's log, run/postgres.log under data_dir";
    /// The settings of the replica are lower than those that the primary runs with.
    SettingsTooLow => "settings_too_low", "the primary runs with higher settings, so the replica has paused its replay: its PostgreSQL is restarted with the settings of the cluster";
    /// The data directory was lost.
    DataMissing => "data_missing", "there is no data directory: the data will be copied from another member";
    /// The data directory cannot be read.
    DataUnreadable => "data_unreadable", "the data directory cannot be read: pgha changes nothing and tries again every 5 s; the log has the system's error";
    /// The directory is not usable.
    DataForeign => "data_foreign", "the data directory belongs to another cluster: move it away or correct postgres.data_dir";
    /// The major version differs.
    MajorVersionDiffers => "major_version_differs", "the data directory is of another major version than the PostgreSQL found: install that version or set postgres.bin_dir";
    /// The cutover to another major version is in progress.
    VersionChanges => "version_changes", "another major version of PostgreSQL takes over: new connections are held";
    /// The host has a collation mismatch.
    SortsDifferently => "sorts_differently", "this host sorts text in another order than the indexes have, so it serves no clients: `pgha-ctl doctor` names the indexes and the ways out";
    /// Pages have wrong checksums.
    DamagedPages => "damaged_pages", "pages are damaged here, so it serves no readers: the data is copied anew once the primary has proved clean";
    /// The last job failed.
    JobFailed => "job_failed", "the last step failed and will be tried again: see detail";
    /// PostgreSQL could not be started.
    StartFailed => "start_failed", "PostgreSQL does not start: see its log, run/postgres.log under data_dir";
    /// PostgreSQL does not answer, its disk hangs, or logins fail with a system error.
    Hung => "hung", "PostgreSQL has not answered, flushed to disk or let clients log in for primary_hang_ms: pgha restarts or replaces a primary if that can help; check the member's disks and run/postgres.log";
    /// Handover in progress.
    Handover => "handover", "a switchover is under way: new connections are held";
    /// The member cannot be reached.
    Unreachable => "unreachable", "the member does not answer: start it or mend the network";
    /// An operator removed the member.
    Removed => "removed", "an operator took this member out of the cluster: `pgha-ctl member add NAME` on another member lets it join anew, and its data stays until then";
    /// The cluster does not expect a new member of this name.
    NotAdmitted => "not_admitted", "the cluster does not expect a new member of this name: run `pgha-ctl member add NAME` on one of its members";
    /// An operator stopped PostgreSQL.
    StoppedByOperator => "stopped_by_operator", "an operator stopped PostgreSQL here: `pgha-ctl start NAME` starts it again";
    /// An operator restarts PostgreSQL.
    RestartOrdered => "restart_ordered", "an operator ordered a restart of PostgreSQL";
    /// A restart to install copies of logical slots.
    TakesSlots => "takes_slots", "PostgreSQL restarts to take over a copy of a logical slot, so that its consumer can go on after a failover";
    /// The cluster is paused.
    Paused => "paused", "PostgreSQL ended while the cluster is paused, so it is left as it is: `pgha-ctl restart NAME` starts a replica, `pgha-ctl failover --to NAME` a primary, and `pgha-ctl resume` ends the pause";
    /// Shutting down.
    ShuttingDown => "shutting_down", "the sidecar was asked to stop";
}

impl Reason {
    /// The severity used by logs, `doctor` and all other alerts.
    pub const fn severity(self) -> Severity {
        match self {
            Self::LeaseWait
            | Self::Starting
            | Self::Initializing
            | Self::Cloning
            | Self::WaitingToClone
            | Self::Rewinding
            | Self::Promoting
            | Self::Revoking
            | Self::WaitingForCheckpoint
            | Self::WaitingForPrimary
            | Self::Handover
            | Self::VersionChanges
            | Self::RestartOrdered
            | Self::TakesSlots
            | Self::StandbyCluster
            | Self::ShuttingDown => Severity::Normal,
            Self::Forming
            | Self::PeerMissing
            | Self::NoPrimary
            | Self::NotStreaming
            | Self::NotAdmitted
            | Self::StoppedByOperator
            | Self::Paused
            | Self::AwaitsStandbys
            | Self::Suspended
            | Self::Unreachable => Severity::Notice,
            Self::PeerListsDiffer
            | Self::SystemIdentifiersDiffer
            | Self::ForeignCluster
            | Self::NameTaken
            | Self::StoreDamaged
            | Self::VersionTooOld
            | Self::NoQuorum
            | Self::RuledOut
            | Self::LagTooHigh
            | Self::StandbysMissing
            | Self::NoCandidate
            | Self::LeaseLost
            | Self::Superseded
            | Self::ManualPromotion
            | Self::Diverged
            | Self::SettingsTooLow
            | Self::DataMissing
            | Self::DataUnreadable
            | Self::DataForeign
            | Self::MajorVersionDiffers
            | Self::SortsDifferently
            | Self::DamagedPages
            | Self::JobFailed
            | Self::StartFailed
            | Self::Removed
            | Self::Hung => Severity::Problem,
        }
    }

    /// The lowest feature level at which reports may carry the reason.
    pub const fn level(self) -> Level {
        match self {
            Self::VersionTooOld
            | Self::AwaitsStandbys
            | Self::StandbysMissing
            | Self::StandbyCluster
            | Self::WaitingToClone
            | Self::Removed
            | Self::NotAdmitted
            | Self::StoppedByOperator
            | Self::RestartOrdered
            | Self::TakesSlots
            | Self::SortsDifferently
            | Self::DamagedPages
            | Self::Suspended
            | Self::Paused => Level::SECOND,
            Self::VersionChanges => Level::THIRD,
            _ => Level::FIRST,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An alert without a cause and a hint does not help the on-call operator.
    #[test]
    fn abnormal_reasons_include_a_hint() {
        for reason in Reason::ALL {
            let is_step = reason.severity() == Severity::Normal;
            assert!(is_step || reason.sentence().contains(": "), "{reason}");
        }
    }

    /// A new reason without a level of its own would make release 0.1.0 refuse the reports that
    /// carry it.
    #[test]
    fn first_level_has_only_the_reasons_of_the_first_release() {
        let first = Reason::ALL
            .iter()
            .filter(|reason| reason.level().is_first());
        assert_eq!(first.count(), 37);
    }
}
