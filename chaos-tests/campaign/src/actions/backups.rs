//! Backups, and restores beside the live data.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};

use super::actor::Actor;
use crate::journal::{FaultKind, Outcome};

pub(super) async fn backup(mut actor: Actor<'_>) -> Result<()> {
    let before = actor.world.backup_labels();
    let kind = actor.choose(&["full", "differential", "incremental"]);
    let backup = actor
        .command(&format!("backup now --yes --kind {kind}"))
        .await?;
    let is_new = !actor.world.backup_labels().is_subset(&before);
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
    let (Some(_claim), Some(label)) = (world.claim("restore"), world.backup_labels().pop_last())
    else {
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

pub(super) async fn outage(mut actor: Actor<'_>) -> Result<()> {
    let world = actor.world;
    let Some(_claim) = world.claim("repository") else {
        return Ok(());
    };
    let set_mode =
        |mode| set_permissions(world.root.join("repository"), Permissions::from_mode(mode));
    set_mode(0o000)?;
    world
        .journal
        .fault(
            FaultKind::Stall,
            "outage",
            &["the repository".to_owned()],
            world.hold(actor.outage()),
        )
        .await;
    Ok(set_mode(0o700)?)
}
