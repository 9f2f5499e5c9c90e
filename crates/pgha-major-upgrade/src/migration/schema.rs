//! Copies the schema of a database with `pg_dump`, `pg_restore` and `psql`.

use std::fs;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use pgha_data::Installation;
use pgha_postgres::session::logical::OBJECT_NAME;
use pgha_postgres::{Dsn, Session};
use tokio::process::Command;

use crate::sql::{self, sender_options};

/// How many lines of stderr to report when a command fails.
const ERROR_LINES_MAX: usize = 4;

/// Prefers binaries of the source's version, whose dumps most targets accept. Newer ones can read
/// the source too.
pub(super) fn find_dump_binaries(source: u32) -> anyhow::Result<Installation> {
    let newest = Installation::find(None)?;
    let binaries = newest.find_major(source).unwrap_or(newest);
    let own = binaries.version.major;
    ensure!(
        own >= source,
        "pg_dump {own} is too old for the source: install PostgreSQL {source} on this host"
    );
    Ok(binaries)
}

/// Copies the schema in a single transaction.
pub(super) async fn copy(from: (&Session, &Dsn), to: (&Session, &Dsn)) -> anyhow::Result<()> {
    let binaries = find_dump_binaries(from.0.version().major)?;
    let directory = tempfile::tempdir()?;
    let [archive, list, script] =
        ["archive", "list", "script"].map(|name| directory.path().join(name));
    let binary = |name: &str| Command::new(binaries.binary(name));
    let mut dump = binary("pg_dump");
    dump.args([
        "--schema-only",
        "--format=custom",
        "--no-subscriptions",
        "--no-tablespaces",
        "--file",
    ])
    .arg(&archive);
    run(with_connection(&mut dump, from)?).await?;
    let entries = run(binary("pg_restore").arg("--list").arg(&archive)).await?;
    // Skip pgha's schema guard, and the privileges of the source's own roles on built-in functions.
    let is_own = |line: &str| {
        line.split(' ').any(|word| word.starts_with(OBJECT_NAME))
            || line.contains(" ACL pg_catalog ")
    };
    fs::write(
        &list,
        entries
            .lines()
            .filter(|line| !is_own(line))
            .collect::<Vec<_>>()
            .join("\n"),
    )?;
    let text = run(binary("pg_restore")
        .args(["--no-tablespaces", "--file=-", "--use-list"])
        .args([&list, &archive]))
    .await?;
    // PostgreSQL 16 and earlier have no `transaction_timeout`.
    let mut text = text.replacen("SET transaction_timeout = 0;\n", "", 1);
    if sql::migration::skips_triggers(to.0).await? {
        text.insert_str(0, "SET session_replication_role = replica;\n");
    }
    fs::write(&script, text)?;
    let mut restore = binary("psql");
    restore
        .args([
            "--no-psqlrc",
            "--quiet",
            "--single-transaction",
            "--set=ON_ERROR_STOP=1",
            "--file",
        ])
        .arg(&script);
    run(with_connection(&mut restore, to)?)
        .await
        .map(drop)
        .context("could not restore the schema on the target")
}

fn with_connection<'a>(
    command: &'a mut Command,
    (session, dsn): (&Session, &Dsn),
) -> anyhow::Result<&'a mut Command> {
    command.env("PGOPTIONS", sender_options(session.version().major, false));
    // Pass the password in the environment, because other users can read the arguments.
    command.envs(dsn.password().map(|password| ("PGPASSWORD", password)));
    Ok(command.args(["--no-password", "--dbname", dsn.conninfo()?.as_str()]))
}

async fn run(command: &mut Command) -> anyhow::Result<String> {
    let name = command.as_std().get_program().display().to_string();
    let output = command
        .env("PGCLIENTENCODING", "UTF8")
        .stdin(Stdio::null())
        .output()
        .await;
    let output = output.with_context(|| format!("could not run {name}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let last: Vec<_> = stderr.lines().rev().take(ERROR_LINES_MAX).collect();
    ensure!(
        output.status.success(),
        "{}",
        last.into_iter().rev().collect::<Vec<_>>().join(" ")
    );
    Ok(String::from_utf8(output.stdout)?)
}
