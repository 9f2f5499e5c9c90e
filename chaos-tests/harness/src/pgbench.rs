//! Builds `pgbench` commands for a port in any network namespace.

use std::process::{Command, Stdio};

use crate::netns::Namespace;
use crate::sql::Target;
use crate::{plain, process};

/// Arguments for 16 clients without a rate limit.
pub const SATURATION: [&str; 3] = ["--no-vacuum", "--client=16", "--jobs=2"];

/// Returns a `pgbench` command that connects to `target`, with TLS if the server offers it.
pub fn command(target: &Target) -> anyhow::Result<Command> {
    let program = plain::binaries()?.join("pgbench");
    let mut command = Namespace::command(target.namespace.as_ref(), program);
    command
        .env("PGHOST", target.address.ip().to_string())
        .env("PGPORT", target.address.port().to_string())
        .envs([("PGUSER", "postgres"), ("PGDATABASE", "postgres")])
        .envs([("PGPASSWORD", &*target.password), ("LC_ALL", "C")])
        .stdin(Stdio::null());
    Ok(command)
}

/// Creates or replaces pgbench's tables.
pub fn initialize(target: &Target, scale: u32) -> anyhow::Result<()> {
    let scale = format!("--scale={scale}");
    process::run_ok(command(target)?.args(["--initialize", "--quiet", &scale])).map(drop)
}
