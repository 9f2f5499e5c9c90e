//! Commands that change settings and tags. Each change of settings includes a new value, so that
//! the oracles must find it in `settings history`.

use anyhow::Result;

use super::actor::Actor;
use super::membership::MEMBERS;
use super::restarts;
use crate::features::{Feature, draw_sync_mode};
use crate::reports::member;

/// Replacing all settings would withdraw the pending restart that another action is checking.
const PARAMETERS: &str = "parameters";

fn new_value(actor: &Actor<'_>) -> String {
    format!(
        "postgres.parameters.work_mem={}kB",
        4000 + actor.world.serial()
    )
}

/// Changes a parameter that needs a restart. A lower `max_connections` reverses the restart order.
pub(super) async fn parameter(mut actor: Actor<'_>) -> Result<()> {
    let Some(_claim) = actor.world.claim(PARAMETERS) else {
        return Ok(());
    };
    let name = actor.choose(&["max_connections", "max_files_per_process"]);
    let value = actor.choose(&[90, 110, 130, 150]) + actor.world.features.extra_connections();
    let line = format!(
        "settings set --yes postgres.parameters.{name}={value} {}",
        new_value(&actor)
    );
    if actor.command(&line).await?.is_done() && actor.chance(0.8) {
        restarts::pending(actor, name, &value.to_string()).await?;
    }
    Ok(())
}

pub(super) async fn sync_mode(mut actor: Actor<'_>) -> Result<()> {
    let world = actor.world;
    let mut values = vec![
        format!("sync.mode={}", draw_sync_mode(&mut actor.rng)),
        new_value(&actor),
    ];
    let replaces_all = actor.chance(0.4).then(|| world.claim(PARAMETERS)).flatten();
    let line = if replaces_all.is_some() {
        let kept = world.settings.iter().filter(|(key, _)| key != "sync.mode");
        values.extend(kept.map(|(key, value)| format!("{key}={value}")));
        let file = world.write_file(&format!("{}.conf", world.serial()), &values.join("\n"))?;
        format!("settings apply --yes {file}")
    } else {
        format!("settings set --yes {}", values.join(" "))
    };
    actor.command(&line).await.map(drop)
}

pub(super) async fn edit(mut actor: Actor<'_>) -> Result<()> {
    actor.command("settings edit --yes").await.map(drop)
}

pub(super) async fn apply(mut actor: Actor<'_>) -> Result<()> {
    let (setting, number) = (new_value(&actor).replace('=', ": "), actor.world.serial());
    let mut text = format!("settings:\n  {setting}\n");
    // Roles can be applied only with authentication.
    if actor.world.features.has(Feature::Secret) {
        text += &format!("roles:\n  app{number}: {{connection_limit: 5}}\n");
    }
    let file = actor.world.write_file(&format!("{number}.yml"), &text)?;
    actor
        .command(&format!("apply --yes {file}"))
        .await
        .map(drop)
}

pub(super) async fn tag(mut actor: Actor<'_>) -> Result<()> {
    let Some(_claim) = actor.world.claim(MEMBERS) else {
        return Ok(());
    };
    let host = actor.data_host(0.3);
    let own = actor.world.features.site(host.index);
    let (name, site) = (&host.name, format!("site{}", actor.world.serial()));
    let change = actor
        .command(&format!("member set {name} site={site}"))
        .await?;
    let has_site = |status: &serde_json::Value| member(status, name)["tags"]["site"] == site;
    actor
        .hold_and_undo(&change, &format!("member set {name} site={own}"), has_site)
        .await
        .map(drop)
}
