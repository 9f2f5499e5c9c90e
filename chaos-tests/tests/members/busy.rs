//! Switchovers of servers that are slow to shut down, or that have many sessions.

use std::time::Duration;

use anyhow::{Context, ensure};
use nix::sys::signal::Signal;
use pgha_harness::process::signal;
use pgha_harness::{Cluster, ClusterOptions, wait};

use crate::helpers::{TIMEOUT, primary_first, set, until_logged, until_prints};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_shutdown_with_many_sessions_stays_a_switchover() -> anyhow::Result<()> {
    let options = ClusterOptions::new(3).initial("postgres.parameters.max_connections", 7000);
    let cluster = Cluster::start_with(options).await?;
    let ctl = cluster.ctl();
    until_prints(
        &ctl,
        &["doctor"],
        &["max_connections = 7000", "lease_ms=2000"],
    )
    .await?;
    set(&cluster, &["lease_ms=6000"]).await?;
    cluster.wait_healthy(TIMEOUT).await?;

    let [primary, target] = primary_first(&cluster).await?;
    let port = cluster.read_write(&primary)?;
    let (locker, oldest) = (port.connect(TIMEOUT).await?, port.connect(TIMEOUT).await?);
    locker.run("SELECT pg_advisory_lock(1)").await?;
    let (mut sessions, mut slow) = (Vec::new(), Vec::new());
    for number in 0..160 {
        let session = port.connect(TIMEOUT).await?;
        // These stay until the shutdown.
        session.run("BEGIN").await?;
        if number < 8 {
            slow.push(session.value::<i32>("SELECT pg_backend_pid()").await?);
        }
        sessions.push(session);
    }
    for pid in &slow {
        signal(*pid, Signal::SIGSTOP);
    }
    let meanwhile = async {
        let is_closed = || oldest.client().is_closed();
        wait::until_true("the idle session to close", TIMEOUT, is_closed).await?;
        locker
            .run("CREATE TABLE late ()")
            .await
            .context("writes have stopped")?;
        until_logged(cluster.member(&primary)?, "stopping PostgreSQL").await?;
        for pid in &slow {
            tokio::time::sleep(Duration::from_secs(1)).await;
            signal(*pid, Signal::SIGCONT);
        }
        Ok(())
    };
    let command = ["switchover", "--yes", "--to", &target];
    tokio::try_join!(ctl.run_ok(&command), meanwhile)?;
    let last = cluster.history().await?.pop().context("no history")?;
    ensure!(
        last.cause == "switchover" && last.primary == target,
        "{last:?}"
    );
    cluster.direct(&target)?.run("TABLE late").await?;
    cluster.finish();
    Ok(())
}
