//! Why a committed command changed nothing.

use serde::{Deserialize, Serialize};

use crate::settings::SettingError;
use crate::{Epoch, Level, MemberName, TimelineId};

/// The result of a command.
pub type Applied = Result<(), Refusal>;

/// Why a committed command changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The epoch moved on.
    #[error("epoch {expected} was expected, the cluster is at epoch {found}")]
    Epoch {
        /// What the command expected.
        expected: Epoch,
        /// The epoch of the cluster.
        found: Epoch,
    },
    /// The epoch is not in a phase that takes this command.
    #[error("epoch {epoch} is past the point where {what} has a place")]
    Phase {
        /// The epoch.
        epoch: Epoch,
        /// The command.
        what: String,
    },
    /// The cluster was created already.
    #[error("the cluster exists already")]
    Exists,
    /// There is no such member, or it has no data.
    #[error("{0} is not a data member of this cluster")]
    NoSuchMember(MemberName),
    /// The timeline was assigned before.
    #[error("timeline {timeline} is not free: the highest so far is {highest}")]
    Timeline {
        /// The number asked for.
        timeline: TimelineId,
        /// The highest so far.
        highest: TimelineId,
    },
    /// The feature level rose meanwhile, or the members changed.
    #[error(
        "the feature level does not rise to {level}: it is {found}, or the members changed meanwhile"
    )]
    Level {
        /// The level asked for.
        level: Level,
        /// The level of the cluster.
        found: Level,
    },
    /// The settings changed meanwhile.
    #[error("settings version {expected} was expected, the cluster is at version {found}")]
    SettingsVersion {
        /// What the command expected.
        expected: u64,
        /// The version of the cluster's settings.
        found: u64,
    },
    /// A setting is not valid.
    #[error(transparent)]
    Setting(SettingError),
    /// A Raft id was used before, or the member is not what the command expected.
    #[error("member {name}: {why}")]
    Member {
        /// The member.
        name: MemberName,
        /// What is wrong.
        why: String,
    },
    /// The operation was already applied.
    #[error("that is so already")]
    Unchanged,
    /// An invalid quorum recovery.
    #[error("the quorum cannot be recovered with {survivor} alone: {why}")]
    Recovery {
        /// The intended survivor.
        survivor: MemberName,
        /// What is wrong.
        why: String,
    },
    /// The limit on revoked identities is reached.
    #[error(
        "{max} names of identities are revoked already: change the cluster's secret, which ends all identities, and restore them"
    )]
    Revoked {
        /// How many there may be.
        max: usize,
    },
    /// The journal has no such epoch.
    #[error("the journal has no epoch {0}")]
    NoSuchEpoch(Epoch),
}
