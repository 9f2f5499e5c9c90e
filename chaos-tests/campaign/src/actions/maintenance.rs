//! Routine work that must not interrupt service.

use anyhow::{Result, ensure};

use super::actor::Actor;

pub(super) async fn reload(mut actor: Actor<'_>) -> Result<()> {
    let (world, host) = (actor.world, actor.data_host(0.5));
    let reloads = || {
        let log = world.with_member(host, |member| member.postgres_log_text());
        // A start loads the configuration too.
        log.matches("received SIGHUP").count() + log.matches("starting PostgreSQL").count()
    };
    let before = reloads();
    let reload = actor.command(&format!("reload {}", host.name)).await?;
    // For a stopped PostgreSQL, the command promises only that the next start loads the files.
    let is_deferred = reload.result["text"]
        .as_str()
        .is_some_and(|text| text.ends_with("when it starts"));
    ensure!(
        !reload.is_done() || is_deferred || reloads() != before,
        "{reload} is done, but PostgreSQL logged no reload"
    );
    Ok(())
}

pub(super) async fn checkpoint(mut actor: Actor<'_>) -> Result<()> {
    let world = actor.world;
    let control_files = || -> Vec<_> {
        let hosts = world.data_hosts().iter();
        hosts
            .map(|host| std::fs::read(host.data.join("global/pg_control")).ok())
            .collect()
    };
    // Without a primary, the replicas may have nothing to write.
    let before = world.primary().map(|_| control_files());
    let checkpoint = actor.command("checkpoint").await?;
    let is_unchanged = before == Some(control_files());
    ensure!(
        !(checkpoint.is_done() && is_unchanged),
        "{checkpoint} is done, but no control file has changed"
    );
    Ok(())
}

/// The data is intact, so the oracles accept no event about corruption.
pub(super) async fn verify(mut actor: Actor<'_>) -> Result<()> {
    let command = actor.choose(&["verify", "verify", "accept-collation --yes"]);
    let line = format!("{command} {}", actor.data_host(0.3).name);
    actor.command(&line).await.map(drop)
}

/// Recycles WAL and removes catalog rows, which replicas and slots may still need.
pub(super) async fn vacuum(mut actor: Actor<'_>) -> Result<()> {
    let port = &actor.data_host(1.0).port;
    let dead_rows = "CREATE TABLE scratch (); DROP TABLE scratch";
    for sql in [dead_rows, "VACUUM", "SELECT pg_switch_wal()", "CHECKPOINT"] {
        if port.run(sql).await.is_err() {
            break;
        }
    }
    Ok(())
}
