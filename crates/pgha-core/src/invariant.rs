//! pgha's invariants, as functions over plain views. The simulator checks them after every step,
//! and any other code that has the same facts may do so too.

mod data;
mod epochs;
mod loss;
mod major_upgrade;
mod operations;

use std::time::Duration;

use crate::{Epoch, Generation, Lsn, MemberName, RaftId};

pub use data::{
    check_complete_data, check_integrity, check_promotion, check_read_freshness,
    check_read_history, check_shared_history, check_synchronous_writes,
    check_synchronous_writes_on,
};
pub use epochs::{
    GateView, StartView, check_command_epoch, check_monotonic, check_one_gate, check_one_lease,
    check_primary_stable, check_progress, check_sessions_kept, check_start, check_start_wait,
    check_vote_placement, check_voters, check_wait_bounded,
};
pub use loss::{
    LossBound, MissingWrite, check_loss_bounded, check_loss_reported, check_no_loss_in_place,
};
pub use major_upgrade::{
    check_each_commit_once, check_replica_kept, check_retired_data_unused, check_shadow_preserved,
    check_versions_equal,
};
pub use operations::{Effects, check_no_conflict, check_step_effect};

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// P1: two gates are open (split brain).
    #[error(
        "P1 one gate: the gates of {first} (epoch {first_epoch}) and {second} (epoch {second_epoch}) are open"
    )]
    TwoGates {
        /// The first member with an open gate.
        first: MemberName,
        /// The epoch of the first gate.
        first_epoch: Epoch,
        /// The second member with an open gate.
        second: MemberName,
        /// The epoch of the second gate.
        second_epoch: Epoch,
    },
    /// P2.
    #[error(
        "P2 synchronous: epoch {epoch} opens without {lost} writes that standbys had confirmed"
    )]
    SynchronousLoss {
        /// The epoch.
        epoch: Epoch,
        /// The number of lost writes.
        lost: usize,
    },
    /// P2.
    #[error(
        "P2 synchronous: {member} accepts connections without {lost} writes that every data member had flushed"
    )]
    SynchronousDataLost {
        /// The member.
        member: MemberName,
        /// The number of lost writes.
        lost: usize,
    },
    /// P5.
    #[error(
        "P5 one promise: {holder} holds epoch {held} while {other} still {does} for epoch {epoch}"
    )]
    TwoPromises {
        /// The holder of the later lease.
        holder: MemberName,
        /// Its epoch.
        held: Epoch,
        /// The member that still acts for an earlier epoch.
        other: MemberName,
        /// What it still does.
        does: &'static str,
        /// For which epoch.
        epoch: Epoch,
    },
    /// P5.
    #[error(
        "P5 start wait: the lease of {holder} lasts {left:?} more, but a restarted voter waits only {wait:?}"
    )]
    LeaseOutlastsWait {
        /// The holder.
        holder: MemberName,
        /// The rest of its lease.
        left: Duration,
        /// The wait after a restart.
        wait: Duration,
    },
    /// P6.
    #[error("P6 epochs and timelines: {0}")]
    Ordering(String),
    /// P6.
    #[error("P6 start: {member} became primary of epoch {epoch}: {why}")]
    Start {
        /// The member.
        member: MemberName,
        /// For which epoch.
        epoch: Epoch,
        /// What was wrong.
        why: String,
    },
    /// P6.
    #[error(
        "P6 order: a command from epoch {ordered} stopped PostgreSQL on {member}, which was started in epoch {runs_by}"
    )]
    StaleCommand {
        /// Whose PostgreSQL it is.
        member: MemberName,
        /// The epoch of the stop command.
        ordered: Epoch,
        /// The epoch of the command that started PostgreSQL.
        runs_by: Epoch,
    },
    /// P15.
    #[error("P15 hiccups: {member} {does}, although no other member could have taken over")]
    SessionsEnded {
        /// The primary.
        member: MemberName,
        /// What it does.
        does: &'static str,
    },
    /// P7.
    #[error(
        "P7 forks: {receiver} at {at} attached to {upstream}, whose history differs before that"
    )]
    MixedHistories {
        /// The member that receives WAL.
        receiver: MemberName,
        /// The receiver's WAL position.
        at: Lsn,
        /// The member that it receives from.
        upstream: MemberName,
    },
    /// P4.
    #[error("P4 promoted: epoch {epoch} named {node}: {why}")]
    Promoted {
        /// The epoch.
        epoch: Epoch,
        /// The member that was named.
        node: MemberName,
        /// What was wrong.
        why: String,
    },
    /// P3.
    #[error(
        "P3 loss: the acknowledged write ending at {lsn} of epoch {written} is missing in epoch {epoch} and {journaled}"
    )]
    Unreported {
        /// End of the write.
        lsn: Lsn,
        /// The epoch that it was acknowledged in.
        written: Epoch,
        /// The epoch that does not have it.
        epoch: Epoch,
        /// What the journal records.
        journaled: String,
    },
    /// P3.
    #[error(
        "P3 bound: epoch {epoch} lost the acknowledged write ending at {lsn} of epoch {written}, {why}"
    )]
    LostTooMuch {
        /// The epoch that does not have it.
        epoch: Epoch,
        /// End of the write.
        lsn: Lsn,
        /// The epoch that it was acknowledged in.
        written: Epoch,
        /// The bound that it exceeds.
        why: String,
    },
    /// A restart, reinstatement or switchover loses nothing.
    #[error(
        "no loss without a failover: epoch {epoch} ({how}) lost the acknowledged write ending at {lsn}"
    )]
    LostInPlace {
        /// The epoch.
        epoch: Epoch,
        /// How it began.
        how: String,
        /// End of the write.
        lsn: Lsn,
    },
    /// P9.
    #[error("P9 quorum: Raft id {raft_id} voted although generation {generation} excluded it")]
    RuledOutVotes {
        /// Whose vote it was.
        raft_id: RaftId,
        /// The generation that excluded the voter.
        generation: Generation,
    },
    /// P8.
    #[error(
        "P8 marker: {member} started PostgreSQL on data that a clone or rewind has not finished"
    )]
    Marker {
        /// The member.
        member: MemberName,
    },
    /// P8.
    #[error("P8 in use: {member} {does} while processes of a crashed PostgreSQL are left")]
    DataInUse {
        /// The member.
        member: MemberName,
        /// What it does with its data.
        does: &'static str,
    },
    /// P10.
    #[error("P10 wait: {what}, for {waited:?}; the limit is {most:?}")]
    EndlessWait {
        /// What is waited for, and why it has not come.
        what: String,
        /// How long the wait has lasted.
        waited: Duration,
        /// The longest wait allowed.
        most: Duration,
    },
    /// P12.
    #[error("P12 reads: {member} serves reads from manually promoted data")]
    ForkRead {
        /// The member.
        member: MemberName,
    },
    /// P12.
    #[error("P12 reads: load balancers are routed to {member}, whose data is {age:?} old")]
    StaleRead {
        /// The member.
        member: MemberName,
        /// The time since the member last received any of the primary's writes.
        age: Duration,
    },
    /// P13.
    #[error("P13 flaws: {member} {does}")]
    IntegrityIgnored {
        /// The member.
        member: MemberName,
        /// What the member does despite an integrity problem.
        does: &'static str,
    },
    /// P14.
    #[error(
        "P14 version: epoch {epoch} lacks {lost} acknowledged commits of the former data, and has {twice} commits twice"
    )]
    CommitsChanged {
        /// The epoch.
        epoch: Epoch,
        /// The number of missing commits.
        lost: usize,
        /// The number of duplicated commits.
        twice: usize,
    },
    /// P14.
    #[error("P14 version: {member} {does} with data that the cluster has retired")]
    RetiredDataUsed {
        /// The member.
        member: MemberName,
        /// What it does.
        does: &'static str,
    },
    /// P14.
    #[error("P14 version: {member} {does} its shadow instance, which holds the cluster's data")]
    DataTakenForShadow {
        /// The member.
        member: MemberName,
        /// What it does.
        does: &'static str,
    },
    /// P14.
    #[error("P14 version: the new version took over in epoch {epoch} without a replica")]
    NoReplica {
        /// The epoch of the cutover.
        epoch: Epoch,
    },
    /// P14.
    #[error("P14 version: the other version took over in epoch {epoch} although it differed")]
    VersionsDiffer {
        /// The epoch of the cutover.
        epoch: Epoch,
    },
    /// P17.
    #[error("P17 operation: the {operation} {what}")]
    FalseOutcome {
        /// Its title.
        operation: String,
        /// What is wrong.
        what: String,
    },
    /// P21.
    #[error("P21 sites: after a change of voters, the loss of site {site:?} would cost the quorum")]
    SiteNeeded {
        /// The site.
        site: String,
    },
    /// P22.
    #[error(
        "P22 progress: no commit within {most:?}, although a safe primary is possible: {members}"
    )]
    NoProgress {
        /// The longest wait allowed.
        most: Duration,
        /// What each member does.
        members: String,
    },
    /// P11.
    #[error("P11 role: epoch {epoch} began although nothing was taken from the primary")]
    RoleChanged {
        /// The epoch.
        epoch: Epoch,
    },
}
