//! `pgha proxy --keep-sessions`: a session continues on the next primary if nothing that it relies
//! on was lost, and otherwise gets an error that says so.

mod cases;
mod client;
mod drivers;
mod failover;
mod ledger;
mod login;
mod order;
mod planned;
mod replay;
mod takeover;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use futures_util::future::select_ok;
use pgha_core::Epoch;
use pgha_core::continuity::MemberStatus;
use pgha_harness::netns::{Cut, Network, POSTGRES};
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, http, wait};

use crate::helpers::{TIMEOUT, until_value};

/// For tests without a failover: a busy machine must not cause one.
const LONG_LEASE_MS: u32 = 10_000;

fn options(members: usize, lease_ms: u32) -> ClusterOptions {
    let mut options = ClusterOptions::with_default_sizes(members).with_small_sizes();
    // Each promotion copies a WAL segment, and each rewind copies all of them.
    options
        .flags
        .push("--initdb-args=--wal-segsize=1".to_owned());
    options.initial("lease_ms", lease_ms)
}

/// A running `pgha proxy --keep-sessions`, killed when dropped.
struct Proxy {
    process: tokio::process::Child,
    read_write: Target,
    read_only: Target,
    http: SocketAddr,
    log: PathBuf,
}

impl Proxy {
    /// Starts a proxy on the clients' host, and waits until it knows the primary.
    async fn start(cluster: &mut Cluster, flags: &[&str]) -> anyhow::Result<Self> {
        let log = tempfile::NamedTempFile::with_prefix_in("proxy.log.", cluster.scratch.path())?;
        let log = log.into_temp_path().keep()?;
        let flags = [&["--keep-sessions"], flags].concat();
        let (process, [read_write, read_only, http]) = crate::proxy::start(cluster, &log, &flags)?;
        let target = |address| {
            let member = cluster.read_write("n1");
            member.map(|member| Target { address, ..member })
        };
        let proxy = Self {
            process,
            read_write: target(read_write)?,
            read_only: target(read_only)?,
            http,
            log,
        };
        proxy.until_logged("keeping sessions").await?;
        Ok(proxy)
    }

    async fn until_logged(&self, text: &str) -> anyhow::Result<()> {
        wait::until(&format!("`{text}` in the proxy's log"), TIMEOUT, || async {
            let log = std::fs::read_to_string(&self.log)?;
            ensure!(log.contains(text), "{log}");
            Ok(())
        })
        .await
    }

    async fn metrics(&self) -> anyhow::Result<String> {
        let namespace = self.read_write.namespace.as_ref();
        Ok(http::get_from(namespace, self.http, "/metrics").await?.body)
    }

    async fn until_metric(&self, name: &str, expected: u32) -> anyhow::Result<()> {
        wait::until(&format!("{name} = {expected}"), TIMEOUT, || async {
            let found = http::metric(&self.metrics().await?, name);
            ensure!(found == Some(expected.into()), "{found:?}");
            Ok(())
        })
        .await
    }

    /// The nonzero counts of kept and ended sessions, by reason.
    async fn reasons(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let metrics = http::parse(&self.metrics().await?)?;
        let mut counts = BTreeMap::new();
        for name in [
            "pgha_proxy_sessions_kept_total",
            "pgha_proxy_sessions_ended_total",
        ] {
            for (sample, count) in &metrics.get(name).context(name)?.samples {
                let reason = sample.split('"').nth(1).context("no reason label")?;
                counts.insert(reason.to_owned(), *count as u64);
            }
        }
        counts.retain(|_, count| *count > 0);
        Ok(counts)
    }
}

fn network(cluster: &Cluster) -> anyhow::Result<&Network> {
    cluster.network.as_ref().context("no namespaces")
}

/// What a member publishes to proxies. Fetched on its own host, so that no cut interferes.
async fn session_status(cluster: &Cluster, name: &str) -> anyhow::Result<MemberStatus> {
    let member = cluster.member(name)?;
    let response = http::get_from(
        member.namespace.as_ref(),
        member.addresses.http,
        "/sessions",
    );
    Ok(serde_json::from_str(&response.await?.body)?)
}

/// Waits for a primary that accepts writes, in an epoch later than `after`.
async fn until_primary(cluster: &Cluster, after: Option<Epoch>) -> anyhow::Result<(String, Epoch)> {
    let ask = async |name: String| {
        let server = session_status(cluster, &name).await?.server;
        let server = server.filter(|it| it.id.is_primary && Some(it.epoch) > after);
        anyhow::Ok((name, server.context("there is none")?.epoch))
    };
    wait::until(&format!("a primary after {after:?}"), TIMEOUT, || async {
        let requests = cluster.names().into_iter().map(|name| Box::pin(ask(name)));
        Ok(select_ok(requests).await?.0)
    })
    .await
}

/// Waits until `count` backends wait for this event.
async fn until_waiting(server: &Target, event: &str, count: usize) -> anyhow::Result<()> {
    let sql = format!(
        "SELECT count(*) FROM pg_stat_activity
         WHERE application_name = '{}' AND '{event}' IN (wait_event, wait_event_type)",
        client::APPLICATION
    );
    until_value(server, &sql, &i64::try_from(count)?).await
}

/// Undoes all faults, and waits until either replica can take over.
async fn recover(cluster: &mut Cluster) -> anyhow::Result<(String, Epoch)> {
    network(cluster)?.heal()?;
    cluster.restart_stopped()?;
    let cluster = &*cluster;
    wait::until("two replicas that can take over", TIMEOUT, || async {
        let (primary, epoch) = until_primary(cluster, None).await?;
        for name in cluster.names() {
            let server = session_status(cluster, &name).await?.server;
            ensure!(
                server.is_some_and(|it| it.epoch == epoch),
                "{name}: {server:?}"
            );
        }
        let status = cluster.status().await?;
        let (unhealthy, sync) = (status.unhealthy_reason(&cluster.names()), status.sync);
        ensure!(unhealthy.is_none(), "{unhealthy:?}");
        let is_guaranteed = sync.keeps_commits && sync.standbys.len() == 2;
        ensure!(sync.mode == "async" || is_guaranteed, "{sync:?}");
        Ok((primary, epoch))
    })
    .await
}

/// Stops the primary's WAL from reaching any replica.
fn withhold_wal(cluster: &Cluster, primary: &str) -> anyhow::Result<()> {
    let cut = Cut::Port(cluster.index(primary)?, POSTGRES);
    network(cluster)?.cut(cut)
}
