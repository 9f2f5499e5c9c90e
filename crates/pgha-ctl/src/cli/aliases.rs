//! Command aliases from other tools, and the command to suggest after a refusal.

use clap::Subcommand;

use super::operate::{BackupCommand, MemberCommand, OperationsCommand};
use super::patronictl::EditConfigArgs;
use super::upgrade::{UpgradeArgs, UpgradeTarget};
use super::{
    Command, DsnArgs, IdentityCommand, Notation, QuorumCommand, SecretCommand, SettingsCommand,
    StatusArgs, SwitchoverArgs,
};

/// A command by any of its names.
#[derive(Debug, Subcommand)]
pub(crate) enum AnyCommand {
    #[command(flatten)]
    Own(Command),
    #[command(flatten)]
    Foreign(ForeignCommand),
}

/// Command names from other tools.
#[derive(Debug, Subcommand)]
pub(crate) enum ForeignCommand {
    /// Show all settings (alias for `settings show`).
    #[command(hide = true, alias = "spec")]
    ShowConfig,
    /// Edit the settings (alias for `settings edit`).
    #[command(hide = true)]
    EditConfig(EditConfigArgs),
    /// Show the status or a connection URI (pg_autoctl aliases).
    #[command(hide = true)]
    Show {
        #[command(subcommand)]
        command: ShowCommand,
    },
    /// Perform a switchover (pg_autoctl alias).
    #[command(hide = true)]
    Perform {
        #[command(subcommand)]
        command: PerformCommand,
    },
    /// Show the cluster status (repmgr alias).
    #[command(hide = true)]
    Cluster {
        #[command(subcommand)]
        command: ClusterCommand,
    },
}

/// `show` of pg_autoctl.
#[derive(Debug, Subcommand)]
pub(crate) enum ShowCommand {
    /// Show the cluster status (alias for `status`).
    State(StatusArgs),
    /// Print a connection URI (alias for `dsn --notation uri`).
    Uri(DsnArgs),
}

/// `perform` of pg_autoctl.
#[derive(Debug, Subcommand)]
pub(crate) enum PerformCommand {
    /// Switch over to another member (alias for `switchover`).
    Switchover(SwitchoverArgs),
}

/// `cluster` of repmgr.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the cluster status (alias for `status`).
    Show(StatusArgs),
}

impl From<AnyCommand> for Command {
    fn from(typed: AnyCommand) -> Self {
        let foreign = match typed {
            AnyCommand::Own(command) => return command,
            AnyCommand::Foreign(foreign) => foreign,
        };
        let settings = |command| Self::Settings { command };
        match foreign {
            ForeignCommand::ShowConfig => settings(SettingsCommand::Show),
            ForeignCommand::EditConfig(args) => settings(args.into()),
            ForeignCommand::Show { command } => match command {
                ShowCommand::State(args) => Self::Status(args),
                ShowCommand::Uri(mut args) => {
                    args.notation.get_or_insert(Notation::Uri);
                    Self::Dsn(args)
                }
            },
            ForeignCommand::Perform {
                command: PerformCommand::Switchover(args),
            } => Self::Switchover(args),
            ForeignCommand::Cluster {
                command: ClusterCommand::Show(args),
            } => Self::Status(args),
        }
    }
}

impl Command {
    /// Returns true if the command contacts a member.
    pub(crate) const fn needs_member(&self) -> bool {
        !matches!(
            self,
            Self::Completions { .. } | Self::Manual { .. } | Self::Version | Self::CommitStatusSql
        )
    }

    /// Returns the command to suggest when a member refuses this one; never the command itself.
    pub(crate) const fn hint_command(&self) -> &'static str {
        match self {
            Self::Status(_) | Self::Watch | Self::Top(_) | Self::Topology => "doctor",
            Self::Explain(_) => "history",
            Self::Settings { command } if !matches!(command, SettingsCommand::Show) => {
                "settings show"
            }
            Self::Backup { command } if !matches!(command, BackupCommand::List) => "backup list",
            Self::Restore(_) => "backup list",
            Self::Upgrade(UpgradeArgs { of: Some(_), .. }) => "upgrade postgres",
            Self::Secret { command } if !matches!(command, SecretCommand::Status) => {
                "secret status"
            }
            Self::Quorum { command } if !matches!(command, QuorumCommand::Show) => "quorum show",
            _ => "status",
        }
    }

    /// Returns true if the command changes something. A refused operation prints a machine-readable
    /// result; a refused query does not.
    pub(crate) const fn is_operation(&self) -> bool {
        match self {
            Self::Switchover(_)
            | Self::Failover(_)
            | Self::Restart(_)
            | Self::Work(_)
            | Self::Reinit { .. }
            | Self::AcceptCollation(_)
            | Self::Drain(_)
            | Self::Undrain(_)
            | Self::Stop(_)
            | Self::Start(_)
            | Self::Pause(_)
            | Self::Resume { .. }
            | Self::DemoteCluster(_)
            | Self::PromoteCluster(_)
            | Self::Restore(_)
            | Self::Notify { .. } => true,
            Self::Rehearse(args) => !args.last,
            Self::Apply(_) => true,
            Self::Operations { command } => {
                !matches!(command, None | Some(OperationsCommand::List))
            }
            Self::Upgrade(UpgradeArgs {
                of: Some(UpgradeTarget::Postgres(args)),
                ..
            }) => args.minor || args.to.is_some() || args.word.is_some(),
            Self::Quorum { command } => matches!(command, QuorumCommand::Recover(_)),
            Self::Settings { command } => {
                !matches!(command, SettingsCommand::Show | SettingsCommand::History)
            }
            Self::Member { command } => !matches!(command, MemberCommand::List),
            Self::Backup { command } => {
                !matches!(command, BackupCommand::List | BackupCommand::Show { .. })
            }
            Self::Identity { command } => !matches!(command, IdentityCommand::New(_)),
            Self::Secret { command } => matches!(command, SecretCommand::Rotate(_)),
            _ => false,
        }
    }
}
