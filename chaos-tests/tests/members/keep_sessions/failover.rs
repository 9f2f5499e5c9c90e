//! Failovers and crashes, with every commit stopped at a known point.

use std::time::Duration;

use anyhow::{Context, ensure};
use pgha_harness::Cluster;
use pgha_harness::member::Component;
use pgha_harness::netns::{self, Cut, READ_WRITE};
use pgha_harness::sql::Target;

use super::cases::{Cases, EARLY_COMMITS, INSERT, SCHEMA, Stop, Tenant};
use super::client::Client;
use super::client::Request::Simple;
use super::{Proxy, network, options, recover, until_primary, until_waiting, withhold_wal};
use crate::helpers::{others, until_rows, until_value};

const LEASE_MS: u32 = 4000;
/// Drops all read-write traffic of the clients' host, which follows the three members. The proxy
/// still learns of a new primary.
const CLIENT_TRAFFIC: Cut = Cut::Port(3, READ_WRITE);
/// Many times the interval at which the proxy samples the primary's WAL position.
const LONG_IDLE: Duration = Duration::from_secs(4);
/// A commit that no standby has must not be confirmed in this time.
const BLOCKED_PERIOD: Duration = Duration::from_secs(1);

async fn start(mode: &str) -> anyhow::Result<(Cluster, Proxy)> {
    let options = options(3, LEASE_MS)
        .in_namespaces()
        .initial("sync.mode", mode);
    let mut cluster = Cluster::start_with(options.initial("on_primary_crash", "restart")).await?;
    let proxy = Proxy::start(&mut cluster, &[]).await?;
    Client::connect(&proxy.read_write)
        .await?
        .run(SCHEMA)
        .await?;
    until_rows(&cluster, "barriers", 2).await?;
    Ok((cluster, proxy))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_in_flight_are_resolved() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("commits_in_flight_are_resolved") {
        return Ok(());
    }
    // In `sync` mode, a commit would wait for unreachable standbys only briefly.
    let (mut cluster, proxy) = start("strict").await?;
    cut_off_primary(&mut cluster, &proxy)
        .await
        .context("host cut off")?;
    crash_primary(&mut cluster, &proxy)
        .await
        .context("crash restart")?;
    reuse_transaction_id(&mut cluster, &proxy)
        .await
        .context("reused transaction ID")?;
    cluster.finish();
    Ok(())
}

/// No connection is closed, so the proxy has to leave the old primary on its own.
async fn cut_off_primary(cluster: &mut Cluster, proxy: &Proxy) -> anyhow::Result<()> {
    let (primary, epoch) = recover(cluster).await?;
    let (direct, network) = (cluster.direct(&primary)?, network(cluster)?);
    let cases = Cases::start(proxy, &direct, "cut").await?;
    network.cut(CLIENT_TRAFFIC)?;
    cases.release_early().await?;
    until_rows(cluster, "notes", EARLY_COMMITS.try_into()?).await?;
    network.cut(Cut::Host(cluster.index(&primary)?))?;
    network.heal_cut(CLIENT_TRAFFIC)?;
    until_primary(cluster, Some(epoch)).await?;
    cases.check(proxy, Stop::Failure).await
}

/// The early commits are flushed but still wait for a standby, so crash recovery completes them.
async fn crash_primary(cluster: &mut Cluster, proxy: &Proxy) -> anyhow::Result<()> {
    let (primary, epoch) = recover(cluster).await?;
    let direct = cluster.direct(&primary)?;
    let cases = Cases::start(proxy, &direct, "crash").await?;
    withhold_wal(cluster, &primary)?;
    cases.release_early().await?;
    until_waiting(&direct, "SyncRep", EARLY_COMMITS).await?;
    let confirmed = proxy.reasons().await?.remove("committed");
    // Freezing keeps the backends from reacting to the postmaster's death.
    cluster.member(&primary)?.freeze(Component::Postgres)?;
    cluster.member_mut(&primary)?.kill(Component::Postgres)?;
    until_value(&direct, "SELECT pg_is_in_recovery()", &false).await?;
    tokio::time::sleep(BLOCKED_PERIOD).await;
    ensure!(
        proxy.reasons().await?.remove("committed") == confirmed,
        "confirmed a commit that no standby has"
    );
    network(cluster)?.heal()?;
    let (restarted, _) = until_primary(cluster, Some(epoch)).await?;
    ensure!(restarted == primary, "failed over to {restarted}");
    cases.check(proxy, Stop::Failure).await
}

/// Commits `count` empty transactions that each take an ID.
async fn consume_transaction_ids(server: &Target, count: usize) -> anyhow::Result<()> {
    server
        .run(&"BEGIN; SELECT txid_current(); COMMIT;".repeat(count))
        .await
}

/// A commit is lost, and the new primary commits another transaction with the same ID before the
/// proxy can ask. Meanwhile the proxy holds the statements of other sessions.
async fn reuse_transaction_id(cluster: &mut Cluster, proxy: &Proxy) -> anyhow::Result<()> {
    let (primary, epoch) = recover(cluster).await?;
    let direct = cluster.direct(&primary)?;
    let mut lost = Tenant::connect(&proxy.read_write, "lost").await?;
    let mut held = Tenant::connect(&proxy.read_write, "held").await?;
    let mut cancelled = Tenant::connect(&proxy.read_write, "cancelled").await?;
    withhold_wal(cluster, &primary)?;
    // Skips the IDs that the promotion will use.
    consume_transaction_ids(&direct, 50).await?;
    lost.client.run("BEGIN").await?;
    let id = lost
        .client
        .run(&format!("{INSERT} RETURNING txid_current()"))
        .await?;
    lost.client.send(Simple("COMMIT")).await;
    until_waiting(&direct, "SyncRep", 1).await?;
    network(cluster)?.cut(CLIENT_TRAFFIC)?;
    cluster.member_mut(&primary)?.kill(Component::Node)?;

    let promoted = cluster.direct(&until_primary(cluster, Some(epoch)).await?.0)?;
    consume_transaction_ids(&promoted, 200).await?;
    until_value(&promoted, &format!("SELECT txid_status({id})"), "committed").await?;
    proxy.until_metric("pgha_proxy_held_now", 3).await?;
    held.client.send(Simple(INSERT)).await;
    cancelled.client.send(Simple(INSERT)).await;
    cancelled.client.cancel().await?;
    network(cluster)?.heal_cut(CLIENT_TRAFFIC)?;

    lost.client.receive().await?.assert_error("40001", 'I')?;
    lost.assert_intact(0).await?;
    held.client.receive().await?.text()?;
    held.assert_intact(1).await?;
    cancelled.assert_intact(0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_sessions_that_lost_nothing_continue() -> anyhow::Result<()> {
    if netns::skip_if_unavailable("only_sessions_that_lost_nothing_continue") {
        return Ok(());
    }
    let (mut cluster, proxy) = start("async").await?;
    let mut idle = Tenant::connect(&proxy.read_write, "idle").await?;
    idle.client.run(INSERT).await?;
    let long_idle = tokio::time::sleep(LONG_IDLE);
    move_between_replicas(&mut cluster, &proxy)
        .await
        .context("read-only port")?;
    let (primary, epoch) = recover(&mut cluster).await?;
    long_idle.await;
    let mut writer = Tenant::connect(&proxy.read_write, "lost").await?;
    let mut reader = Tenant::connect(&proxy.read_write, "lost").await?;
    writer.client.run(INSERT).await?;
    until_rows(&cluster, "notes", 2).await?;

    withhold_wal(&cluster, &primary)?;
    writer.client.run(INSERT).await?;
    reader.assert_intact(2).await?;
    cluster.member(&primary)?.freeze(Component::Node)?;
    let (promoted, _) = until_primary(&cluster, Some(epoch)).await?;
    until_value(
        &cluster.direct(&promoted)?,
        "SELECT count(*) FROM notes",
        &2_i64,
    )
    .await?;

    for mut tenant in [writer, reader] {
        tenant
            .client
            .receive()
            .await?
            .assert_fatal("08006", "lost")?;
    }
    idle.assert_intact(1).await?;
    let reasons = proxy.reasons().await?;
    ensure!(reasons.get("possible_data_loss") == Some(&2), "{reasons:?}");
    cluster.finish();
    Ok(())
}

/// A read-only session survives a restart of its replica, and then the loss of the next one.
async fn move_between_replicas(cluster: &mut Cluster, proxy: &Proxy) -> anyhow::Result<()> {
    recover(cluster).await?;
    let mut reader = Tenant::connect(&proxy.read_only, "replica").await?;
    let first = replica_of(cluster, &mut reader.client).await?;
    cluster.ctl().run_ok(&["restart", &first, "--yes"]).await?;
    reader.assert_intact(0).await?;
    recover(cluster).await?;

    let second = replica_of(cluster, &mut reader.client).await?;
    cluster.member_mut(&second)?.kill(Component::Node)?;
    reader.assert_intact(0).await?;
    replica_of(cluster, &mut reader.client).await.map(drop)
}

/// The replica that serves a session.
async fn replica_of(cluster: &Cluster, client: &mut Client) -> anyhow::Result<String> {
    let pid: i32 = client.run("SELECT pg_backend_pid()").await?.parse()?;
    for name in others(cluster, &until_primary(cluster, None).await?.0) {
        let processes = cluster.member(&name)?.postgres_processes();
        if processes.iter().any(|process| process.pid == pid) {
            return Ok(name);
        }
    }
    anyhow::bail!("no replica has backend {pid}")
}
