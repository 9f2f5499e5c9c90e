//! The reason codes with which pgha explains what it is doing or waiting for.

use std::fmt;

use serde::{Deserialize, Serialize};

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
    Forming => "forming", "the cluster is not formed yet: start all peers with the same peer list";
    /// A listed peer does not answer.
    PeerMissing => "peer_missing", "could not connect to a peer: check that pgha is running there with the same cluster secret, and that its address in `peers` is correct";
    /// Peer lists differ.
    PeerListsDiffer => "peer_lists_differ", "the members have different peer lists: set the same `peers` on all of them";
    /// Data directories of different clusters.
    SystemIdentifiersDiffer => "system_identifiers_differ", "the members have data directories of different clusters: move the wrong one away";
    /// The peer belongs to another cluster.
    ForeignCluster => "foreign_cluster", "a peer address belongs to a different cluster: correct `peers`";
    /// Another sidecar has this member's name.
    NameTaken => "name_taken", "another member already uses this name: give each member a unique name and its own address in `peers`";
    /// The Raft store was quarantined.
    StoreDamaged => "store_damaged", "the Raft store is corrupt and was moved aside: check the disk; the member rejoins automatically with a new Raft ID";
    /// A member's binary is too old for the others, or for a setting.
    VersionTooOld => "version_too_old", "a member runs a pgha version that is too old: upgrade pgha on that member";
    /// No quorum answers.
    NoQuorum => "no_quorum", "the cluster has no quorum and cannot accept writes: start the missing members or fix the network; if their addresses changed, update `peers` and restart pgha; only if a majority is permanently lost, run `pgha-ctl quorum recover` on a surviving member";
    /// A quorum recovery excluded this member.
    RuledOut => "ruled_out", "a quorum recovery excluded this member, so it has no vote: start pgha on it; it rejoins automatically with a new Raft ID";
    /// No member is known to hold the lease.
    NoPrimary => "no_primary", "the cluster has no primary: pgha elects one automatically unless the cluster is paused";
    /// Commits wait for unavailable standbys.
    AwaitsStandbys => "awaits_standbys", "commits are waiting for synchronous standbys to connect: if this persists, start them, or allow commits with fewer standbys by `pgha-ctl settings set sync.mode=sync`";
    /// The members that may have the last commits are unreachable.
    StandbysMissing => "standbys_missing", "failover is blocked because only unreachable members may have the last acknowledged commits: start the old primary or the missing standbys, or accept the loss with `pgha-ctl failover --allow-data-loss --to MEMBER`";
    /// The cluster follows another one.
    StandbyCluster => "standby_cluster", "this is a standby cluster and has no primary: `pgha-ctl promote-cluster` makes it accept writes";
    /// A standby cluster gets no WAL.
    SourceUnavailable => "source_unavailable", "cannot replicate from the source: check that it is running and reachable; if its address, role or password has changed, run `pgha-ctl demote-cluster` again with the new one";
    /// Replicas lag too far.
    LagTooHigh => "lag_too_high", "failover is blocked because no replica is known to be within max_lag_on_failover: start the old primary, or accept the loss with `pgha-ctl failover --allow-data-loss --to MEMBER`";
    /// No member can be promoted.
    NoCandidate => "no_candidate", "no member can be promoted: start a member that has the cluster's data";
    /// Waiting for grants.
    LeaseWait => "lease_wait", "waiting for a quorum to grant the lease";
    /// The lease ran out.
    LeaseLost => "lease_lost", "PostgreSQL was fenced because the lease expired: check the network between the members";
    /// The lease has lapsed, and PostgreSQL may still be resumed.
    Suspended => "suspended", "the primary lost contact with a quorum and is suspended: check the network; its sessions resume unless another member is promoted";
    /// A newer epoch is known.
    Superseded => "superseded", "this member is no longer the primary: `pgha-ctl explain` shows why; it rejoins automatically";
    /// PostgreSQL was promoted manually.
    ManualPromotion => "manual_promotion", "PostgreSQL was promoted outside of pgha and has been fenced: it rejoins automatically; use `pgha-ctl switchover` to change the primary";
    /// PostgreSQL starts.
    Starting => "starting", "PostgreSQL is starting";
    /// Initialising.
    Initializing => "initializing", "initdb is running";
    /// Clone in progress.
    Cloning => "cloning", "cloning the data from another member or a backup";
    /// Waiting for another member's clone to finish.
    WaitingToClone => "waiting_to_clone", "waiting to clone, because only one base backup runs at a time";
    /// Rewind in progress.
    Rewinding => "rewinding", "pg_rewind is removing changes that the primary does not have";
    /// Restored data is being installed or removed.
    Restoring => "restoring", "switching between the live and the restored data";
    /// Promotion in progress.
    Promoting => "promoting", "PostgreSQL is being promoted";
    /// The WAL receiver is being stopped.
    Revoking => "revoking", "replication is stopped while pgha reads the WAL position";
    /// Waiting for a checkpoint.
    WaitingForCheckpoint => "waiting_for_checkpoint", "waiting for the new primary's first checkpoint, which pg_rewind needs";
    /// Waiting for the primary.
    WaitingForPrimary => "waiting_for_primary", "waiting for the primary";
    /// Lineage differs.
    Diverged => "diverged", "the data has diverged from the primary: pgha will rewind or re-clone it";
    /// Diverged data is kept for an operator.
    DivergedWaiting => "diverged_waiting", "this member may have the only copy of commits, so it waits instead of rewinding: copy out what you need, then discard them with `pgha-ctl reinit NAME` or `pgha-ctl settings set on_divergence=rewind`";
    /// A delayed replica has not reached the end of its own WAL.
    ApplyDelay => "apply_delay", "this delayed replica is waiting to replay the WAL that it has, and resumes streaming after that";
    /// Not attached.
    NotStreaming => "not_streaming", "the replica is not streaming from the primary: check run/postgres.log under data_dir";
    /// The settings of the replica are lower than those that the primary runs with.
    SettingsTooLow => "settings_too_low", "WAL replay is paused because a parameter is lower than on the primary: pgha restarts this replica with the cluster's settings";
    /// The data directory was lost.
    DataMissing => "data_missing", "the data directory is missing: pgha will clone it from another member";
    /// The data directory cannot be read.
    DataUnreadable => "data_unreadable", "the data directory cannot be read: fix the error shown in pgha's log; pgha changes nothing and retries every 5 s";
    /// The directory is not usable.
    DataForeign => "data_foreign", "the data directory belongs to a different cluster: move it away or correct postgres.data_dir";
    /// The major version differs.
    MajorVersionDiffers => "major_version_differs", "the data directory needs a different major version of PostgreSQL: install that version or set postgres.bin_dir";
    /// The cutover to another major version is in progress.
    VersionChanges => "version_changes", "cutover to another major version is in progress, and new connections wait";
    /// The host has a collation mismatch.
    SortsDifferently => "sorts_differently", "this member serves no clients because of a collation mismatch: `pgha-ctl doctor` lists the affected indexes and how to fix them";
    /// Pages have wrong checksums.
    DamagedPages => "damaged_pages", "this member serves no reads because it has corrupt pages: check its disk; pgha re-clones it after the primary has passed a scrub";
    /// The last job failed.
    JobFailed => "job_failed", "the last operation on the data directory failed: fix the reported error; pgha retries automatically";
    /// PostgreSQL could not be started.
    StartFailed => "start_failed", "PostgreSQL failed to start: check run/postgres.log under data_dir";
    /// PostgreSQL does not answer, its disk hangs, or logins fail with a system error.
    Hung => "hung", "PostgreSQL has not responded, flushed to disk or accepted logins for primary_hang_ms: check the member's disks and run/postgres.log; pgha restarts or replaces a primary if that can help";
    /// Handover in progress.
    Handover => "handover", "a switchover is in progress";
    /// The member cannot be reached.
    Unreachable => "unreachable", "pgha is not responding: check that pgha is running on NAME and that its Raft port is reachable";
    /// An operator removed the member.
    Removed => "removed", "an operator removed this member from the cluster: to let it rejoin, run `pgha-ctl member add NAME` on another member; its data is kept until then";
    /// The cluster does not expect a new member of this name.
    NotAdmitted => "not_admitted", "this member has not been added to the cluster: run `pgha-ctl member add NAME` on an existing member";
    /// An operator stopped PostgreSQL.
    StoppedByOperator => "stopped_by_operator", "an operator stopped PostgreSQL: start it with `pgha-ctl start NAME`";
    /// An operator restarts PostgreSQL.
    RestartOrdered => "restart_ordered", "PostgreSQL is restarting at an operator's request";
    /// A restart to install copies of logical slots.
    TakesSlots => "takes_slots", "PostgreSQL is restarting to load a copy of a logical replication slot";
    /// The cluster is paused.
    Paused => "paused", "PostgreSQL exited and is not restarted because the cluster is paused: run `pgha-ctl start NAME` or `pgha-ctl resume`";
    /// Shutting down.
    ShuttingDown => "shutting_down", "pgha is shutting down";
}

impl Reason {
    /// Looks up a code. A newer member may report one that this binary does not know.
    pub fn from_code(code: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.code() == code)
    }

    /// What happened: the first part of [`Self::sentence`].
    pub fn summary(self) -> &'static str {
        let sentence = self.sentence();
        sentence.split_once(": ").map_or(sentence, |parts| parts.0)
    }

    /// What to do, with commands ready to paste if the member is known. Empty for a normal step.
    pub fn hint(self, member: Option<&str>) -> String {
        let (_, hint) = self.sentence().split_once(": ").unwrap_or_default();
        hint.replace("NAME", member.unwrap_or("NAME"))
    }

    /// Whether `doctor`, `check` and the web UI report this as a problem. A step that completes
    /// automatically is only a warning, however long it keeps the member from serving.
    pub const fn is_problem(self) -> bool {
        !matches!(self.severity(), Severity::Normal)
    }

    /// The severity used by logs, `doctor` and all other alerts.
    pub const fn severity(self) -> Severity {
        match self {
            Self::LeaseWait
            | Self::Starting
            | Self::Initializing
            | Self::Cloning
            | Self::WaitingToClone
            | Self::Rewinding
            | Self::Restoring
            | Self::Promoting
            | Self::Revoking
            | Self::WaitingForCheckpoint
            | Self::WaitingForPrimary
            | Self::Handover
            | Self::VersionChanges
            | Self::RestartOrdered
            | Self::TakesSlots
            | Self::StandbyCluster
            | Self::ApplyDelay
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
            | Self::SourceUnavailable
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
            | Self::DivergedWaiting
            | Self::Hung => Severity::Problem,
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
}
