//! What can go wrong in a run.

use std::mem::Discriminant;

use pgha_core::invariant::Violation;
use pgha_core::{Epoch, Generation, Level};

/// What went wrong.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// A promise was broken.
    #[error("{0}")]
    Promise(#[from] Violation),
    /// The cluster was whole, and is not any more, although no fault strikes.
    #[error("not whole any more {seconds} s after everything was mended: {what}")]
    NotWhole {
        /// When.
        seconds: u64,
        /// What is missing.
        what: String,
    },
    /// A Raft leader lacks committed entries.
    #[error("{member} leads and has {has} of {committed} committed entries")]
    LogLost {
        /// Who.
        member: String,
        /// The number of entries that it has.
        has: usize,
        /// The number of committed entries.
        committed: usize,
    },
    /// A command reaches a member whose program does not know it.
    #[error(
        "{member} is sent an entry of feature level {level}, and its program knows level {knows}"
    )]
    UnknownCommand {
        /// Who.
        member: String,
        /// What its program knows.
        knows: Level,
        /// What the entry needs.
        level: Level,
    },
    /// A member leads a quorum of a generation that is over (P9).
    #[error("{member} leads generation {generation}, which is over")]
    OldGenerationLeads {
        /// Who.
        member: String,
        /// The generation.
        generation: Generation,
    },
    /// A commit that a primary lacked counts after all.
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
        /// Who.
        member: String,
        /// The epoch of the session.
        epoch: Epoch,
        /// The newest epoch.
        opened: Epoch,
    },
    /// The same events repeat without any time passing.
    #[error("spins at one moment: {event}")]
    Spins {
        /// What happens over and over.
        event: String,
    },
    /// The cost of a member that stays broken grows without limit.
    #[error("{times} {what} within {seconds} s beside one member that is broken")]
    Grows {
        /// What there is ever more of.
        what: &'static str,
        /// How much.
        times: u64,
        /// Since the rest was mended.
        seconds: u64,
    },
    /// An operator's order is not obeyed.
    #[error("{member} {does} against an operator's order")]
    Disobeys {
        /// Who.
        member: String,
        /// What it does.
        does: &'static str,
    },
    /// A consumer of changes goes on after some that it never got, without a word.
    #[error("the slot on {member} skips changes that its consumer has not read")]
    ChangesSkipped {
        /// Who.
        member: String,
    },
    /// Something is done over and over.
    #[error("not quiet although whole: {member} does {action}")]
    NotQuiet {
        /// Who.
        member: String,
        /// What.
        action: String,
    },
}

impl Failure {
    /// The rule that was broken, whichever member broke it.
    pub fn rule(&self) -> (Discriminant<Self>, Option<Discriminant<Violation>>) {
        let violation = match self {
            Self::Promise(violation) => Some(std::mem::discriminant(violation)),
            _ => None,
        };
        (std::mem::discriminant(self), violation)
    }
}
