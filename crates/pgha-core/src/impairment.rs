//! The faults for which a primary gives up its epoch, and how each is handled (decision 0048).

use std::time::Duration;

use crate::journal::ReleaseCause;
use crate::{ClusterState, MemberName, Reason};

/// How long a primary serves before it steps down, indexed by how often in a row it has already done
/// so for the same cause.
const STEP_DOWN_BACKOFF: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_secs(30),
    Duration::from_secs(600),
    Duration::from_secs(3600),
];

/// A fault that keeps the clients of a primary from working.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// Its disk does not respond.
    HungDisk,
    /// New clients cannot log in.
    FailingLogins,
    /// Other hosts cannot connect to its port for clients.
    UnreachablePort,
    /// Its commits wait for standbys that do not advance.
    BlockedCommits,
    /// Its disk is full, and the reserve is used up.
    FullDisk,
}

impl Impairment {
    /// All of them, in the order in which a primary acts on them.
    pub const ALL: [Self; 5] = [
        Self::HungDisk,
        Self::FailingLogins,
        Self::UnreachablePort,
        Self::BlockedCommits,
        Self::FullDisk,
    ];

    /// The reason that a primary reports while it steps down.
    pub const fn reason(self) -> Reason {
        match self {
            Self::HungDisk | Self::FailingLogins | Self::UnreachablePort => Reason::Hung,
            Self::BlockedCommits => Reason::AwaitsStandbys,
            Self::FullDisk => Reason::Handover,
        }
    }

    /// The cause that the journal records.
    pub fn cause(self) -> ReleaseCause {
        let other = |text: &str| ReleaseCause::Other(text.to_owned());
        match self {
            Self::HungDisk => other("its disk is not responding"),
            Self::FailingLogins => ReleaseCause::FailingLogins,
            Self::UnreachablePort => ReleaseCause::UnreachablePort,
            Self::BlockedCommits => ReleaseCause::BlockedCommits,
            Self::FullDisk => other("its disk is full and the reserve is used up"),
        }
    }

    /// How long `member` has to be primary before it may step down for this. A fault of the host
    /// stays behind. The others may follow the clients to the next primary, so each member steps
    /// down once without delay, and then ever later.
    pub fn backoff(self, state: &ClusterState, member: &MemberName) -> Duration {
        match self {
            Self::HungDisk | Self::FullDisk => Duration::ZERO,
            Self::FailingLogins | Self::UnreachablePort | Self::BlockedCommits => {
                STEP_DOWN_BACKOFF[self.count(state, member).min(STEP_DOWN_BACKOFF.len() - 1)]
            }
        }
    }

    /// How many of the latest epochs that all ended for this were those of `member`.
    pub(crate) fn count(self, state: &ClusterState, member: &MemberName) -> usize {
        let (cause, entries) = (self.cause(), state.journal.iter().rev());
        let in_a_row = entries.take_while(|entry| entry.cause.is_due_to(&cause));
        let own = in_a_row.filter(|entry| entry.previous_primary.as_ref() == Some(member));
        own.count()
    }
}
