//! The arguments of operations on members, backups and standby clusters.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use jiff::Timestamp;
use pgha_pgbackrest::Target;
use pgha_proto::v1::maintain_request::What;

use super::time::{parse_span, parse_time};
use super::{DryRun, WaitArgs, parse_pair};

/// Members.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List members with their roles and tags.
    List,
    /// Let a new member of this name join: start it with `pgha run --join`.
    Add(NameArgs),
    /// Take a member out of the cluster for good; its data stays on its host.
    Remove(RemoveArgs),
    /// Set tags of a member, such as priority=0.
    Set(TagArgs),
}

/// Work on PostgreSQL of one member, or of all.
#[derive(Debug, Subcommand)]
pub(crate) enum MaintenanceCommand {
    /// Have PostgreSQL read its configuration again, on one member or all.
    Reload(OneOrAll),
    /// Have PostgreSQL write everything to disk, on one member or all: a restart or switchover after it is short.
    Checkpoint(OneOrAll),
    /// Read every page now to find damaged ones, on one member or all; it ends with 1 if there are any.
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
    /// The member; all if left out.
    #[arg(value_name = "NAME")]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

/// One member.
#[derive(Debug, Args)]
pub(crate) struct NameArgs {
    /// The member.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Taken as by every order; nothing is asked.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// A member to take out.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// The member.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// Tags to set.
#[derive(Debug, Args)]
pub(crate) struct TagArgs {
    /// The member.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Tags with their new values: priority, no_load_balance, no_sync, clone_from, replicate_from, no_fallback, apply_delay, site. Nothing takes one away: site=.
    #[arg(value_name = "KEY=VALUE", value_parser = parse_pair, required = true)]
    pub(crate) tags: Vec<(String, String)>,
    /// Taken as by every order; nothing is asked.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// A pause.
#[derive(Debug, Args)]
pub(crate) struct PauseArgs {
    /// End it by itself after this time, for example 2h.
    #[arg(long = "for", value_name = "TIME", value_parser = parse_span)]
    pub(crate) span: Option<std::time::Duration>,
    /// Taken as by every order; nothing is asked.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// What to restart.
#[derive(Debug, Args)]
pub(crate) struct RestartArgs {
    /// The member.
    #[arg(value_name = "NAME", required_unless_present_any = ["rolling", "pending"])]
    pub(crate) name: Option<String>,
    /// Every member: replicas first, then a switchover, then the old primary.
    #[arg(long, conflicts_with = "name")]
    pub(crate) rolling: bool,
    /// The same for those members alone whose settings or binaries wait for a restart.
    #[arg(long, conflicts_with = "name")]
    pub(crate) pending: bool,
    /// Restart the primary where it is, which interrupts writes for longer than a switchover and keeps unlogged tables.
    #[arg(long)]
    pub(crate) in_place: bool,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// Work on one member that needs a yes.
#[derive(Debug, Args)]
pub(crate) struct OneMember {
    /// The member.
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
    /// The members.
    #[arg(value_name = "NAME", required_unless_present = "all")]
    pub(crate) names: Vec<String>,
    /// All of them, the primary first.
    #[arg(long, conflicts_with = "names")]
    pub(crate) all: bool,
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// Which members to stop.
#[derive(Debug, Args)]
pub(crate) struct StopArgs {
    #[command(flatten)]
    pub(crate) members: NamesArgs,
    /// Leave as soon as a member has taken the order.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// When a switchover is to begin.
#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    /// Begin at this time, for example 2027-01-31T03:00 or 03:00; without a zone it is this host's local time.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub(crate) at: Option<Timestamp>,
    /// Give up what was planned with --at.
    #[arg(long, conflicts_with_all = ["at", "to"])]
    pub(crate) cancel: bool,
}

/// What the cluster is to follow.
#[derive(Debug, Args)]
pub(crate) struct DemoteArgs {
    /// The read-write port of the other cluster or server; several, where one may be down.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    pub(crate) source: Vec<String>,
    /// A role there that may replicate.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: String,
    /// The file with its password; otherwise PGHA_SOURCE_PASSWORD has it.
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// The source keeps WAL for members that are away, by a slot for each.
    #[arg(long)]
    pub(crate) slots: bool,
    /// Log in there by TLS alone.
    #[arg(long)]
    pub(crate) require_tls: bool,
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// The end of a standby cluster.
#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    /// You know that the source takes no writes any more, although it cannot say so.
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
    /// List the backups in the repository, and from when on one can go back.
    List,
    /// Show one backup, the last one if none is named.
    Show {
        /// Its label, as `list` has it.
        #[arg(value_name = "LABEL")]
        label: Option<String>,
    },
    /// Make a backup now; --timeout does not end it.
    Now(BackupArgs),
    /// Write WAL and see that it reaches the repository.
    Check,
    /// Restore the last backup beside the data of the member that is asked, read it and throw it away.
    Prove,
}

/// To an earlier time.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct RestoreArgs {
    /// A time such as 18:00 or `2026-12-24 18:00`, a position in the WAL, a backup's label, or the name of a restore point.
    #[arg(long, value_name = "TARGET", required = true, value_parser = str::parse::<Target>)]
    pub(crate) to: Option<Target>,
    /// What the cluster had before it went back in time: the timeline that it left. The newest one if left out.
    #[arg(long, value_name = "NUMBER")]
    pub(crate) timeline: Option<u32>,
    /// The replica that restores; the first one if left out.
    #[arg(long, value_name = "NAME")]
    pub(crate) on: Option<String>,
    #[command(subcommand)]
    pub(crate) word: Option<RestoreCommand>,
}

/// What becomes of restored data.
#[derive(Debug, Subcommand)]
pub(crate) enum RestoreCommand {
    /// Go on with it: all that was written later is lost.
    Accept {
        /// Do not ask.
        #[arg(long, short)]
        yes: bool,
    },
    /// Give it up, and go on with the data as it is.
    #[command(alias = "back")]
    Cancel,
}

/// What to copy.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// How much to copy; what the schedule would choose if left out.
    #[arg(long, value_enum)]
    pub(crate) kind: Option<BackupKind>,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

/// How much a backup copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum BackupKind {
    /// Everything.
    Full,
    /// What has changed since the last full one.
    #[value(alias = "diff")]
    Differential,
    /// What has changed since the last one.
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
