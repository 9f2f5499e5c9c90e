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
use pgha_node::postgres::{LocalPostgres, Running};
use pgha_node::rundir;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::shutdown::is_asked;

const EMPTY_MAX: Duration = Duration::from_secs(10);

const AGAIN: Duration = Duration::from_secs(1);

const RETIRE: Retire = Retire {
    fast: Duration::from_secs(10),
    immediate: Duration::from_secs(3),
};

/// The PostgreSQL that an earlier sidecar left, while a task deals with it.
#[derive(Clone)]
pub(super) struct Leftovers {
    outcome: watch::Receiver<Option<Result<(), String>>>,
    running: Arc<Mutex<Option<Running>>>,
    ending: Option<(Arc<Config>, Arc<LocalPostgres>)>,
}

impl Leftovers {
    /// Starts the task, which does nothing on a witness. A voter has `adopted` an epoch and may
    /// keep a standby running. On a voter the task also keeps retrying to stop processes whose
    /// storage hangs, because a primary may depend on this sidecar's grants.
    pub(super) fn look_after(
        config: &Arc<Config>,
        server: Option<Arc<LocalPostgres>>,
        adopted: Option<Epoch>,
    ) -> Self {
        let (tell, outcome) = watch::channel(None);
        let running = Arc::default();
        let ending = server.map(|server| (Arc::clone(config), server));
        let left = Self {
            outcome,
            running: Arc::clone(&running),
            ending: ending.clone(),
        };
        let runtime = Handle::current();
        tokio::task::spawn_blocking(move || {
            let outcome = ending.map_or(Ok(()), |(config, server)| {
                if let Some(epoch) = adopted
                    && let Some(standby) = runtime.block_on(goes_on(&server, epoch))
                {
                    *running.lock() = Some(standby);
                    return Ok(());
                }
                end(&config, &server, adopted.is_some())
            });
            tell.send_replace(Some(outcome.map_err(|error| format!("{error:#}"))));
        });
        left
    }

    /// Waits until none of the old processes runs, except for the standby that is returned. Only
    /// then may PostgreSQL be started.
    pub(super) async fn settled(&self) -> anyhow::Result<Option<Running>> {
        let mut view = self.outcome.clone();
        let outcome = view.wait_for(Option::is_some).await?.clone();
        outcome.unwrap_or(Ok(())).map_err(|why| anyhow!(why))?;
        Ok(self.take_running())
    }

    /// Waits for the task before this process exits. A standby that no agent took over is stopped
    /// on a requested shutdown, and keeps running after a failure.
    pub(super) async fn leave(self) -> anyhow::Result<()> {
        let running = self.settled().await?;
        let Some((config, server)) = self.ending.filter(|_| running.is_some() && is_asked()) else {
            return Ok(());
        };
        drop(running);
        tokio::task::spawn_blocking(move || end(&config, &server, false)).await?
    }

    fn take_running(&self) -> Option<Running> {
        let mut running = self.running.lock();
        running.take()
    }
}

async fn goes_on(server: &LocalPostgres, epoch: Epoch) -> Option<Running> {
    match server.adopt(epoch).await {
        Ok(running) => running,
        Err(why) => {
            let why = format!("{why:#}");
            tracing::info!(
                why,
                "the PostgreSQL of an earlier sidecar is stopped and started anew"
            );
            None
        }
    }
}

fn end(config: &Config, server: &LocalPostgres, votes: bool) -> anyhow::Result<()> {
    let options = server.guard_options()?;
    let order = TakeOver {
        run_dir: server.layout.run_dir.clone(),
        scope: options.scope(),
        retire: RETIRE,
        empty_timeout: EMPTY_MAX,
    };
    let taken = loop {
        match pgha_guard::take_over(&order) {
            Err(error) if votes && !is_asked() => {
                tracing::error!(%error, "what an earlier sidecar left does not end: it is tried again");
                std::thread::sleep(AGAIN);
            }
            taken => break taken?,
        }
    };
    if let Some(device) = &options.watchdog
        && let Err(error) = pgha_guard::stop_watchdog(device)
    {
        tracing::warn!(%error, device = %device.display(), "the watchdog device cannot be stopped");
    }
    if let Err(refused) = &taken.retired {
        tracing::warn!(%refused, "the guard of an earlier sidecar was killed");
    }
    // The old PostgreSQL has released the port by now.
    rundir::check_port(config)
}
