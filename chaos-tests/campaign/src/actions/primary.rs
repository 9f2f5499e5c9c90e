//! Commands that change the primary. The oracles compare their results with the history.

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::Value;

use super::actor::Actor;
use crate::journal::{Invocation, Outcome};
use crate::operator::RETRY_INTERVAL;
use crate::world::Host;

/// A change of primary that is done must name the member that was requested.
fn check_promoted(invocation: &Invocation, target: Option<&Host>) -> Result<()> {
    let entry = &invocation.result["entry"];
    let is_expected = match target {
        Some(host) => entry["primary"] == host.name,
        None => entry["primary"] != entry["previous_primary"],
    };
    ensure!(
        !invocation.is_done() || is_expected,
        "{invocation} is done with the entry {entry}"
    );
    Ok(())
}

pub(super) async fn switchover(mut actor: Actor<'_>) -> Result<()> {
    let host = actor.data_host(0.0);
    let target = actor.chance(0.5).then_some(host);
    let to = target.map(|host| format!("--to {}", host.name));
    let line = format!("switchover --yes {}", to.unwrap_or_default());
    let mut invocation = actor.command(&line).await?;
    if invocation.result["reason"] == "slot_not_ready" && actor.chance(0.3) {
        invocation = actor.command(&format!("{line} --allow-slot-loss")).await?;
    }
    check_promoted(&invocation, target)
}

/// Schedules a switchover, and cancels it before or after it is due.
pub(super) async fn schedule_switchover(mut actor: Actor<'_>) -> Result<()> {
    let world = actor.world;
    let at = Timestamp::now() + actor.millis(10_000..12_000);
    let mut scheduled = actor.command(&format!("switchover --at {at:.0}")).await?;
    if scheduled.outcome != Outcome::Refused {
        world.hold(actor.millis(0..14_000)).await;
        // The schedule disappears when it is due, so the status cannot confirm the outcome.
        scheduled.outcome = Outcome::Unknown;
        let is_scheduled = |status: &Value| !status["switchover_at"].is_null();
        actor
            .hold_and_undo(&scheduled, "switchover --cancel", is_scheduled)
            .await?;
    }
    Ok(())
}

pub(super) async fn failover(mut actor: Actor<'_>) -> Result<()> {
    let host = actor.data_host(0.0);
    let invocation = actor
        .command(&format!("failover --yes --to {}", host.name))
        .await?;
    check_promoted(&invocation, Some(host))
}

pub(super) async fn rehearse(mut actor: Actor<'_>) -> Result<()> {
    let drill = actor.command("rehearse --yes").await?;
    // The first primary is stopped by the first switchover.
    ensure!(
        !drill.is_done() || !drill.exited.is_empty(),
        "{drill} passed without a switchover"
    );
    Ok(())
}

/// Promotes the standby cluster by force, lets it diverge, and makes it a standby again.
pub(super) async fn promote_standby(mut actor: Actor<'_>) -> Result<()> {
    let world = actor.world;
    let Some(_claim) = world.claim("standby cluster") else {
        return Ok(());
    };
    let operator = world.standby_operator()?;
    let promotion = operator
        .run("promote-cluster --yes --source-is-down")
        .await?;
    if promotion.outcome == Outcome::Refused {
        return Ok(());
    }
    if promotion.is_done() {
        let server = world
            .standby
            .as_ref()
            .context("no standby cluster")?
            .direct("n1")?;
        let is_standby = server
            .value("SELECT pg_is_in_recovery()")
            .await
            .unwrap_or(false);
        ensure!(
            !is_standby,
            "{promotion} is done, but PostgreSQL is in recovery"
        );
        // The final comparison finds this row unless it is rewound.
        let _optional = server.run("INSERT INTO pgha_load VALUES (0, 0)").await;
    }
    world.hold(actor.outage()).await;
    while !operator.run(&world.demote_command()).await?.is_done() {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}
