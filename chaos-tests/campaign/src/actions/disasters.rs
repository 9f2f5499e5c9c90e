//! Events after which the cluster continues with a different history.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use pgha_harness::process::{self, run_ok};
use pgha_harness::{Member, wait};
use tokio::time::sleep;

use super::actor::Actor;
use super::faults;
use crate::journal::Outcome;
use crate::recovery::{wait_converged, wait_recovered};
use crate::restores::{Restored, restore_random_time, write_row};
use crate::world::{TIMEOUT, World};

/// Accepts a restore, and interrupts that. The cluster must have either all of it or none.
pub(super) async fn rollback(mut actor: Actor<'_>) -> Result<()> {
    let world = actor.world;
    write_row(world, &world.hosts[0].port).await?;
    let before = wait_converged(world).await?;
    let Restored {
        host,
        rows: restored,
        ..
    } = restore_random_time(world, &before, &mut actor.rng).await?;
    let mut other = if actor.chance(0.6) {
        actor.aimed_at(host)
    } else {
        actor.fork()
    };
    let operation = async || {
        let operations = world.operator().operations().await?;
        anyhow::Ok(
            operations
                .into_iter()
                .find(|it| it.kind == "restore_accept"),
        )
    };
    let interruption = async {
        world
            .watch(Duration::from_secs(15), || {
                host.postmaster().is_none().then_some(())
            })
            .await;
        sleep(other.millis(0..2_500)).await;
        match other.pick(6) {
            0 => faults::kill_sidecar(other).await,
            1 => faults::kill_host(other).await,
            2 => faults::kill_postmaster(other).await,
            3 => faults::isolate(other).await,
            4 => match operation().await {
                Ok(Some(it)) => other
                    .command(&format!("operations cancel {}", it.id))
                    .await
                    .map(drop),
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    };
    let (accept, ()) = tokio::try_join!(actor.command("restore accept --yes"), interruption)?;
    // Only a failover to the restored member, or an operator, may defeat it.
    ensure!(
        accept.outcome != Outcome::Failed
            || ["canceled", "is_primary"]
                .iter()
                .any(|it| accept.result["reason"] == *it),
        "{accept} has failed"
    );
    wait_recovered(world).await?;
    let is_done = operation().await?.is_some_and(|it| it.outcome == "done");
    ensure!(
        accept.outcome == Outcome::Unknown || accept.is_done() == is_done,
        "the record of {accept} has another outcome"
    );
    let (after, expected) = (
        wait_converged(world).await?,
        if is_done { restored } else { before },
    );
    ensure!(
        after == expected,
        "after {accept} (done: {is_done}), the cluster has {} rows instead of {}",
        after.len(),
        expected.len()
    );
    world.journal.count("rollbacks", usize::from(is_done));
    Ok(())
}

/// Cuts the power of all hosts, runs a script on their directories, and boots them.
pub(super) async fn while_off(world: &World<'_>, script: &str) -> Result<()> {
    let _claims: Vec<_> = world
        .hosts
        .iter()
        .map(|host| world.claim(&host.name))
        .collect();
    let processes: Vec<_> = world
        .hosts
        .iter()
        .flat_map(|host| faults::all_processes(world, host))
        .collect();
    process::signal_all(&processes, Signal::SIGSTOP);
    for host in &world.hosts {
        host.namespace.kill_all();
        wait::until_true("the exit of a sidecar", TIMEOUT, || {
            !world.with_member(host, Member::is_up)
        })
        .await?;
    }
    let script = format!("for it in n? n?.tablespace; do if [ -d $it ]; then {script}; fi; done");
    run_ok(
        Command::new("sh")
            .args(["-ec", &script])
            .current_dir(&world.root),
    )?;
    world.cluster.borrow_mut().restart_stopped()?;
    wait_recovered(world).await
}

/// Reverts all hosts, but not the repository.
pub(super) async fn snapshot_revert(mut actor: Actor<'_>) -> Result<()> {
    let world = actor.world;
    let before = wait_converged(world).await?;
    while_off(world, "cp -a $it $it.snapshot").await?;
    for _ in 0..actor.pick(3) {
        world
            .operator()
            .insist("switchover --yes --allow-slot-loss")
            .await?;
    }
    write_row(world, &world.hosts[0].port).await?;
    world.operator().insist("backup check").await?;
    while_off(world, "rm -r $it; mv $it.snapshot $it").await?;
    world.operator().insist("backup check").await?;
    let events = world
        .operator()
        .query::<serde_json::Value>("events")
        .await?;
    ensure!(
        events.to_string().contains("repository_ahead"),
        "no event reports the revert"
    );
    if world.standby.is_some() {
        world.standby_operator()?.insist("reinit --yes n1").await?;
    }
    ensure!(
        wait_converged(world).await? == before,
        "the rows are not those of the snapshots"
    );
    world.journal.count("snapshot reverts", 1);
    Ok(())
}

/// Moves the writes to the standby cluster and back.
pub(super) async fn site_switch(actor: Actor<'_>) -> Result<()> {
    let world = actor.world;
    let (here, there) = (world.operator(), world.standby_operator()?);
    let standby = world.standby.as_ref().context("no standby cluster")?;
    let mut expected = wait_converged(world).await?;
    here.insist(&world.demote_to(&standby.members[0].addresses.read_write.to_string()))
        .await?;
    there.insist("promote-cluster --yes").await?;
    let server = standby.direct("n1")?;
    for _ in 0..2 {
        expected.insert(write_row(world, &server).await?);
        server.run("SELECT pg_switch_wal()").await?;
    }
    here.wait_healthy().await?;
    there.insist(&world.demote_command()).await?;
    here.insist("promote-cluster --yes").await?;
    ensure!(
        wait_converged(world).await? == expected,
        "the switch has changed the rows"
    );
    world.journal.count("site switches", 1);
    Ok(())
}
