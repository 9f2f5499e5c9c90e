//! Commands that must leave a member with a new postmaster or a new data directory.

use std::process::Command;

use anyhow::{Result, ensure};
use pgha_harness::process::{Process, run_ok};

use super::actor::{Actor, LONGEST_FAULT};
use crate::reports;
use crate::world::Host;

type Postmasters<'a> = Vec<(&'a Host, Process)>;

fn postmasters<'a>(hosts: impl IntoIterator<Item = &'a Host>) -> Postmasters<'a> {
    hosts
        .into_iter()
        .filter_map(|host| Some((host, host.postmaster()?)))
        .collect()
}

pub(super) async fn restart(mut actor: Actor<'_>) -> Result<()> {
    let host = actor.data_host(0.3);
    let in_place = if !host.is_standby() && actor.chance(0.7) {
        "--in-place"
    } else {
        ""
    };
    let before = host.postmaster();
    let restart = actor
        .command(&format!("restart --yes {} {in_place}", host.name))
        .await?;
    let is_same = before.is_some_and(|postmaster| postmaster.is_running());
    ensure!(
        !(restart.is_done() && is_same),
        "{restart} is done, but the old postmaster is running"
    );
    Ok(())
}

/// Runs a command that is done only if all of these postmasters were replaced.
async fn restart_all(mut actor: Actor<'_>, line: &str, due: Postmasters<'_>) -> Result<()> {
    let restart = actor.command(line).await?;
    let invocations = actor.world.journal.invocations.borrow();
    for (host, postmaster) in due.iter().filter(|_| restart.is_done()) {
        // A stopped or removed member is skipped, even if it has not learned of that yet.
        let may_be_skipped = invocations.iter().any(|other| {
            (other.line.starts_with("stop") || other.line.starts_with("member remove"))
                && (other.line.contains(&host.name) || other.line.contains("--all"))
                && other
                    .period
                    .overlaps(restart.period.starting_earlier(LONGEST_FAULT))
        });
        let unchecked = format!("{} is unreachable and was not checked", host.name);
        ensure!(
            !postmaster.is_running()
                || may_be_skipped
                || restart.result.to_string().contains(&unchecked),
            "{restart} is done, but {} has its old postmaster",
            host.name
        );
    }
    Ok(())
}

pub(super) async fn rolling(mut actor: Actor<'_>) -> Result<()> {
    let line = format!(
        "restart --rolling --yes {}",
        actor.choose(&["", "", "--in-place"])
    );
    let due = postmasters(actor.world.data_hosts());
    restart_all(actor, &line, due).await
}

/// Restarts the members that show a pending restart for a parameter with this value.
pub(super) async fn pending(actor: Actor<'_>, parameter: &str, value: &str) -> Result<()> {
    let due = postmasters(actor.world.data_hosts());
    let status = actor.world.operator().status().await.unwrap_or_default();
    let mut outdated = Vec::new();
    for (host, postmaster) in due {
        let shown = &reports::member(&status, &host.name)["restart_values"][parameter];
        // The status may describe the previous postmaster.
        let sql = format!("SELECT current_setting('{parameter}') <> '{value}'");
        if shown["configured"] == value && host.postgres.value(&sql).await.unwrap_or(false) {
            outdated.push((host, postmaster));
        }
    }
    restart_all(actor, "restart --pending --yes", outdated).await
}

pub(super) async fn minor_upgrade(actor: Actor<'_>) -> Result<()> {
    let (due, bin) = (
        postmasters(actor.world.data_hosts()),
        &actor.world.postgres_bin,
    );
    // Copy in another process: a child of this one could inherit the open file, which would prevent
    // its execution.
    run_ok(
        Command::new("cp")
            .args(["postgres", "postgres.new"])
            .current_dir(bin),
    )?;
    std::fs::rename(bin.join("postgres.new"), bin.join("postgres"))?;
    restart_all(actor, "upgrade postgres --minor --yes", due).await
}

pub(super) async fn reinit(actor: Actor<'_>) -> Result<()> {
    replace_data(actor, "reinit").await
}

pub(super) async fn reinit_in_place(actor: Actor<'_>) -> Result<()> {
    replace_data(actor, "reinit --in-place").await
}

async fn replace_data(mut actor: Actor<'_>, command: &str) -> Result<()> {
    let (world, host) = (actor.world, actor.data_host(0.1));
    // No clone copies a file with this prefix.
    let marker = host
        .data
        .join(format!("pgsql_tmp.campaign{}", world.serial()));
    if host.data.join("PG_VERSION").exists() {
        let _being_replaced = world
            .cluster
            .borrow()
            .account
            .write_file(&marker, b"", 0o600);
    }
    let reinit = actor
        .command(&format!("{command} --yes {}", host.name))
        .await?;
    let has_old_data = std::fs::remove_file(marker).is_ok();
    ensure!(
        !(reinit.is_done() && has_old_data),
        "{reinit} is done, but the old data is in place"
    );
    Ok(())
}
