//! The arguments of `upgrade`.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};

use super::inspect::size;
use super::time::parse_span;

/// A rollout of a new version.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct UpgradeArgs {
    /// Look only; programs are replaced by the package manager of each node.
    #[arg(long, required = true)]
    pub(crate) check: bool,
    #[command(subcommand)]
    pub(crate) of: Option<UpgradeTarget>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeTarget {
    /// Change the minor or major version of PostgreSQL; without options, show how far a major upgrade is.
    Postgres(PostgresArgs),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target").args(["to", "minor"]))]
pub(crate) struct PostgresArgs {
    /// The new major version.
    #[arg(long, value_name = "VERSION")]
    pub(crate) to: Option<u32>,
    /// Restart the members with the minor version that is installed on their hosts, replicas first.
    #[arg(long, conflicts_with_all = ["rehearse", "on", "no_wait"])]
    pub(crate) minor: bool,
    /// Run the upgrade on a copy without the cutover, and report on it. Schema changes are refused meanwhile.
    #[arg(long, requires = "to")]
    pub(crate) rehearse: bool,
    /// How long the rehearsal follows the primary's changes [default: 30s].
    #[arg(long, value_name = "TIME", requires = "rehearse", conflicts_with = "in_place", value_parser = parse_follow)]
    pub(crate) follow: Option<Duration>,
    /// Only check whether it is possible.
    #[arg(long, requires = "target", conflicts_with = "rehearse")]
    pub(crate) dry_run: bool,
    /// Without logical replication: clients wait for pg_upgrade, and there is no way back. With --minor: no switchover.
    #[arg(long, requires = "target")]
    pub(crate) in_place: bool,
    /// The member that converts the data, and becomes the primary; a replica if left out.
    #[arg(long, value_name = "NAME", requires = "to")]
    pub(crate) on: Option<String>,
    /// Do not ask.
    #[arg(long, short, global = true)]
    pub(crate) yes: bool,
    /// Return once the order is given.
    #[arg(long, global = true)]
    pub(crate) no_wait: bool,
    /// How to compare the rows of large tables [default: checksum].
    #[arg(long, value_name = "METHOD", global = true, value_parser = ["checksum", "sample", "count"])]
    pub(crate) large_tables: Option<String>,
    /// The size from which a table is large [default: 1GiB].
    #[arg(long, value_name = "SIZE", global = true, value_parser = size)]
    pub(crate) large_from: Option<u64>,
    /// How much the comparison may read per second on each server; 0 for no limit [default: 100MiB].
    #[arg(long, value_name = "SIZE", global = true, value_parser = parse_rate)]
    pub(crate) compare_rate: Option<u64>,
    #[command(subcommand)]
    pub(crate) word: Option<PostgresCommand>,
}

#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum PostgresCommand {
    /// Return to the former version, with all that was written since.
    Back {
        /// For an urgent rollback: compare only the catalogs, and do not wait for the former version's replicas.
        #[arg(long)]
        skip_rows: bool,
    },
    /// Compare the catalogs and rows of both versions; exit code 1 if they differ.
    Compare {
        /// Compare only the catalogs.
        #[arg(long)]
        skip_rows: bool,
    },
    /// Give the way back up, and its room free.
    Accept,
    /// Go on with the version that serves.
    Cancel,
}

fn parse_follow(text: &str) -> Result<Duration, String> {
    let time = Some(parse_span(text)?).filter(|time| (1..=86_400).contains(&time.as_secs()));
    time.ok_or_else(|| format!("`{text}` is not between 1s and 24h"))
}

fn parse_rate(text: &str) -> Result<u64, String> {
    let rate = Some(size(text)?).filter(|rate| !(1..100_000).contains(rate));
    rate.ok_or_else(|| "expected at least 100kB, or 0 for no limit".to_owned())
}
