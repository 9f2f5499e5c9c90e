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
    /// Show it again whenever it changed, until interrupted.
    #[arg(long, short = 'W')]
    pub(crate) watch: bool,
}

/// The live view.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Time between two pictures, from 200ms to 1h.
    #[arg(long, value_name = "TIME", default_value = "1", value_parser = parse_interval)]
    pub(crate) interval: Duration,
}

/// Which orders to list.
#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Go on, and print each order as it comes.
    #[arg(long, short)]
    pub(crate) follow: bool,
}

/// What a bug report needs.
#[derive(Debug, Args)]
pub(crate) struct BundleArgs {
    /// The archive to write; `pgha-CLUSTER-TIME.tar.gz` if left out. A file that exists is refused.
    #[arg(value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

/// Where a session goes.
#[derive(Clone, Debug, Args)]
pub(crate) struct TargetArgs {
    /// Database.
    #[arg(long, value_name = "NAME", default_value = "postgres")]
    pub(crate) dbname: String,
    /// Role to log in as; left out unless given.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// The ports that spread reads over the replicas.
    #[arg(long)]
    pub(crate) read_only: bool,
}

/// What the connection string is for.
#[derive(Clone, Debug, Args)]
pub(crate) struct DsnArgs {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// For sessions whose commits readers have to find at once.
    #[arg(long, conflicts_with = "read_only")]
    pub(crate) read_your_writes: bool,
    /// Print only this one, bare.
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

/// A session.
#[derive(Debug, Args)]
pub(crate) struct PsqlArgs {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// For psql, as `-c 'SELECT 1'`.
    #[arg(
        value_name = "ARGUMENT",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    pub(crate) arguments: Vec<OsString>,
}

/// What monitoring is to be told.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Warn where a replica is further behind, as 64MB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) lag_warning: Option<u64>,
    /// The same as a critical state.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) lag_critical: Option<u64>,
    /// Leave out what `doctor` finds under this name, as `access` where the cluster is open on purpose.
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
