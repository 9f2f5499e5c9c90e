//! Commands that take a member out of service or change who has access, and those that undo them.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::time::Duration;

use anyhow::{Result, ensure};
use pgha_harness::process::Watch;
use serde_json::Value;

use super::actor::Actor;
use crate::journal::Outcome;
use crate::operator::RETRY_INTERVAL;
use crate::reports::member;

/// Removing a member deletes its tags and excludes it from a rotation, which would invalidate the
/// checks of other actions.
pub(super) const MEMBERS: &str = "members";

fn has_tag(status: &Value, name: &str, tag: &str) -> bool {
    !member(status, name)["tags"][tag].is_null()
}

pub(super) async fn stop(mut actor: Actor<'_>) -> Result<()> {
    let (world, host) = (actor.world, actor.data_host(0.3));
    let Some(_claim) = world.claim(MEMBERS) else {
        return Ok(());
    };
    let (hosts, which) = match actor.chance(0.2) {
        true => (world.data_hosts(), "--all"),
        false => (slice::from_ref(host), &*host.name),
    };
    let stop = actor.command(&format!("stop --yes {which}")).await?;
    if let Some(host) = hosts
        .iter()
        .find(|host| stop.is_done() && host.postmaster().is_some())
    {
        let text = format!("{stop} is done, but PostgreSQL is running on {}", host.name);
        world.journal.violation("stop", text);
    }
    // A fault may kill a postmaster between its start and the end of the command.
    let (watched, clock) = (hosts.to_vec(), world.journal.clock);
    let seen = Watch::start(
        Duration::from_millis(20),
        move |seen: &mut BTreeMap<_, _>| {
            let running = watched.iter().filter(|host| host.postmaster().is_some());
            seen.extend(running.map(|host| (host.index, clock.now())));
        },
    );
    let is_stopped = |status: &Value| hosts.iter().any(|it| has_tag(status, &it.name, "stopped"));
    let start = actor
        .hold_and_undo(&stop, &format!("start {which}"), is_stopped)
        .await;
    let seen = seen.stop()?;
    if let Some(start) = start?.filter(|start| start.is_done()) {
        // The cluster needs a moment to learn that a postmaster is gone.
        let since = start.period.starting_earlier(RETRY_INTERVAL).from;
        for host in hosts {
            let has_run = seen.get(&host.index).is_some_and(|last| *last >= since);
            ensure!(
                has_run,
                "{start} is done, but PostgreSQL has not run on {}",
                host.name
            );
        }
    }
    Ok(())
}

pub(super) async fn drain(mut actor: Actor<'_>) -> Result<()> {
    let Some(_claim) = actor.world.claim(MEMBERS) else {
        return Ok(());
    };
    let name = &actor.data_host(0.6).name;
    let drain = actor.command(&format!("drain {name}")).await?;
    let is_drained = |status: &Value| has_tag(status, name, "drained");
    actor
        .hold_and_undo(&drain, &format!("undrain {name}"), is_drained)
        .await
        .map(drop)
}

pub(super) async fn pause(mut actor: Actor<'_>) -> Result<()> {
    let Some(_claim) = actor.world.claim("pause") else {
        return Ok(());
    };
    let pause = actor.command("pause").await?;
    actor
        .hold_and_undo(&pause, "resume", |status| status["paused"] == true)
        .await
        .map(drop)
}

pub(super) async fn remove(mut actor: Actor<'_>) -> Result<()> {
    let world = actor.world;
    let Some(_claim) = world.claim(MEMBERS) else {
        return Ok(());
    };
    let name = &actor.host(0.3).name;
    let removal = actor
        .command(&format!("member remove --yes {name}"))
        .await?;
    let is_removed = |status: &Value| member(status, name).is_null();
    actor
        .hold_and_undo(&removal, &format!("member add {name}"), is_removed)
        .await?;
    while world
        .operator()
        .status()
        .await
        .map_or(true, |status| is_removed(&status))
    {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

pub(super) async fn rotate_secret(mut actor: Actor<'_>) -> Result<()> {
    const ROTATE: &str = "secret rotate --yes";
    let world = actor.world;
    let Some(_claim) = world.claim(MEMBERS) else {
        return Ok(());
    };
    let own_secrets = || -> Result<BTreeSet<_>> {
        let own = |host| {
            let text = std::fs::read_to_string(world.secret_file(host))?;
            let is_secret = |line: &&str| !line.is_empty() && !line.starts_with('#');
            Ok(text.lines().find(is_secret).map(str::to_owned))
        };
        world.hosts.iter().map(own).collect()
    };
    let before = own_secrets()?;
    let mut rotation = actor.command(ROTATE).await?;
    if rotation.outcome == Outcome::Refused {
        ensure!(
            own_secrets()? == before,
            "{rotation} was refused, but a secret has changed"
        );
        return Ok(());
    }
    // The manual tells operators to repeat an interrupted rotation.
    while !rotation.is_done() {
        tokio::time::sleep(RETRY_INTERVAL).await;
        rotation = world.operator().run(ROTATE).await?;
    }
    let after = own_secrets()?;
    let is_rotated = after.len() == 1 && after.is_disjoint(&before);
    ensure!(
        is_rotated,
        "{rotation} is done, but not all members have the new secret"
    );
    Ok(())
}

/// The oracles look for the events of these commands.
pub(super) async fn revoke_identity(mut actor: Actor<'_>) -> Result<()> {
    let name = format!("user{}", actor.world.serial());
    if actor
        .command(&format!("identity revoke {name}"))
        .await?
        .is_done()
    {
        actor.world.hold(actor.outage()).await;
        actor.command(&format!("identity unrevoke {name}")).await?;
    }
    Ok(())
}
