//! A new proxy process replaces a running one.

use anyhow::ensure;
use pgha_harness::Cluster;
use tokio::process::Child;
use tokio::time::timeout;

use super::cases::{INSERT, SCHEMA, Tenant};
use super::client::Client;
use super::client::Request::Simple;
use super::{LONG_LEASE_MS, Proxy, options, until_waiting};
use crate::helpers::TIMEOUT;

fn start_next(cluster: &Cluster, proxy: &Proxy, flag: &str) -> anyhow::Result<Child> {
    let listeners = [
        proxy.read_write.address,
        proxy.read_only.address,
        proxy.http,
    ];
    let flags = ["--keep-sessions", "--takeover", flag];
    crate::proxy::start_on(
        cluster,
        listeners,
        &proxy.log.with_extension("next"),
        &flags,
    )
}

/// Returns the old process.
async fn replace(cluster: &Cluster, proxy: &mut Proxy, flag: &str) -> anyhow::Result<Child> {
    let next = start_next(cluster, proxy, flag)?;
    proxy.until_logged("has taken over").await?;
    std::fs::rename(proxy.log.with_extension("next"), &proxy.log)?;
    proxy.until_logged("keeping sessions").await?;
    Ok(std::mem::replace(&mut proxy.process, next))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_outlast_a_takeover() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(options(1, LONG_LEASE_MS)).await?;
    let mut proxy = Proxy::start(&mut cluster, &[]).await?;
    let direct = cluster.direct("n1")?;
    direct.run(SCHEMA).await?;
    let mut oldest = Tenant::connect(&proxy.read_write, "oldest").await?;
    oldest.client.run("BEGIN").await?;
    oldest.client.run(INSERT).await?;

    let mut broken = start_next(&cluster, &proxy, "--socket-dir=/nonexistent")?;
    ensure!(timeout(TIMEOUT, broken.wait()).await??.code() == Some(1));
    let mut first = replace(&cluster, &mut proxy, "--takeover-timeout-ms=100").await?;
    let mut overdue = Client::connect(&proxy.read_write).await?;
    let mut second = replace(&cluster, &mut proxy, "--replay").await?;
    overdue
        .receive()
        .await?
        .assert_fatal("57P01", "shutting down")?;
    drop(overdue);
    ensure!(timeout(TIMEOUT, second.wait()).await??.success());
    let mut newest = Tenant::connect(&proxy.read_write, "newest").await?;
    proxy.until_metric("pgha_proxy_sessions_total", 1).await?;

    oldest.client.run("COMMIT").await?;
    oldest.client.send(Simple("SELECT pg_sleep(600)")).await;
    until_waiting(&direct, "PgSleep", 1).await?;
    oldest.client.cancel().await?;
    // Only a drain can keep a session whose function has changed a setting.
    oldest.client.run("SELECT choose_region()").await?;
    cluster.ctl().run_ok(&["stop", "--all", "--yes"]).await?;
    cluster.ctl().run_ok(&["start", "--all"]).await?;
    ensure!(
        oldest
            .client
            .run("SELECT current_setting('app.region') FROM notes")
            .await?
            == "north"
    );
    drop(oldest);
    ensure!(timeout(TIMEOUT, first.wait()).await??.success());
    newest.assert_intact(0).await?;
    cluster.finish();
    Ok(())
}
