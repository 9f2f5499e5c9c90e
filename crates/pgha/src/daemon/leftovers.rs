//! Handles the PostgreSQL that an earlier sidecar left: a standby keeps running, anything else is
//! stopped. This runs concurrently with startup, because stopping a hung PostgreSQL takes seconds,
//! during which the other members may need this member's vote and grant.

use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use parking_lot::Mutex;
use pgha_config::Config;
use pgha_core::Epoch;
use pgha_guard::{Retire, TakeOver};
use pgha_node::postgres::{AdoptedStandby, LocalPostgres};
use pgha_node::rundir;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::shutdown::is_shutdown_requested;

const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

const RETIRE: Retire = Retire {
    fast: Duration::from_secs(10),
    immediate: Duration::from_secs(3),
};

/// The PostgreSQL that an earlier sidecar left, while a task deals with it.
#[derive(Clone)]
pub(super) struct Leftovers {
    outcome: watch::Receiver<Option<Result<(), String>>>,
    running: Arc<Mutex<Option<AdoptedStandby>>>,
    stop_target: Option<(Arc<Config>, Arc<LocalPostgres>)>,
}

impl Leftovers {
    /// Starts the task, which does nothing on a witness. A voter has `adopted` an epoch and may
    /// keep a standby running. On a voter the task also keeps retrying to stop processes whose
    /// storage hangs, because a primary may depend on this sidecar's grants.
    pub(super) fn spawn(
        config: &Arc<Config>,
        server: Option<Arc<LocalPostgres>>,
        adopted: Option<Epoch>,
    ) -> Self {
        let (sender, outcome) = watch::channel(None);
        let running = Arc::default();
        let stop_target = server.map(|server| (Arc::clone(config), server));
        let left = Self {
            outcome,
            running: Arc::clone(&running),
            stop_target: stop_target.clone(),
        };
        let runtime = Handle::current();
        tokio::task::spawn_blocking(move || {
            let outcome = stop_target.map_or(Ok(()), |(config, server)| {
                if let Some(epoch) = adopted
                    && let Some(standby) = runtime.block_on(adopt_standby(&server, epoch))
                {
                    *running.lock() = Some(standby);
                    return Ok(());
                }
                stop_processes(&config, &server, adopted.is_some())
            });
            sender.send_replace(Some(outcome.map_err(|error| format!("{error:#}"))));
        });
        left
    }

    /// Waits until none of the old processes runs, except for the standby that is returned. Only
    /// then may PostgreSQL be started.
    pub(super) async fn wait(&self) -> anyhow::Result<Option<AdoptedStandby>> {
        let mut view = self.outcome.clone();
        let outcome = view.wait_for(Option::is_some).await?.clone();
        outcome.unwrap_or(Ok(())).map_err(|why| anyhow!(why))?;
        Ok(self.take_running())
    }

    /// Waits for the task before this process exits. A standby that no agent took over is stopped
    /// on a requested shutdown, and keeps running after a failure.
    pub(super) async fn finish(self) -> anyhow::Result<()> {
        let running = self.wait().await?;
        let Some((config, server)) = self
            .stop_target
            .filter(|_| running.is_some() && is_shutdown_requested())
        else {
            return Ok(());
        };
        drop(running);
        tokio::task::spawn_blocking(move || stop_processes(&config, &server, false)).await?
    }

    fn take_running(&self) -> Option<AdoptedStandby> {
        let mut running = self.running.lock();
        running.take()
    }
}

async fn adopt_standby(server: &LocalPostgres, epoch: Epoch) -> Option<AdoptedStandby> {
    match server.adopt(epoch).await {
        Ok(running) => running,
        Err(why) => {
            let why = format!("{why:#}");
            tracing::info!(
                why,
                "restarting the PostgreSQL server left by the previous sidecar"
            );
            None
        }
    }
}

fn stop_processes(config: &Config, server: &LocalPostgres, votes: bool) -> anyhow::Result<()> {
    let options = server.guard_options()?;
    let request = TakeOver {
        run_dir: server.layout.run_dir.clone(),
        scope: options.scope(),
        retire: RETIRE,
        empty_timeout: EXIT_TIMEOUT,
    };
    let taken = loop {
        match pgha_guard::take_over(&request) {
            Err(error) if votes && !is_shutdown_requested() => {
                tracing::error!(%error, "could not stop the processes left by the previous sidecar; retrying");
                std::thread::sleep(RETRY_INTERVAL);
            }
            taken => break taken?,
        }
    };
    if let Some(device) = &options.watchdog
        && let Err(error) = pgha_guard::stop_watchdog(device)
    {
        tracing::warn!(%error, device = %device.display(), "could not disarm the watchdog device");
    }
    if let Err(refused) = &taken.retired {
        tracing::warn!(%refused, "killed the guard of the previous sidecar");
    }
    // The old PostgreSQL has released the port by now.
    rundir::check_port(config)
}
