//! Begins a rehearsal on the primary when the setting `rehearse` asks for one, and the last minute was quiet.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use pgha_core::ClusterState;
use pgha_core::report::Trouble;
use pgha_node::postgres::STATEMENT_MAX;
use pgha_postgres::Session;
use tokio::time::{Instant, sleep};

use super::rehearse;
use crate::{HealthMonitor, compare, sql};

const NAME: &str = "rehearsal";
const QUIET_FOR: Duration = Duration::from_secs(60);
/// Most clusters have a quiet minute each night.
const WARNS_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

/// Works until the process ends.
pub fn rehearse_when_due(monitor: &Arc<HealthMonitor>) {
    tokio::spawn(keep(Arc::clone(monitor)));
}

async fn keep(monitor: Arc<HealthMonitor>) {
    let Some(joined) = monitor.node.joined() else {
        return;
    };
    let mut waits_since = None;
    loop {
        let view = joined.raft.state().borrow().clone();
        if !monitor.gate.is_open() || !is_due(&view.state) {
            waits_since = None;
            monitor.node.troubles.warn(NAME, None);
            sleep(QUIET_FOR / 10).await;
            continue;
        }
        let unlogged = monitor.checks.unlogged.borrow().clone();
        if let Some(unlogged) = unlogged {
            let warning = Trouble {
                text: format!("the scheduled rehearsal does not run: {unlogged}"),
                way_out: "use ALTER TABLE ... SET LOGGED, or run `pgha-ctl rehearse` when their rows may be lost".to_owned(),
            };
            monitor.node.troubles.warn(NAME, Some(warning));
            sleep(QUIET_FOR / 10).await;
            continue;
        }
        let since = *waits_since.get_or_insert_with(Instant::now);
        if let Err(error) =
            rehearse_if_quiet(&monitor, view.state.settings.rehearse_max_writes).await
        {
            let trouble = Trouble {
                text: format!(
                    "the rehearsal of the failover has been due for over a day: {error:#}"
                ),
                way_out:
                    "raise rehearse.max_writes, or run `pgha-ctl rehearse` at a time of your choice"
                        .to_owned(),
            };
            tracing::debug!("the rehearsal waits: {error:#}");
            monitor
                .node
                .troubles
                .warn(NAME, (since.elapsed() > WARNS_AFTER).then_some(trouble));
        }
    }
}

fn is_due(state: &ClusterState) -> bool {
    let last = state.rehearsal.as_ref().map_or(0, |last| last.at);
    let every = state.settings.rehearse.seconds();
    every.is_some_and(|every| rehearse::now() >= last + every)
}

async fn rehearse_if_quiet(monitor: &HealthMonitor, writes_max: u64) -> anyhow::Result<()> {
    let epoch = monitor.gate.open_epoch();
    let before = transactions(monitor).await;
    sleep(QUIET_FOR).await;
    let each_second = transactions(monitor).await?.saturating_sub(before?) / QUIET_FOR.as_secs();
    ensure!(
        each_second <= writes_max,
        "{each_second} transactions a second write"
    );
    if let Some(unlogged) = compare::unlogged_tables(monitor, true).await? {
        bail!(unlogged);
    }
    let view = monitor.node.require_joined()?.raft.state().borrow().clone();
    if monitor.gate.open_epoch() == epoch && is_due(&view.state) {
        let ran = rehearse::run(monitor, "pgha", &|_| {}).await;
        ran.map_err(|status| anyhow::anyhow!("{}", status.message()))?;
    }
    Ok(())
}

async fn transactions(monitor: &HealthMonitor) -> anyhow::Result<u64> {
    let server = monitor
        .node
        .server
        .as_ref()
        .context("a witness has no data")?;
    let session = Session::connect(&server.session_options(), STATEMENT_MAX).await?;
    Ok(sql::survey::transactions(&session, STATEMENT_MAX).await?)
}
