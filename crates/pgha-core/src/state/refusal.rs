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
    #[error("expected epoch {expected}, but the cluster is at epoch {found}")]
    Epoch {
        /// What the command expected.
        expected: Epoch,
        /// The epoch of the cluster.
        found: Epoch,
    },
    /// The epoch is not in a phase that takes this command.
    #[error("cannot {what} in the current cluster state (epoch {epoch})")]
    Phase {
        /// The epoch.
        epoch: Epoch,
        /// The command.
        what: String,
    },
    /// The cluster was created already.
    #[error("the cluster already exists")]
    Exists,
    /// There is no such member, or it has no data.
    #[error("{0} is not a data member of this cluster")]
    NoSuchMember(MemberName),
    /// The timeline was assigned before.
    #[error("timeline {timeline} is not available: the highest assigned timeline is {highest}")]
    Timeline {
        /// The number asked for.
        timeline: TimelineId,
        /// The highest so far.
        highest: TimelineId,
    },
    /// The feature level rose meanwhile, or the members changed.
    #[error(
        "could not raise the feature level to {level}: the level (now {found}) or the membership changed concurrently"
    )]
    Level {
        /// The level asked for.
        level: Level,
        /// The level of the cluster.
        found: Level,
    },
    /// The settings changed meanwhile.
    #[error("expected settings version {expected}, but the cluster is at version {found}")]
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
    #[error("nothing to change: already in the requested state")]
    Unchanged,
    /// Another operation is in the way.
    #[error("{0}")]
    Conflict(String),
    /// An invalid quorum recovery.
    #[error("cannot recover the quorum with only {survivor}: {why}")]
    Recovery {
        /// The intended survivor.
        survivor: MemberName,
        /// What is wrong.
        why: String,
    },
    /// The limit on revoked identities is reached.
    #[error(
        "the limit of {max} revoked identities has been reached: rotate the cluster secret, which \
         invalidates all identities, then restore the revoked names"
    )]
    Revoked {
        /// How many there may be.
        max: usize,
    },
    /// The journal has no such epoch.
    #[error("epoch {0} is not in the journal")]
    NoSuchEpoch(Epoch),
}
