//! Actions that cause a short-lived state, wait for it, and then interfere. Random times would
//! rarely hit these states.

use std::time::Duration;

use anyhow::Result;

use super::actor::Actor;
use super::{backups, faults, membership, primary, restarts};
use crate::features::Feature;
use crate::world::Host;

/// The cause may be refused, or another action may prevent the state.
const STATE_TIMEOUT: Duration = Duration::from_secs(12);
/// Without the directory, this would also match the title of the source's WAL sender.
const BASE_BACKUP: &str = "bin/pg_basebackup";

/// Runs `cause`, and aims `reaction` at the first host that is in the state.
async fn when<'a>(
    mut actor: Actor<'a>,
    cause: impl Future<Output = Result<()>>,
    (state, is_in_state): (&str, impl Fn(&Host) -> bool),
    reaction: impl AsyncFnOnce(Actor<'a>) -> Result<()>,
) -> Result<()> {
    let world = actor.world;
    let react = async {
        let find = || world.data_hosts().iter().find(|host| is_in_state(host));
        let Some(host) = world.watch(STATE_TIMEOUT, find).await else {
            return Ok(());
        };
        world
            .journal
            .log(format_args!("  trigger: {} is {state}", host.name));
        world.journal.count("triggers", 1);
        reaction(actor.aimed_at(host)).await
    };
    let (caused, reacted) = tokio::join!(Box::pin(cause), Box::pin(react));
    caused.and(reacted)
}

/// A fault or a command, on the actor's target.
async fn interfere(mut actor: Actor<'_>) -> Result<()> {
    tokio::time::sleep(Duration::from_millis(actor.choose(&[0, 0, 50, 300]))).await;
    match actor.pick(11) {
        0 => faults::kill_postmaster(actor).await,
        1 => faults::kill_guard(actor).await,
        2 => faults::kill_sidecar(actor).await,
        3 => faults::kill_host(actor).await,
        4 => faults::shut_down_host(actor).await,
        5 => faults::freeze(actor).await,
        6 => faults::isolate(actor).await,
        7 => restarts::restart(actor).await,
        8 => restarts::reinit(actor).await,
        9 => membership::stop(actor).await,
        _ => primary::switchover(actor).await,
    }
}

/// A command with several steps.
async fn long_operation(mut actor: Actor<'_>) -> Result<()> {
    match actor.pick(5) {
        0 | 1 => restarts::rolling(actor).await,
        2 => restarts::minor_upgrade(actor).await,
        3 => restarts::reinit(actor).await,
        _ => primary::rehearse(actor).await,
    }
}

async fn change_primary(mut actor: Actor<'_>) -> Result<()> {
    if actor.chance(0.6) {
        return primary::switchover(actor).await;
    }
    faults::crash(
        actor.world,
        actor.host(1.0),
        actor.millis(3_000..6_000),
        actor.chance(0.5),
    )
    .await
}

/// Reacts while the `pre_promote` script of the next primary runs.
async fn before_promotion<'a>(
    mut actor: Actor<'a>,
    reaction: impl AsyncFnOnce(Actor<'a>) -> Result<()>,
) -> Result<()> {
    let world = actor.world;
    let marker = |host: &Host| world.root.join(format!("{}.hook.running", host.name));
    let is_elected = |host: &Host| std::fs::remove_file(marker(host)).is_ok();
    world.write_file("slow-promotion", "")?;
    let cause = change_primary(actor.fork());
    when(actor, cause, ("about to be promoted", is_elected), reaction).await
}

pub(super) async fn during_promotion(mut actor: Actor<'_>) -> Result<()> {
    if actor.world.features.has(Feature::PromotionHook) && actor.chance(0.5) {
        return before_promotion(actor, interfere).await;
    }
    let were_standbys: Vec<_> = actor.world.hosts.iter().map(Host::is_standby).collect();
    let is_promoted = |host: &Host| {
        were_standbys[host.index] && !host.is_standby() && host.postmaster().is_some()
    };
    let cause = change_primary(actor.fork());
    when(actor, cause, ("being promoted", is_promoted), interfere).await
}

pub(super) async fn restart_during_promotion(actor: Actor<'_>) -> Result<()> {
    before_promotion(actor, restarts::restart).await
}

fn is_stopping(host: &Host) -> bool {
    let file = std::fs::read_to_string(host.data.join("postmaster.pid"));
    file.is_ok_and(|text| text.contains("\nstopping"))
}

pub(super) async fn during_shutdown(mut actor: Actor<'_>) -> Result<()> {
    let cause = long_operation(actor.fork());
    when(actor, cause, ("shutting down", is_stopping), interfere).await
}

/// A switchover whose downtime consists mostly of the old primary's shutdown.
pub(super) async fn slow_switchover(mut actor: Actor<'_>) -> Result<()> {
    let (world, host, time) = (
        actor.world,
        actor.data_host(1.0),
        actor.millis(2_500..4_000),
    );
    // A shutdown waits for this process, but commits and checkpoints do not.
    let stall = faults::stall(world, host, "autovacuum launcher", time);
    let (stalled, switched) = tokio::join!(stall, primary::switchover(actor));
    stalled.and(switched)
}

pub(super) async fn during_suspension(mut actor: Actor<'_>) -> Result<()> {
    let is_suspended = |host: &Host| host.postmaster().is_some_and(|it| it.is_stopped());
    let cause = faults::blackout(actor.fork());
    when(actor, cause, ("suspended", is_suspended), interfere).await
}

fn is_cloning(host: &Host) -> bool {
    !host.processes(BASE_BACKUP).is_empty()
}

pub(super) async fn during_clone(mut actor: Actor<'_>) -> Result<()> {
    let cause = restarts::reinit(actor.fork());
    when(actor, cause, ("cloning", is_cloning), interfere).await
}

/// Restarts a replica whose `reinit` waits for the clone of another one.
pub(super) async fn restart_during_reinit<'a>(mut actor: Actor<'a>) -> Result<()> {
    // A second `reinit` would replace the data that this one may leave in place.
    let Some(_claim) = actor.world.claim("queued reinit") else {
        return Ok(());
    };
    // The members of a new cluster clone without taking turns.
    if actor
        .world
        .operator()
        .status()
        .await
        .is_ok_and(|status| status["epoch"] == 1)
    {
        primary::switchover(actor.fork()).await?;
    }
    let cause = restarts::reinit(actor.fork());
    when(
        actor,
        cause,
        ("cloning", is_cloning),
        async |mut actor: Actor<'a>| {
            let (world, cloning) = (actor.world, actor.data_host(0.0));
            let mut others = world
                .data_hosts()
                .iter()
                .filter(|host| host.index != cloning.index);
            let host = others.find(|host| host.is_standby()).unwrap_or(cloning);
            let stall = faults::stall(world, cloning, BASE_BACKUP, Duration::from_secs(3));
            let reinit = restarts::reinit(actor.aimed_at(host));
            let restart = async {
                world.hold(actor.millis(300..1_500)).await;
                restarts::restart(actor.aimed_at(host)).await
            };
            let (stall, reinit, restart) = tokio::join!(stall, reinit, restart);
            stall.and(reinit).and(restart)
        },
    )
    .await
}

pub(super) async fn during_backup(mut actor: Actor<'_>) -> Result<()> {
    let is_backing_up = |host: &Host| {
        let processes = host.processes("pgbackrest");
        processes
            .iter()
            .any(|it| it.command.split(' ').any(|word| word == "backup"))
    };
    let cause = backups::backup(actor.fork());
    when(actor, cause, ("taking a backup", is_backing_up), interfere).await
}

/// Starts a command with several steps while a replica is down.
pub(super) async fn during_outage(mut actor: Actor<'_>) -> Result<()> {
    let world = actor.world;
    let outage = faults::crash(
        world,
        actor.data_host(0.0),
        actor.millis(7_000..10_000),
        false,
    );
    let (outage, operation) = tokio::join!(outage, async {
        world.hold(actor.millis(0..3_000)).await;
        long_operation(actor).await
    });
    outage.and(operation)
}

/// Starts a command with several steps, and cancels a running operation.
pub(super) async fn cancel(mut actor: Actor<'_>) -> Result<()> {
    let (world, operation) = (actor.world, long_operation(actor.fork()));
    let (operation, canceled) = tokio::join!(operation, async {
        world.hold(actor.millis(100..3_000)).await;
        let operations = world.operator().operations().await.unwrap_or_default();
        if let Some(running) = operations.iter().rfind(|it| it.is_running()) {
            actor
                .command(&format!("operations cancel {}", running.id))
                .await?;
        }
        Ok(())
    });
    operation.and(canceled)
}
