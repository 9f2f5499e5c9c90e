//! Starts a failover drill on the primary when one is due by the setting `rehearse` and the last
//! minute was quiet.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use pgha_core::report::Finding;
use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_postgres::Session;
use tokio::time::{Instant, sleep};

use super::policy::{OVERDUE_AFTER, QUIET_PERIOD, check_quiet, is_due};
use super::{obstacle, operation, runner};
use crate::{HealthMonitor, drift, sql};

const NAME: &str = "rehearsal";

/// Starts the drill scheduler, which runs until the process exits.
pub fn start_drill_scheduler(monitor: &Arc<HealthMonitor>) {
    monitor
        .node
        .supervise("drill scheduler", run_scheduler(Arc::clone(monitor)));
}

async fn run_scheduler(monitor: Arc<HealthMonitor>) {
    let Some(joined) = monitor.node.joined() else {
        return;
    };
    let mut waits_since = None;
    loop {
        let view = joined.raft.state().borrow().clone();
        if !monitor.gate.is_open() || !is_due(&view.state, runner::now()) {
            waits_since = None;
            monitor.node.findings.warn(NAME, None);
            sleep(QUIET_PERIOD / 10).await;
            continue;
        }
        let unlogged = monitor.checks.unlogged.borrow().clone();
        if let Some(unlogged) = unlogged {
            let warning = Finding {
                text: format!("the scheduled failover drill is blocked: {unlogged}"),
                hint: "use ALTER TABLE ... SET LOGGED, or run `pgha-ctl rehearse` when losing \
                       their rows is acceptable"
                    .to_owned(),
            };
            monitor.node.findings.warn(NAME, Some(warning));
            sleep(QUIET_PERIOD / 10).await;
            continue;
        }
        let since = *waits_since.get_or_insert_with(Instant::now);
        if let Err(error) = drill_if_quiet(&monitor, view.state.settings.rehearse_max_writes).await
        {
            let finding = Finding {
                text: format!("the scheduled failover drill is more than a day overdue: {error:#}"),
                hint:
                    "raise rehearse.max_writes, or run `pgha-ctl rehearse` at a time of your choice"
                        .to_owned(),
            };
            tracing::debug!("failover drill postponed: {error:#}");
            monitor
                .node
                .findings
                .warn(NAME, (since.elapsed() > OVERDUE_AFTER).then_some(finding));
        }
    }
}

async fn drill_if_quiet(monitor: &Arc<HealthMonitor>, writes_max: u64) -> anyhow::Result<()> {
    let epoch = monitor.gate.open_epoch();
    let before = transactions(monitor).await;
    sleep(QUIET_PERIOD).await;
    let written = transactions(monitor).await?.saturating_sub(before?);
    check_quiet(written, writes_max)?;
    if let Some(unlogged) = drift::unlogged_tables(monitor, true).await? {
        bail!(unlogged);
    }
    let view = monitor.node.require_joined()?.raft.state().borrow().clone();
    if monitor.gate.open_epoch() == epoch && is_due(&view.state, runner::now()) {
        // A refusal every minute would fill the list of operations.
        obstacle::check_now(monitor.node.require_joined()?)
            .map_err(|why| anyhow::anyhow!("{why}"))?;
        let ran = async {
            operation::start(monitor, "pgha", false)
                .await?
                .run(monitor, &|_| {})
                .await
        }
        .await;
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
    let session = Session::connect(&server.session_options(), STATEMENT_TIMEOUT).await?;
    Ok(sql::drill::transaction_counter(&session, STATEMENT_TIMEOUT).await?)
}
