//! What can go wrong in a run.

use std::mem::Discriminant;

use pgha_core::continuity::Change;
use pgha_core::invariant::Violation;
use pgha_core::{Epoch, Generation, Level};

/// What went wrong.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// An invariant was violated.
    #[error("{0}")]
    Invariant(#[from] Violation),
    /// A healthy cluster became unhealthy without any fault.
    #[error("not whole any more {seconds} s after everything was mended: {what}")]
    Unhealthy {
        /// Seconds since all faults healed.
        seconds: u64,
        /// What is missing.
        what: String,
    },
    /// A Raft leader lacks committed entries.
    #[error("{member} leads and has {has} of {committed} committed entries")]
    LogLost {
        /// The Raft leader.
        member: String,
        /// The number of entries that it has.
        has: usize,
        /// The number of committed entries.
        committed: usize,
    },
    /// A command reaches a member whose binary does not support it.
    #[error(
        "{member} is sent an entry of feature level {level}, and its program knows level {knows}"
    )]
    UnknownCommand {
        /// The receiving member.
        member: String,
        /// The feature level that the binary supports.
        knows: Level,
        /// The feature level that the entry requires.
        level: Level,
    },
    /// A command does not fit into the log (P24).
    #[error("{member} cannot propose: {error}")]
    TooLarge {
        /// The Raft leader.
        member: String,
        /// The sizes.
        error: pgha_core::state::parts::TooLarge,
    },
    /// A member leads a quorum of a superseded generation (P9).
    #[error("{member} leads generation {generation}, which is over")]
    OldGenerationLeads {
        /// The Raft leader.
        member: String,
        /// The generation.
        generation: Generation,
    },
    /// A commit that an earlier primary lacked has reappeared.
    #[error("epoch {epoch} has a commit that was rolled back for the clients of epoch {lost_in}")]
    CommitReturned {
        /// The first epoch without it.
        lost_in: Epoch,
        /// The epoch that has it again.
        epoch: Epoch,
    },
    /// A write was acknowledged although the next primary had opened already.
    #[error("{member} acknowledged a write of epoch {epoch} when epoch {opened} was open")]
    LateAcknowledgement {
        /// The member that acknowledged the write.
        member: String,
        /// The epoch of the session.
        epoch: Epoch,
        /// The newest epoch.
        opened: Epoch,
    },
    /// A primary publishes a primary change that is not true of the data (P16).
    #[error("P16 continuity: {why}, contrary to {change:?}")]
    FalseChange {
        /// The published change.
        change: Change,
        /// What contradicts it.
        why: String,
    },
    /// The journal's downtime is not what clients saw.
    #[error(
        "epoch {epoch} reports {reported} ms of downtime, but clients saw {least} to {most} ms"
    )]
    FalseDowntime {
        /// The epoch that ended the downtime.
        epoch: Epoch,
        /// The journal's value.
        reported: u64,
        /// The time in which no member accepted writes.
        least: u64,
        /// The time since the last acknowledgement of an earlier primary.
        most: u64,
    },
    /// The same events repeat without any time passing.
    #[error("spins at one moment: {event}")]
    Livelock {
        /// The repeating event.
        event: String,
    },
    /// The cost of a member that stays broken grows without limit.
    #[error("{times} {what} within {seconds} s beside one member that is broken")]
    UnboundedGrowth {
        /// The quantity that grows.
        what: &'static str,
        /// The count reached.
        times: u64,
        /// Seconds since the other faults healed.
        seconds: u64,
    },
    /// A member acts against an operation that an operator requested.
    #[error("{member} {does} against an operator's order")]
    OperationIgnored {
        /// The offending member.
        member: String,
        /// What it does.
        does: &'static str,
    },
    /// A member breaks a rule for restores or discarded WAL (P18 to P20).
    #[error("{member} {does}")]
    Recovery {
        /// The offending member.
        member: String,
        /// What it does.
        does: &'static str,
    },
    /// A logical slot silently skips changes that its consumer never received.
    #[error("the slot on {member} skips changes that its consumer has not read")]
    ChangesSkipped {
        /// The member with the slot.
        member: String,
    },
    /// A member of a healthy cluster keeps acting.
    #[error("not quiet although whole: {member} does {action}")]
    NotQuiescent {
        /// The offending member.
        member: String,
        /// The repeated action.
        action: String,
    },
}

impl Failure {
    /// The rule that was broken, whichever member broke it.
    pub fn rule(&self) -> (Discriminant<Self>, Option<Discriminant<Violation>>) {
        let violation = match self {
            Self::Invariant(violation) => Some(std::mem::discriminant(violation)),
            _ => None,
        };
        (std::mem::discriminant(self), violation)
    }
}
