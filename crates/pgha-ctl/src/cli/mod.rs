//! The command line.

mod aliases;
mod credentials;
mod groups;
mod inspect;
pub(crate) mod operate;
pub(crate) mod patronictl;
mod settings;
mod time;
pub(crate) mod upgrade;

use std::time::Duration;

use clap::{Args, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;

use crate::endpoint::Endpoint;
use crate::output::Output;
use aliases::AnyCommand;
use operate::{
    BackupCommand, DemoteArgs, DrainArgs, MaintenanceCommand, MemberCommand, NameArgs, OneMember,
    OperationsCommand, PauseArgs, PlanArgs, PromoteArgs, RestartArgs, RestoreArgs, StopArgs,
};

pub(crate) use credentials::{
    CredentialArgs, IdentityCommand, NewIdentityArgs, RotateArgs, SecretCommand,
};
pub(crate) use inspect::{
    BundleArgs, CheckArgs, DsnArgs, EventsArgs, Notation, PsqlArgs, StatusArgs, TargetArgs, TopArgs,
};
pub(crate) use settings::{ApplyArgs, EditArgs, FileArgs, SetArgs, SettingsCommand, parse_pair};

const EXIT_CODES: &str = "\
Exit codes: 0 success, 1 refused or failed, 2 usage error or not confirmed, 3 no member reachable,
4 timed out (the outcome is unknown).

Coming from another tool:
  patronictl list, stolonctl status          -> status
  patronictl list -W, pg_autoctl watch       -> watch
  pg_autoctl show state, repmgr cluster show -> show state, cluster show: same as status
  patronictl show-config, stolonctl spec     -> show-config, spec: same as settings show
  patronictl edit-config                     -> edit-config: same as settings edit
  pg_autoctl show uri                        -> show uri: same as dsn --notation uri
  pg_autoctl perform switchover              -> perform switchover: same as switchover";

/// Inspect and manage a pgha cluster through any running member.
#[derive(Debug, Parser)]
#[command(name = "pgha-ctl", version, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    /// Members to connect to; if one is down, the next is tried.
    #[arg(
        long = "endpoint",
        value_name = "HOST:PORT",
        env = "PGHA_ENDPOINTS",
        default_value = "127.0.0.1:7400",
        value_delimiter = ',',
        global = true
    )]
    pub(crate) endpoints: Vec<Endpoint>,
    /// Output format.
    #[arg(
        long,
        short,
        alias = "format",
        value_enum,
        default_value_t,
        global = true
    )]
    pub(crate) output: Output,
    /// How long to wait for the result, in seconds or with a unit such as 500ms or 2m
    /// [default: 60, more for long operations].
    #[arg(long, value_name = "TIME", value_parser = parse_timeout, global = true)]
    pub(crate) timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) proof: CredentialArgs,
    #[command(subcommand)]
    pub(crate) command: AnyCommand,
}

impl Cli {
    /// Parses the arguments of this process.
    pub(crate) fn from_arguments() -> Result<Self, clap::Error> {
        let mut command = groups::command();
        if std::env::args_os().len() == 1 {
            // clap would list all commands on one line if PGHA_ENDPOINTS is set.
            eprint!("{}", command.render_help());
            std::process::exit(2);
        }
        Self::from_arg_matches(&command.try_get_matches()?)
    }
}

/// The subcommand to run.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show members, roles, replication lag and problems.
    #[command(visible_alias = "list")]
    Status(StatusArgs),
    /// Show the status whenever it changes (same as `status --watch`).
    Watch,
    /// Show a live view of members, lag, sessions and problems.
    ///
    /// Refreshes every second by default.
    Top(TopArgs),
    /// Show the replication topology as a tree.
    Topology,
    /// Wait until the cluster is healthy or has a primary.
    ///
    /// Waits for at most `--timeout`.
    Wait(WaitForArgs),
    /// Switch over to another member without data loss.
    ///
    /// Both the current primary and the new one must be running.
    Switchover(SwitchoverArgs),
    /// Force a failover to a member, even if the primary is down.
    Failover(FailoverArgs),
    /// Run a failover drill.
    ///
    /// Switches over to each replica and back, and reports any failures. Exits with code 1 if
    /// anything failed.
    Rehearse(RehearseArgs),
    /// Recover from a permanent loss of quorum.
    ///
    /// Continues with a single member after a majority of the members is permanently lost.
    Quorum {
        #[command(subcommand)]
        command: QuorumCommand,
    },
    /// Show the connection poolers (PgBouncer) and their load.
    Pool,
    /// List past failovers and switchovers.
    History,
    /// Show or change cluster-wide settings.
    Settings {
        #[command(subcommand)]
        command: SettingsCommand,
    },
    /// Apply settings, tags, roles and databases from a file.
    ///
    /// Shows the differences first.
    Apply(FileArgs),
    /// Explain why a failover or switchover happened.
    Explain(ExplainArgs),
    /// Check the cluster for current and upcoming problems.
    ///
    /// Exits with code 1 if there is a problem.
    Doctor,
    /// Run the `doctor` checks as a Nagios or Icinga plugin.
    Check(CheckArgs),
    /// Connect to the primary or a replica with psql.
    Psql(PsqlArgs),
    /// List, add, remove and tag members.
    Member {
        /// The subcommand to run.
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Restart PostgreSQL on one member, or do a rolling restart.
    ///
    /// A rolling restart covers all members without an outage.
    Restart(RestartArgs),
    #[command(flatten)]
    Work(MaintenanceCommand),
    /// Reinitialize (re-clone) a replica, replacing its data.
    #[command(visible_alias = "rebuild")]
    Reinit {
        #[command(flatten)]
        member: OneMember,
        /// Overwrite the data with what differs in the last backup, instead of making a second copy. The old data is lost.
        #[arg(long)]
        in_place: bool,
    },
    /// Allow a member to become primary despite a collation mismatch.
    ///
    /// Also lists the indexes to rebuild.
    AcceptCollation(OneMember),
    /// Drain a member for host maintenance.
    ///
    /// A drained member serves no traffic that another member can serve. Draining the primary
    /// causes a switchover.
    Drain(DrainArgs),
    /// Return a drained member to service.
    Undrain(NameArgs),
    /// Stop PostgreSQL on one or more members.
    ///
    /// It stays stopped until you run `start`.
    Stop(StopArgs),
    /// Start PostgreSQL on stopped members.
    Start(StopArgs),
    /// Pause automatic failover (maintenance mode).
    Pause(PauseArgs),
    /// Resume automatic failover.
    Resume {
        /// Accepted for consistency; this command never prompts.
        #[arg(long, short)]
        yes: bool,
    },
    /// Demote this cluster to a standby cluster.
    ///
    /// It then replicates from another cluster or from a standalone PostgreSQL server.
    DemoteCluster(DemoteArgs),
    /// Promote a standby cluster so that it elects its own primary.
    PromoteCluster(PromoteArgs),
    /// Show the audit log of operations and who requested them.
    Events(EventsArgs),
    /// List, follow and cancel operations.
    Operations {
        #[command(subcommand)]
        command: Option<OperationsCommand>,
    },
    /// List, take and test backups.
    Backup {
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Restore to a point in time (PITR).
    ///
    /// A replica restores the data alongside its own. Inspect the result, then run `restore accept`
    /// or `restore cancel`.
    Restore(RestoreArgs),
    /// Create a support bundle for a bug report.
    ///
    /// Writes a single archive, with secrets redacted.
    Bundle(BundleArgs),
    /// Test email, chat, pager, webhook and script notifications.
    Notify {
        #[command(subcommand)]
        command: NotifyCommand,
    },
    /// Print connection strings for applications.
    Dsn(DsnArgs),
    /// Print the SQL for the commit status functions.
    ///
    /// A client calls these functions to find out whether its last commit took effect.
    CommitStatusSql,
    /// Create and revoke identities for operators and applications.
    ///
    /// Applies to clusters that have a secret.
    Identity {
        #[command(subcommand)]
        command: IdentityCommand,
    },
    /// Rotate the cluster secret, or show which one each member has.
    Secret {
        #[command(subcommand)]
        command: SecretCommand,
    },
    /// Upgrade PostgreSQL, or check a rolling upgrade of pgha.
    ///
    /// `upgrade --check` shows which member to upgrade pgha on next. `upgrade postgres` changes the
    /// PostgreSQL version.
    Upgrade(upgrade::UpgradeArgs),
    /// Print a shell completion script.
    Completions {
        /// Shell to generate the script for.
        shell: Shell,
    },
    /// Write man pages for all commands to a directory, for packaging.
    #[command(hide = true)]
    Manual {
        /// Output directory.
        directory: std::path::PathBuf,
    },
    /// Print the version.
    Version,
}

/// Subcommands of `quorum`.
#[derive(Debug, Subcommand)]
pub(crate) enum QuorumCommand {
    /// Show one member's state and whether it could continue alone.
    ///
    /// Changes nothing.
    Show,
    /// Force a new quorum from a single surviving member.
    ///
    /// The cluster continues with only the member at --endpoint. Use this when a majority of the
    /// members is permanently lost.
    Recover(RecoverArgs),
}

/// The recovery of a lost quorum.
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Cluster ID, as shown by `quorum show` and `status --output json`.
    #[arg(long, value_name = "CLUSTER_ID")]
    pub(crate) confirm: String,
    /// Proceed even if another reachable member has more data; that data is lost.
    #[arg(long)]
    pub(crate) allow_data_loss: bool,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

/// Notifications.
#[derive(Debug, Subcommand)]
pub(crate) enum NotifyCommand {
    /// Send a test notification to each target.
    ///
    /// Exits with code 1 if any delivery fails.
    Test,
}

/// What to wait for.
#[derive(Debug, Args)]
pub(crate) struct WaitForArgs {
    /// Cluster state to wait for.
    #[arg(value_enum, default_value_t)]
    pub(crate) goal: Goal,
    /// Also wait until a member other than this one is primary.
    #[arg(long, value_name = "NAME")]
    pub(crate) not: Option<String>,
}

/// A state of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, clap::ValueEnum)]
pub(crate) enum Goal {
    /// A primary is accepting writes, and every other member is replicating and voting.
    #[default]
    Healthy,
    /// A primary is accepting writes.
    Primary,
}

/// Whether to ask before a change, and to wait after it.
#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Return as soon as the request is accepted.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// The `--dry-run` flag.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct DryRun {
    /// Check whether the operation is possible, without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// The `--allow-slot-loss` flag.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct SlotLoss {
    /// Switch over even if the new primary has no usable copy of a declared replication slot. The
    /// slot's consumer then misses changes.
    #[arg(long)]
    pub(crate) allow_slot_loss: bool,
}

/// A planned change of primary.
#[derive(Debug, Args)]
pub(crate) struct SwitchoverArgs {
    /// Member to promote [default: the best replica].
    #[arg(long, value_name = "NAME")]
    pub(crate) to: Option<String>,
    #[command(flatten)]
    pub(crate) plan: PlanArgs,
    #[command(flatten)]
    pub(crate) slots: SlotLoss,
    #[command(flatten)]
    pub(crate) dry: DryRun,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

/// Arguments of `rehearse`.
#[derive(Debug, Args)]
pub(crate) struct RehearseArgs {
    /// Show the report of the last drill instead of running one.
    #[arg(long)]
    pub(crate) last: bool,
    #[command(flatten)]
    pub(crate) slots: SlotLoss,
    /// Return as soon as the drill has started.
    #[arg(long, conflicts_with = "last")]
    pub(crate) no_wait: bool,
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// A forced change of primary.
#[derive(Debug, Args)]
pub(crate) struct FailoverArgs {
    /// Member to promote.
    #[arg(long, value_name = "NAME")]
    pub(crate) to: String,
    /// Proceed even if more committed data would be lost than the settings allow.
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
    /// Epoch that the failover or switchover started [default: the latest].
    #[arg(long, value_name = "N")]
    pub(crate) epoch: Option<u64>,
}

/// A day is practically unlimited, and cannot overflow deadline arithmetic.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let span = time::parse_span(text)?;
    if span > TIMEOUT_MAX {
        return Err(format!("`{text}` exceeds the maximum of 24h"));
    }
    Ok(span)
}

#[cfg(test)]
mod tests;
