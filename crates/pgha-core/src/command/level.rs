//! Which commands the members of a cluster understand at each feature level.

use super::{Command, Create, Primary, Revoke, SyncStep};
use crate::journal::Cause;
use crate::operation::{Change, Operation, Update};
use crate::settings::SettingError;
use crate::{Level, Settings};

impl Create {
    /// The feature level that the cluster begins at.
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
            Self::Operation(Operation {
                change: Change::Upgrade(step),
                ..
            }) => step.level(),
            Self::Operation(order) if matches!(order.change, Change::Drill(_)) => Level::V0_3,
            Self::Revoke(Revoke {
                cause: Cause::Expired { why: Some(_), .. },
                ..
            })
            | Self::Primary(
                Primary {
                    late_opening: Some(_),
                    ..
                }
                | Primary {
                    has_all_wal: true, ..
                },
            ) => Level::V0_4,
            Self::Synchronize(change) if change.step == SyncStep::Overridden => Level::V0_7,
            Self::RaiseLevel { .. }
            | Self::ChangeSettings(_)
            | Self::LostCommits { .. }
            | Self::Synchronize(_)
            | Self::Unconfirmed { .. }
            | Self::Source { .. }
            | Self::Notification(_)
            | Self::Notified { .. }
            | Self::Operation(_) => Level::V0_2,
            Self::Writable { .. }
            | Self::SlotMissing { .. }
            | Self::LowerLeaseCeiling { .. }
            | Self::LocalCommits { .. }
            | Self::Track(_) => Level::V0_5,
            Self::RaiseReplicationLimit(_) | Self::Part(_) => Level::V0_7,
            Self::Create(create) => create.level(),
            Self::PutMember { knows, .. } => *knows,
            Self::Bootstrap { .. }
            | Self::Revoke(_)
            | Self::Primary(_)
            | Self::Opened(_)
            | Self::Handover { .. }
            | Self::HandoverEnd { .. }
            | Self::SetSettings { .. }
            | Self::Recover(_)
            | Self::Lost { .. } => Level::V0_1,
        }
    }
}

impl Update {
    /// Converts the update to a command that every member supports. Below feature level 10
    /// there are no records, and only the change is left.
    pub fn into_command(self, level: Level) -> Option<Command> {
        match level >= Level::V0_5 {
            true => Some(Command::Track(Box::new(self))),
            false => Some(self.change?.into_command(level)),
        }
    }
}

impl Operation {
    /// Converts the operation to a command that every member supports. Below the second feature
    /// level, a change of primary does not record who requested it.
    pub fn into_command(self, level: Level) -> Command {
        match self.change {
            Change::Switchover {
                epoch,
                to,
                deadline_ms,
            } if level < Level::V0_2 => Command::Handover {
                epoch,
                target: to,
                deadline_ms,
            },
            Change::Failover(revoke) if level < Level::V0_2 => Command::Revoke(*revoke),
            change => Command::Operation(Self { change, ..self }),
        }
    }
}

impl Settings {
    /// Builds the command that turns these settings into `changed`, for a cluster at `level`.
    pub fn change_to(&self, changed: &Self, level: Level) -> Result<Command, SettingError> {
        changed.check_level(level)?;
        if level >= Level::V0_2 {
            return Ok(Command::ChangeSettings(self.resolved(changed)));
        }
        let (set, unset) = self.keys_to(changed)?;
        Ok(Command::SetSettings {
            expected_version: self.version,
            set,
            unset,
        })
    }
}
