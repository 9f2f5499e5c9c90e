//! The loaded profile: large shared buffers, pgbench at saturation and many idle sessions.

use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::{StreamExt, TryStreamExt, stream};
use pgha_harness::sql::{Session, Target};
use pgha_harness::{pgbench, wait};

use super::profile::Profile;
use super::system::{HOSTS, System};
use crate::pgbench::Pgbench;

const TIMEOUT: Duration = Duration::from_secs(180);
const CONCURRENT_LOGINS: usize = 4;

impl Profile {
    /// Creates pgbench's tables, and flushes them so that the first round does not pay for that.
    pub(super) async fn initialize(
        self,
        system: &impl System,
        primary: usize,
    ) -> anyhow::Result<()> {
        let port = system.port(primary)?;
        pgbench::initialize(&port, self.scale)?;
        checkpoint(&port).await?;
        wait_replayed(&port).await?;
        for replica in (0..HOSTS).filter(|host| *host != primary) {
            checkpoint(&system.postgres(replica)?).await?;
        }
        Ok(())
    }
}

async fn checkpoint(server: &Target) -> anyhow::Result<()> {
    let session = server.connect(TIMEOUT).await?;
    let done = session.client().batch_execute("CHECKPOINT");
    Ok(tokio::time::timeout(TIMEOUT, done).await??)
}

/// Waits until both replicas have replayed the WAL that the primary has now.
pub(super) async fn wait_replayed(primary: &Target) -> anyhow::Result<()> {
    let session = primary.connect(TIMEOUT).await?;
    let end: String = session.value("SELECT pg_current_wal_lsn()::text").await?;
    let sql = format!("SELECT count(*) FROM pg_stat_replication WHERE replay_lsn >= '{end}'");
    wait::until("the replicas to catch up", TIMEOUT, || async {
        let replicas: i64 = session.value(&sql).await?;
        anyhow::ensure!(replicas == 2, "{replicas} have reached {end}");
        Ok(())
    })
    .await
}

/// pgbench and the idle sessions. Neither reconnects after a fault.
pub(super) struct Saturation {
    pgbench: Pgbench,
    idle: Vec<Session>,
    monitor: Session,
    started: Instant,
}

impl Saturation {
    pub(super) async fn start<S: System>(
        system: &S,
        primary: usize,
        profile: Profile,
    ) -> anyhow::Result<Self> {
        let port = system.port(S::load_host(primary))?;
        let logins = stream::iter(0..profile.sessions).map(|_| port.connect(TIMEOUT));
        let idle = logins
            .buffer_unordered(CONCURRENT_LOGINS)
            .try_collect()
            .await?;
        let monitor = port.connect(TIMEOUT).await?;
        monitor.run("TRUNCATE pgbench_history").await?;
        wait_replayed(&port).await?;
        let log = system.hosts()?.scratch.join("pgbench.log");
        Ok(Self {
            pgbench: Pgbench::start(&port, &pgbench::SATURATION, log)?,
            idle,
            monitor,
            started: Instant::now(),
        })
    }

    /// Returns the transactions per second so far. Fails if any client was disconnected.
    pub(super) async fn tps(&mut self) -> anyhow::Result<f64> {
        self.pgbench
            .check()
            .context("pgbench failed without a fault")?;
        let is_closed = self.idle.iter().any(|session| session.client().is_closed());
        anyhow::ensure!(!is_closed, "an idle session was closed without a fault");
        let count: i64 = self
            .monitor
            .value("SELECT count(*) FROM pgbench_history")
            .await?;
        Ok((count as f64 / self.started.elapsed().as_secs_f64()).round())
    }
}
