//! The command line.

mod aliases;
mod credentials;
mod inspect;
pub(crate) mod operate;
mod settings;
mod time;
pub(crate) mod upgrade;

use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;

use crate::endpoint::Endpoint;
use crate::output::Output;
use aliases::AnyCommand;
use operate::{
    BackupCommand, DemoteArgs, MaintenanceCommand, MemberCommand, NameArgs, NamesArgs, OneMember,
    PauseArgs, PlanArgs, PromoteArgs, RestartArgs, RestoreArgs, StopArgs,
};

pub(crate) use credentials::{
    CredentialArgs, IdentityCommand, NewIdentityArgs, RotateArgs, SecretCommand,
};
pub(crate) use inspect::{
    BundleArgs, CheckArgs, DsnArgs, EventsArgs, Notation, PsqlArgs, StatusArgs, TargetArgs, TopArgs,
};
pub(crate) use settings::{ApplyArgs, EditArgs, FileArgs, SetArgs, SettingsCommand, parse_pair};

const EXIT_CODES: &str = "\
Exit codes: 0 done, 1 refused or failed, 2 wrong usage or not confirmed, 3 nobody reachable,
4 timed out (the outcome is unknown).

Coming from another tool:
  patronictl list, stolonctl status          -> status
  patronictl list -W, pg_autoctl watch       -> watch
  pg_autoctl show state, repmgr cluster show -> show state, cluster show: the same as status
  patronictl show-config, stolonctl spec     -> show-config, spec: the same as settings show
  patronictl edit-config                     -> edit-config: the same as settings edit
  pg_autoctl show uri                        -> show uri: the same as dsn --notation uri
  pg_autoctl perform switchover              -> perform switchover: the same as switchover";

/// Shows and changes a pgha cluster; any living member will do.
#[derive(Debug, Parser)]
#[command(name = "pgha-ctl", version, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    /// Members to ask, the next one if one is down.
    #[arg(
        long = "endpoint",
        value_name = "HOST:PORT",
        env = "PGHA_ENDPOINTS",
        default_value = "127.0.0.1:7400",
        value_delimiter = ',',
        global = true
    )]
    pub(crate) endpoints: Vec<Endpoint>,
    /// The form of the result.
    #[arg(long, short, value_enum, default_value_t, global = true)]
    pub(crate) output: Output,
    /// How long to wait for the outcome: seconds, or with a unit such as 500ms or 2m [default: 60, more for long operations].
    #[arg(long, value_name = "TIME", value_parser = parse_timeout, global = true)]
    pub(crate) timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) proof: CredentialArgs,
    #[command(subcommand)]
    pub(crate) command: AnyCommand,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show members, roles, lag, and why anything is not as it should be.
    #[command(visible_alias = "list")]
    Status(StatusArgs),
    /// The same as `status --watch`.
    Watch,
    /// Show members, lag, sessions and what is wrong now, drawn anew every second.
    Top(TopArgs),
    /// Show which member streams from which, as a tree.
    Topology,
    /// Wait until the cluster is healthy or has a primary, for at most `--timeout`.
    Wait(WaitForArgs),
    /// Make another member primary while both live; nothing is lost.
    Switchover(SwitchoverArgs),
    /// Make a member primary in the place of one that may be gone.
    Failover(FailoverArgs),
    /// Move the primary to each replica and back, and report what did not work; exit code 1 if anything did not.
    Rehearse(RehearseArgs),
    /// Go on with one member after most were lost for ever.
    Quorum {
        #[command(subcommand)]
        command: QuorumCommand,
    },
    /// Show the connection poolers of members, and how busy they are.
    Pool,
    /// List every change of primary.
    History,
    /// Show or change the settings of the whole cluster.
    Settings {
        #[command(subcommand)]
        command: SettingsCommand,
    },
    /// Make settings, tags, roles and databases as a file says; shows the difference first.
    Apply(FileArgs),
    /// Tell why the primary changed.
    Explain(ExplainArgs),
    /// Check the cluster for what is wrong or soon will be; exit code 1 if there is a problem.
    Doctor,
    /// The same as a plugin of Nagios or Icinga tells it.
    Check(CheckArgs),
    /// Open psql at the primary, or at a replica.
    Psql(PsqlArgs),
    /// List, add, remove and tag members.
    Member {
        /// What to do.
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Restart PostgreSQL of one member, or of all without an outage.
    Restart(RestartArgs),
    #[command(flatten)]
    Work(MaintenanceCommand),
    /// Replace a replica's data by a copy.
    #[command(visible_alias = "rebuild")]
    Reinit(OneMember),
    /// Let a member become primary despite a collation mismatch, and list the indexes to rebuild.
    #[command(alias = "accept-sorting")]
    AcceptCollation(OneMember),
    /// Prepare a member for work on its host: it serves nothing that another member can serve.
    Drain(NameArgs),
    /// Put a drained member back to work.
    Undrain(NameArgs),
    /// Stop PostgreSQL of members until `start`.
    #[command(alias = "fence")]
    Stop(StopArgs),
    /// Start PostgreSQL that was stopped.
    #[command(alias = "unfence")]
    Start(NamesArgs),
    /// Turn automatic changes of primary off.
    Pause(PauseArgs),
    /// Turn automatic changes of primary on again.
    Resume {
        /// Taken as by every order; nothing is asked.
        #[arg(long, short)]
        yes: bool,
    },
    /// Let the whole cluster follow another one, or a plain server, as its standby.
    DemoteCluster(DemoteArgs),
    /// Let a standby cluster choose a primary of its own.
    PromoteCluster(PromoteArgs),
    /// List what operators ordered, and who did.
    Events(EventsArgs),
    /// List, make and try backups.
    Backup {
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Go back to the data of an earlier time: a replica restores it beside its own, you look, and decide.
    Restore(RestoreArgs),
    /// Write what a bug report needs into one archive, without secrets.
    Bundle(BundleArgs),
    /// Notifications by mail, chat, pager, webhook and script.
    Notify {
        #[command(subcommand)]
        command: NotifyCommand,
    },
    /// Print connection strings for applications.
    Dsn(DsnArgs),
    /// Print the SQL of the functions that tell a client whether its last commit counts.
    CommitStatusSql,
    /// Make and revoke identities for people and programs, where the cluster has a secret.
    Identity {
        #[command(subcommand)]
        command: IdentityCommand,
    },
    /// Replace the cluster's secret, or show which one each member has.
    Secret {
        #[command(subcommand)]
        command: SecretCommand,
    },
    /// Say which member gets the new version of pgha next, or change the major version of PostgreSQL.
    Upgrade(upgrade::UpgradeArgs),
    /// Print a completion script.
    Completions {
        /// The shell that is to complete.
        shell: Shell,
    },
    /// Write the manual pages of all commands to a directory, for packages.
    #[command(hide = true)]
    Manual {
        /// Where to.
        directory: std::path::PathBuf,
    },
    /// Print the version.
    Version,
}

/// After the loss of the quorum.
#[derive(Debug, Subcommand)]
pub(crate) enum QuorumCommand {
    /// Show what one member has, and whether it could go on alone; changes nothing.
    Show,
    /// Go on with the one member at --endpoint alone, where most are lost for ever.
    Recover(RecoverArgs),
}

/// The recovery of a lost quorum.
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// The id of the cluster, as `quorum show` and `status --output json` have it.
    #[arg(long, value_name = "CLUSTER_ID")]
    pub(crate) confirm: String,
    /// Do it even if another member answers and has more data: that is given up.
    #[arg(long)]
    pub(crate) allow_data_loss: bool,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

/// Notifications.
#[derive(Debug, Subcommand)]
pub(crate) enum NotifyCommand {
    /// Send a test message to each target; exit code 1 if one does not arrive.
    Test,
}

/// What to wait for.
#[derive(Debug, Args)]
pub(crate) struct WaitForArgs {
    /// What the cluster has to reach.
    #[arg(value_enum, default_value_t)]
    pub(crate) goal: Goal,
    /// Another member than this one has to be primary.
    #[arg(long, value_name = "NAME")]
    pub(crate) not: Option<String>,
}

/// A state of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, clap::ValueEnum)]
pub(crate) enum Goal {
    /// A primary serves, and every other member replicates and votes.
    #[default]
    Healthy,
    /// A primary serves.
    Primary,
}

/// Whether to ask before a change, and to wait after it.
#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Leave as soon as a member has taken the order.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// Whether to ask what would happen, and to change nothing.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct DryRun {
    /// Only say whether it is possible; nothing is changed.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// A planned change of primary.
#[derive(Debug, Args)]
pub(crate) struct SwitchoverArgs {
    /// The next primary; the best replica if left out.
    #[arg(long, value_name = "NAME")]
    pub(crate) to: Option<String>,
    #[command(flatten)]
    pub(crate) plan: PlanArgs,
    #[command(flatten)]
    pub(crate) dry: DryRun,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

/// A rehearsal of the failover.
#[derive(Debug, Args)]
pub(crate) struct RehearseArgs {
    /// Only show the report of the last one.
    #[arg(long)]
    pub(crate) last: bool,
    /// Return once it has begun.
    #[arg(long, conflicts_with = "last")]
    pub(crate) no_wait: bool,
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// A forced change of primary.
#[derive(Debug, Args)]
pub(crate) struct FailoverArgs {
    /// The next primary.
    #[arg(long, value_name = "NAME")]
    pub(crate) to: String,
    /// Do it even if more committed data is lost than the settings allow.
    #[arg(long)]
    pub(crate) allow_data_loss: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

/// Which change to explain.
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// The epoch that it began; the last one if left out.
    #[arg(long, value_name = "N")]
    pub(crate) epoch: Option<u64>,
}

/// A day is practically unlimited, and cannot overflow deadline arithmetic.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let span = time::parse_span(text)?;
    if span > TIMEOUT_MAX {
        return Err(format!("`{text}` is more than a day"));
    }
    Ok(span)
}

#[cfg(test)]
mod tests;
