//! The arguments of commands that change nothing.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use pgha_core::settings::parse_size;

use super::time::parse_span;

/// How to show the status.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Print the status again whenever it changes, until interrupted.
    #[arg(long, short = 'W')]
    pub(crate) watch: bool,
}

/// The live view.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Refresh interval, from 200ms to 1h.
    #[arg(long, value_name = "TIME", default_value = "1", value_parser = parse_interval)]
    pub(crate) interval: Duration,
}

/// Arguments of `events`.
#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Keep running and print new events as they occur.
    #[arg(long, short)]
    pub(crate) follow: bool,
}

/// Arguments of `bundle`.
#[derive(Debug, Args)]
pub(crate) struct BundleArgs {
    /// Archive to write; must not already exist [default: pgha-CLUSTER-TIME.tar.gz].
    #[arg(value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

/// The connection target.
#[derive(Clone, Debug, Args)]
pub(crate) struct TargetArgs {
    /// Database name.
    #[arg(long, value_name = "NAME", default_value = "postgres")]
    pub(crate) dbname: String,
    /// Role to connect as; omitted from the connection string by default.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Use the read-only ports, which balance reads across the replicas.
    #[arg(long)]
    pub(crate) read_only: bool,
}

/// What the connection string is for.
#[derive(Clone, Debug, Args)]
pub(crate) struct DsnArgs {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Print a connection string for writers whose commits must be visible to readers immediately.
    #[arg(long, conflicts_with = "read_only")]
    pub(crate) read_your_writes: bool,
    /// Print only the connection string, in this notation.
    #[arg(long, value_enum)]
    pub(crate) notation: Option<Notation>,
}

/// The notation of a connection string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Notation {
    /// `host=... port=...`
    Libpq,
    /// `postgresql://...`
    Uri,
}

/// Arguments of `psql`.
#[derive(Debug, Args)]
pub(crate) struct PsqlArgs {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Arguments to pass to psql, such as `-c 'SELECT 1'`.
    #[arg(
        value_name = "ARGUMENT",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    pub(crate) arguments: Vec<OsString>,
}

/// Arguments of `check`.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Report WARNING if a replica's lag exceeds this size, for example 64MB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) lag_warning: Option<u64>,
    /// Report CRITICAL if a replica's lag exceeds this size.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) lag_critical: Option<u64>,
    /// Ignore this `doctor` check, for example `access` if the cluster intentionally has no secret.
    #[arg(long, value_name = "CHECK", value_delimiter = ',')]
    pub(crate) ignore: Vec<String>,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_span(text)?;
    let allowed = Duration::from_millis(200)..=Duration::from_secs(3600);
    if !allowed.contains(&interval) {
        return Err(format!("`{text}` is not between 200ms and 1h"));
    }
    Ok(interval)
}

pub(super) fn size(text: &str) -> Result<u64, String> {
    parse_size(text).ok_or_else(|| "expected a size such as 64MB".to_owned())
}
