//! The arguments of `upgrade`.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};

use super::inspect::size;
use super::time::parse_span;

/// A rollout of a new version.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct UpgradeArgs {
    /// Show which member to upgrade pgha on next. Changes nothing: install the binaries with each
    /// host's package manager.
    #[arg(long, required = true)]
    pub(crate) check: bool,
    #[command(subcommand)]
    pub(crate) of: Option<UpgradeTarget>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeTarget {
    /// Upgrade PostgreSQL to a new minor or major version.
    ///
    /// Without options, shows the progress of a major upgrade.
    Postgres(PostgresArgs),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target").args(["to", "minor"]))]
pub(crate) struct PostgresArgs {
    /// Major version to upgrade to.
    #[arg(long, value_name = "VERSION")]
    pub(crate) to: Option<u32>,
    /// Restart the members with the minor version that is installed on their hosts, replicas first.
    #[arg(long, conflicts_with_all = ["rehearse", "on", "no_wait"])]
    pub(crate) minor: bool,
    /// With --minor: switch over even if the new primary has no usable copy of a declared
    /// replication slot.
    #[arg(long, requires = "minor")]
    pub(crate) allow_slot_loss: bool,
    /// Test the upgrade on a copy, without the cutover, and print a report. Schema changes are
    /// rejected while it runs.
    #[arg(long, requires = "to")]
    pub(crate) rehearse: bool,
    /// How long --rehearse replicates changes from the primary [default: 30s].
    #[arg(long, value_name = "TIME", requires = "rehearse", conflicts_with = "in_place", value_parser = parse_wait)]
    pub(crate) follow: Option<Duration>,
    /// Check whether the operation is possible, without changing anything.
    #[arg(long, requires = "target", conflicts_with = "rehearse")]
    pub(crate) dry_run: bool,
    /// Upgrade without logical replication: clients wait for pg_upgrade, and rollback is not
    /// possible. With --minor: restart without a switchover.
    #[arg(long, requires = "target")]
    pub(crate) in_place: bool,
    /// Build the shadow instances now, and leave the cutover to `upgrade postgres cutover`.
    #[arg(long, requires = "to", conflicts_with = "rehearse")]
    pub(crate) defer_cutover: bool,
    /// Member that converts the data and becomes primary [default: a replica].
    #[arg(long, value_name = "NAME", requires = "to")]
    pub(crate) on: Option<String>,
    /// Do not prompt for confirmation.
    #[arg(long, short, global = true)]
    pub(crate) yes: bool,
    /// Return as soon as the request is accepted.
    #[arg(long, global = true)]
    pub(crate) no_wait: bool,
    /// How to compare the rows of large tables [default: checksum].
    #[arg(long, value_name = "METHOD", global = true, value_parser = ["checksum", "sample", "count"])]
    pub(crate) large_tables: Option<String>,
    /// Size at which a table counts as large [default: 1GiB].
    #[arg(long, value_name = "SIZE", global = true, value_parser = size)]
    pub(crate) large_from: Option<u64>,
    /// Maximum bytes per second that the comparison reads on each server; 0 for no limit
    /// [default: 100MiB].
    #[arg(long, value_name = "SIZE", global = true, value_parser = parse_rate)]
    pub(crate) compare_rate: Option<u64>,
    /// Proceed although this object differs between the versions. The comparison prints the name;
    /// a final * matches any text. Can be repeated.
    #[arg(long, value_name = "NAME", global = true)]
    pub(crate) accept_difference: Vec<String>,
    /// How long each step waits for transactions that are open on the primary [default: 30m].
    #[arg(long, value_name = "TIME", global = true, value_parser = parse_wait)]
    pub(crate) transaction_wait: Option<Duration>,
    #[command(subcommand)]
    pub(crate) word: Option<PostgresCommand>,
}

#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum PostgresCommand {
    /// Compare the versions and cut over, after --defer-cutover.
    Cutover,
    /// Roll back to the old major version.
    ///
    /// Keeps all data written since the upgrade.
    Back {
        /// For an urgent rollback: compare only the catalogs, and do not wait for the old version's
        /// replicas.
        #[arg(long)]
        skip_rows: bool,
    },
    /// Compare the catalogs and rows of the old and new versions.
    ///
    /// Exits with code 1 if they differ.
    Compare {
        /// Compare only the catalogs.
        #[arg(long)]
        skip_rows: bool,
    },
    /// Finalize the upgrade, after which rollback is not possible.
    ///
    /// Frees the disk space kept for a rollback.
    Accept,
    /// Cancel the version change and keep the version now in service.
    Cancel,
}

fn parse_wait(text: &str) -> Result<Duration, String> {
    let time = Some(parse_span(text)?).filter(|time| (1..=86_400).contains(&time.as_secs()));
    time.ok_or_else(|| format!("`{text}` is not between 1s and 24h"))
}

fn parse_rate(text: &str) -> Result<u64, String> {
    let rate = Some(size(text)?).filter(|rate| !(1..100_000).contains(rate));
    rate.ok_or_else(|| "expected at least 100kB, or 0 for no limit".to_owned())
}
