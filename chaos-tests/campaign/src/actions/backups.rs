//! Backups, and restores beside the live data.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::actor::Actor;
use crate::journal::Outcome;
use crate::world::World;

/// The labels of the complete backups in the repository.
fn labels(world: &World<'_>) -> BTreeSet<String> {
    let list = |path| std::fs::read_dir(path).into_iter().flatten().flatten();
    list(world.root.join("repository/backup"))
        .flat_map(|stanza| list(stanza.path()))
        .filter(|backup| backup.path().join("backup.manifest").exists())
        .filter_map(|backup| backup.file_name().into_string().ok())
        .filter(|label| label != "latest")
        .collect()
}

pub(super) async fn backup(mut actor: Actor<'_>) -> Result<()> {
    let before = labels(actor.world);
    let kind = actor.choose(&["full", "differential", "incremental"]);
    let backup = actor
        .command(&format!("backup now --yes --kind {kind}"))
        .await?;
    let is_new = !labels(actor.world).is_subset(&before);
    ensure!(
        !backup.is_done() || is_new,
        "{backup} is done, but the repository has no new backup"
    );
    Ok(())
}

pub(super) async fn check(mut actor: Actor<'_>) -> Result<()> {
    let line = actor.choose(&["backup check", "backup prove"]);
    actor.command(line).await.map(drop)
}

pub(super) async fn restore(mut actor: Actor<'_>) -> Result<()> {
    const CANCEL: &str = "restore cancel";
    let world = actor.world;
    let (Some(_claim), Some(label)) = (world.claim("restore"), labels(world).pop_last()) else {
        return Ok(());
    };
    if actor
        .command(&format!("restore --to {label}"))
        .await?
        .outcome
        != Outcome::Refused
    {
        world.hold(actor.outage()).await;
        if !actor.command(CANCEL).await?.is_done() {
            world.late_undos.borrow_mut().push(CANCEL.to_owned());
        }
    }
    Ok(())
}
