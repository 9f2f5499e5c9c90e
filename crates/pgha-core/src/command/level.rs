//! Which commands the members of a cluster understand at each feature level.

use super::{Command, Create, SyncStep};
use crate::Level;

impl Create {
    /// The feature level that the cluster begins at. Stored logs replay by this rule, so it may be
    /// below [`Level::OLDEST`], and then rises before there is a primary.
    pub(crate) fn level(&self) -> Level {
        let least = match self.adopted {
            _ if self.source.is_some() => Level::V0_6,
            Some(_) => Level::V0_2,
            None => Level::V0_1,
        };
        let newest = self.settings.highest_level_key();
        newest.map_or(least, |(level, _)| level.max(least))
    }
}

impl Command {
    /// The lowest feature level at which members may be sent the command.
    pub fn level(&self) -> Level {
        match self {
            Self::Synchronize(change) if change.step == SyncStep::Overridden => Level::V0_7,
            Self::RaiseReplicationLimit(_) | Self::Part(_) => Level::V0_7,
            Self::Create(create) => create.level(),
            Self::Bootstrap { .. }
            | Self::Revoke(_)
            | Self::Primary(_)
            | Self::Opened(_)
            | Self::Writable { .. }
            | Self::Handover { .. }
            | Self::HandoverEnd { .. }
            | Self::RaiseLevel { .. }
            | Self::ChangeSettings(_)
            | Self::SetSettings { .. }
            | Self::PutMember { .. }
            | Self::Operation(_)
            | Self::Track(_)
            | Self::Recover(_)
            | Self::Lost { .. }
            | Self::LostCommits { .. }
            | Self::Synchronize(_)
            | Self::Unconfirmed { .. }
            | Self::LocalCommits { .. }
            | Self::Source { .. }
            | Self::SlotMissing { .. }
            | Self::LowerLeaseCeiling { .. }
            | Self::Notification(_)
            | Self::Notified { .. } => Level::OLDEST,
        }
    }
}
