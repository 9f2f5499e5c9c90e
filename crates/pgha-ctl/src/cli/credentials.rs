//! The arguments for the caller's credentials, and for the `secret` and `identity` commands.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use pgha_tls::Role;

use super::{DryRun, WaitArgs};

/// On a member's own host root and the account that runs pgha need none of it.
#[derive(Debug, Args)]
pub(crate) struct CredentialArgs {
    /// An identity for a cluster that has a secret, as `identity new` writes it.
    #[arg(long, value_name = "FILE", env = "PGHA_IDENTITY", global = true)]
    pub(crate) identity: Option<PathBuf>,
    /// The cluster's secret itself, which can do everything.
    #[arg(long, value_name = "FILE", env = "PGHA_SECRET_FILE", global = true)]
    pub(crate) secret_file: Option<PathBuf>,
}

/// The cluster's secret.
#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Show which one each member proves itself by and which it accepts, while it is changed.
    Status,
    /// Replace it on every member, in steps that interrupt nothing. What stopped half way goes on.
    Rotate(RotateArgs),
}

/// A new secret for all members.
#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// Leave this member out, as it will not answer. It comes back once it has the new file.
    #[arg(long, value_name = "NAME")]
    pub(crate) without: Vec<String>,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// Identities.
#[derive(Debug, Subcommand)]
pub(crate) enum IdentityCommand {
    /// Write a new identity into a file; needs the cluster's secret.
    New(NewIdentityArgs),
    /// Refuse all identities of this name from now on.
    Revoke(IdentityNameArgs),
    /// Accept them again.
    #[command(alias = "restore")]
    Unrevoke(IdentityNameArgs),
}

/// The identities of one name.
#[derive(Debug, Args)]
pub(crate) struct IdentityNameArgs {
    /// As `events` shows it.
    #[arg(value_name = "NAME", value_parser = parse_name)]
    pub(crate) name: String,
    /// Taken as by every order; nothing is asked.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// A new identity.
#[derive(Debug, Args)]
pub(crate) struct NewIdentityArgs {
    /// Who or what uses it; stands in `events` beside every order.
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub(crate) name: String,
    /// viewer sees everything, operator also changes the primary and restarts, admin does everything.
    #[arg(long, value_name = "ROLE")]
    pub(crate) role: Role,
    /// After how many days it ends.
    #[arg(long, value_name = "N", default_value_t = 90, value_parser = clap::value_parser!(u64).range(1..=3650))]
    pub(crate) days: u64,
    /// The file to write; `NAME.identity` if left out.
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

fn parse_name(text: &str) -> Result<String, String> {
    pgha_tls::check_name(text).map(|()| text.to_owned())
}
