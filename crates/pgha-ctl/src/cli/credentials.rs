//! The arguments for the caller's credentials, and for the `secret` and `identity` commands.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use pgha_tls::Role;

use super::{DryRun, WaitArgs};

/// Credentials. On a member's host, root and the account that runs pgha need none.
#[derive(Clone, Debug, Args)]
pub(crate) struct CredentialArgs {
    /// Identity file from `identity new`, for a cluster that has a secret.
    #[arg(long, value_name = "FILE", env = "PGHA_IDENTITY", global = true)]
    pub(crate) identity: Option<PathBuf>,
    /// File containing the cluster secret, which grants full access.
    #[arg(long, value_name = "FILE", env = "PGHA_SECRET_FILE", global = true)]
    pub(crate) secret_file: Option<PathBuf>,
}

/// The cluster's secret.
#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Show which secrets each member uses and accepts during a rotation.
    Status,
    /// Rotate the cluster secret on all members without downtime.
    ///
    /// Resumes an interrupted rotation.
    Rotate(RotateArgs),
}

/// A new secret for all members.
#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// Skip this unreachable member. It rejoins once it has the new secret file.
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
    /// Create an identity file.
    ///
    /// Requires the cluster secret.
    New(NewIdentityArgs),
    /// Revoke all identities with the given name.
    Revoke(IdentityNameArgs),
    /// Reinstate the revoked identities with the given name.
    Unrevoke(IdentityNameArgs),
}

/// The identities of one name.
#[derive(Debug, Args)]
pub(crate) struct IdentityNameArgs {
    /// Identity name, as shown by `events`.
    #[arg(value_name = "NAME", value_parser = parse_name)]
    pub(crate) name: String,
    /// Accepted for consistency; this command never prompts.
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    pub(crate) dry: DryRun,
}

/// A new identity.
#[derive(Debug, Args)]
pub(crate) struct NewIdentityArgs {
    /// Name of the operator or application; `events` shows it for each operation.
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub(crate) name: String,
    /// Access level: viewer (read-only), operator (also switchover, failover and restart) or admin
    /// (full access).
    #[arg(long, value_name = "ROLE")]
    pub(crate) role: Role,
    /// Days until the identity expires.
    #[arg(long, value_name = "N", default_value_t = 90, value_parser = clap::value_parser!(u64).range(1..=3650))]
    pub(crate) days: u64,
    /// File to write [default: NAME.identity].
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

fn parse_name(text: &str) -> Result<String, String> {
    pgha_tls::check_name(text).map(|()| text.to_owned())
}
