//! The arguments of operations on members, backups and standby clusters.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use jiff::Timestamp;
use pgha_pgbackrest::Target;
use pgha_proto::v1::maintain_request::What;

use super::time::{parse_span, parse_time};
use super::{DryRun, SlotLoss, WaitArgs, parse_pair};

/// Members.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List members with their roles and tags.
    List,
    /// Allow a new member to join the cluster.
    ///
    /// Then start the member under this name with `pgha run --join`.
    Add(NameArgs),
    /// Remove a member from the cluster permanently.
    ///
    /// Its data is left on its host.
    Remove(RemoveArgs),
    /// Set a member's tags, such as priority=0.
    Set(TagArgs),
}

/// PostgreSQL maintenance on one member or all.
#[derive(Debug, Subcommand)]
pub(crate) enum MaintenanceCommand {
    /// Reload the PostgreSQL configuration on one member or all.
    Reload(OneOrAll),
    /// Run a checkpoint on one member or all.
    ///
    /// This shortens a subsequent restart or switchover.
    Checkpoint(OneOrAll),
    /// Check for corrupt pages (scrub) on one member or all.
    ///
    /// Reads every page now. Exits with code 1 if any page is corrupt.
    Verify(OneOrAll),
}

impl MaintenanceCommand {
    /// Returns the maintenance operation and the members that it applies to.
    pub(crate) fn into_parts(self) -> (What, OneOrAll) {
        match self {
            Self::Reload(members) => (What::Reload, members),
            Self::Checkpoint(members) => (What::Checkpoint, members),
            Self::Verify(members) => (What::Verify, members),
        }
    }
}

/// Which members.
#[derive(Debug, Args)]
pub(crate) struct OneOrAll {
    /// Member name [default: all members].
    #[arg(value_name = "NAME")]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

/// One member.
#[derive(Debug, Args)]
pub(crate) struct NameArgs {
    /// Member name.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Accepted for consistency; this command never prompts.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// Arguments of `drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Member name.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Do not prompt before a switchover. Without a terminal, there is no prompt either.
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
    #[command(flatten)]
    pub(crate) slots: SlotLoss,
}

/// Subcommands of `operations`.
#[derive(Debug, Subcommand)]
pub(crate) enum OperationsCommand {
    /// List the running and the recent operations (the default).
    List,
    /// Show the progress of an operation, and exit with its outcome.
    Follow {
        /// Operation ID, as shown by `operations list`.
        id: String,
    },
    /// Stop an operation. What it has already done stays done.
    Cancel {
        /// Operation ID, as shown by `operations list`.
        id: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
}

/// Arguments of `member remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    pub(crate) slots: SlotLoss,
    /// Member name.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// Tags to set.
#[derive(Debug, Args)]
pub(crate) struct TagArgs {
    /// Member name.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Tags to set: priority, no_load_balance, no_sync, clone_from, replicate_from, no_fallback,
    /// apply_delay, site. An empty value, as in `site=`, removes the tag.
    #[arg(value_name = "KEY=VALUE", value_parser = parse_pair, required = true)]
    pub(crate) tags: Vec<(String, String)>,
    /// Accepted for consistency; this command never prompts.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// A pause.
#[derive(Debug, Args)]
pub(crate) struct PauseArgs {
    /// Resume automatically after this time, for example 2h.
    #[arg(long = "for", value_name = "TIME", value_parser = parse_span)]
    pub(crate) span: Option<std::time::Duration>,
    /// Accepted for consistency; this command never prompts.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// What to restart.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct RestartArgs {
    /// Member name.
    #[arg(value_name = "NAME", required_unless_present_any = ["rolling", "pending", "sidecars"])]
    pub(crate) name: Option<String>,
    /// Restart all members: replicas first, then a switchover, then the old primary.
    #[arg(long, conflicts_with = "name")]
    pub(crate) rolling: bool,
    /// Like --rolling, but only for members with a restart pending for new settings or binaries.
    #[arg(long, conflicts_with = "name")]
    pub(crate) pending: bool,
    /// Restart the sidecars one at a time, to apply a changed member configuration. PostgreSQL keeps
    /// running on the replicas, and the primary switches over.
    #[arg(long, conflicts_with_all = ["name", "rolling", "pending", "in_place", "no_wait", "allow_slot_loss"])]
    pub(crate) sidecars: bool,
    /// Restart the primary without a switchover. This interrupts writes for longer, but preserves
    /// unlogged tables.
    #[arg(long)]
    pub(crate) in_place: bool,
    #[command(flatten)]
    pub(crate) slots: SlotLoss,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// An operation on one member that requires confirmation.
#[derive(Debug, Args)]
pub(crate) struct OneMember {
    /// Member name.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// Which members to stop or start.
#[derive(Debug, Args)]
pub(crate) struct NamesArgs {
    /// Member names.
    #[arg(value_name = "NAME", required_unless_present = "all")]
    pub(crate) names: Vec<String>,
    /// All members, starting with the primary.
    #[arg(long, conflicts_with = "names")]
    pub(crate) all: bool,
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// Arguments of `stop` and `start`.
#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    #[command(flatten)]
    pub(crate) members: NamesArgs,
    /// Return as soon as the request is accepted.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// When a switchover is to begin.
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    /// Schedule the switchover for this time, for example 2027-01-31T03:00 or 03:00; the time zone
    /// defaults to this host's.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "allow_slot_loss")]
    pub(crate) at: Option<Timestamp>,
    /// Cancel a switchover scheduled with --at.
    #[arg(long, conflicts_with_all = ["at", "to"])]
    pub(crate) cancel: bool,
}

/// Arguments of `demote-cluster`.
#[derive(Debug, Args)]
pub(crate) struct DemoteArgs {
    /// Read-write address of the source cluster or server; list several in case one is down.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    pub(crate) source: Vec<String>,
    /// Role on the source with the REPLICATION privilege.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: String,
    /// File containing the role's password; otherwise it is read from PGHA_SOURCE_PASSWORD.
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Use one replication slot per member on the source, to retain WAL while a member is down.
    #[arg(long)]
    pub(crate) slots: bool,
    /// Require TLS for connections to the source.
    #[arg(long)]
    pub(crate) require_tls: bool,
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// Arguments of `promote-cluster`.
#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    /// Assert that the source no longer accepts writes, when pgha cannot verify this.
    #[arg(long)]
    pub(crate) source_is_down: bool,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// Backups.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// List the backups in the repository and the recovery window.
    List,
    /// Show the details of a backup.
    Show {
        /// Backup label, as shown by `backup list` [default: the latest backup].
        #[arg(value_name = "LABEL")]
        label: Option<String>,
    },
    /// Take a backup now.
    ///
    /// --timeout does not cancel the backup.
    Now(BackupArgs),
    /// Check that WAL archiving works.
    ///
    /// Writes WAL and verifies that it reaches the repository.
    Check,
    /// Run a test restore of the latest backup.
    ///
    /// The member you connect to restores the backup alongside its own data, reads it, then deletes
    /// the restored copy.
    Prove,
}

/// Arguments of `restore`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct RestoreArgs {
    /// Recovery target: a time such as 18:00 or `2026-12-24 18:00`, a WAL position (LSN), a backup
    /// label or a restore point name.
    #[arg(long, value_name = "TARGET", required = true, value_parser = str::parse::<Target>)]
    pub(crate) to: Option<Target>,
    /// Timeline to recover along, such as one abandoned by an earlier point-in-time recovery
    /// [default: the latest].
    #[arg(long, value_name = "NUMBER")]
    pub(crate) timeline: Option<u32>,
    /// Replica to restore on [default: the first replica].
    #[arg(long, value_name = "NAME")]
    pub(crate) on: Option<String>,
    #[command(subcommand)]
    pub(crate) word: Option<RestoreCommand>,
}

/// Subcommands of `restore`.
#[derive(Debug, Subcommand)]
pub(crate) enum RestoreCommand {
    /// Switch the cluster to the restored data, losing all later writes.
    Accept {
        /// Do not prompt for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    /// Discard the restored data and keep the current data.
    Cancel,
}

/// Arguments of `backup now`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// Backup type [default: the type that the schedule would choose].
    #[arg(long, value_enum)]
    pub(crate) kind: Option<BackupKind>,
    /// Apply the retention policy again, also to another history that the repository has.
    #[arg(long)]
    pub(crate) resume_expiry: bool,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

/// How much a backup copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum BackupKind {
    /// All data.
    Full,
    /// Changes since the last full backup.
    #[value(alias = "diff")]
    Differential,
    /// Changes since the last backup of any type.
    #[value(alias = "incr")]
    Incremental,
}

impl BackupKind {
    /// The name used in requests to members.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Differential => "differential",
            Self::Incremental => "incremental",
        }
    }
}
