//! Measures the cost of synchronous replication, compared with plain PostgreSQL configured the same
//! way.

use std::time::Duration;

use anyhow::Context;

use crate::failover::gap_after_host_loss;
use crate::figures::{Figure, Unit, median};
use crate::throughput::Pgbench;
use pgha_harness::cluster::Cluster;
use pgha_harness::options::ClusterOptions;
use pgha_harness::plain::{self, PlainPostgres};

const TIMEOUT: Duration = Duration::from_secs(90);
const CLIENTS: [&str; 2] = ["1", "16"];
/// Rounds are interleaved, so that background load affects all variants equally.
const ROUNDS_MAX: usize = 5;
const SCALE: &str = "10";

pub(super) async fn measure(rounds: usize) -> anyhow::Result<Vec<Figure>> {
    let mut cluster = Cluster::start_with(ClusterOptions::new(3)).await?;
    let mut figures = transactions(&mut cluster, rounds).await?;
    cluster
        .set_synchronous(&["sync.mode=sync", "sync.count=2"], 2)
        .await?;
    let mut stalls = Vec::new();
    for round in 0..rounds {
        stalls.push(gap(&mut cluster, round, false).await?);
    }
    let stall = Figure::new("sync, a listed replica is lost", Unit::Seconds, stalls);
    figures.push(stall.below(None, Some(1.5)));
    for mode in ["async", "sync", "strict"] {
        let standbys = if mode == "async" { 0 } else { 2 };
        let set = format!("sync.mode={mode}");
        cluster
            .set_synchronous(&[&set, "sync.count=1"], standbys)
            .await?;
        let mut gaps = Vec::new();
        for round in 0..rounds {
            gaps.push(gap(&mut cluster, round, true).await?);
        }
        let title = format!("{mode}, the primary's host is lost");
        figures.push(Figure::new(title, Unit::Seconds, gaps));
    }
    cluster.finish();
    Ok(figures)
}

/// Measures TPC-B throughput with `pgbench`, connected directly to the servers.
async fn transactions(cluster: &mut Cluster, rounds: usize) -> anyhow::Result<Vec<Figure>> {
    let primary = cluster.primary().await?;
    let ports = [
        cluster.ports.take()?,
        cluster.ports.take()?,
        cluster.ports.take()?,
    ];
    let plain = start_plain_cluster(cluster, ports).await?;
    let to_plain = |password: &str| Pgbench {
        password: password.to_owned(),
    };
    let pgha = to_plain(&cluster.direct(&primary)?.password);
    let other = to_plain(plain::PASSWORD);
    let (own_port, port) = (
        cluster.member(&primary)?.addresses.postgres.port(),
        ports[0],
    );
    let fill = ["--initialize", "--quiet", "--scale", SCALE];
    pgha.run(own_port, &fill)?;
    other.run(port, &fill)?;
    let mut figures = Vec::new();
    for clients in CLIENTS {
        // Asynchronous and synchronous, each of pgha and of plain PostgreSQL.
        let mut tps: [[Vec<f64>; 2]; 2] = Default::default();
        for _ in 0..rounds.min(ROUNDS_MAX) {
            for (mode, tps) in ["async", "sync"].into_iter().zip(&mut tps) {
                let standbys = if mode == "sync" { 2 } else { 0 };
                cluster
                    .set_synchronous(&[&format!("sync.mode={mode}")], standbys)
                    .await?;
                let names = if mode == "sync" { "ANY 1 (b, c)" } else { "" };
                let target = plain[0].target();
                let alter = format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'");
                target.run(&alter).await?;
                target.run("SELECT pg_reload_conf()").await?;
                tps[0].push(pgha.sample(own_port, None, "tpcb-like", clients)?.tps);
                tps[1].push(other.sample(port, None, "tpcb-like", clients)?.tps);
            }
        }
        let [[own_async, plain_async], [own_sync, plain_sync]] =
            tps.map(|of| of.map(|tps| median(&tps).unwrap_or(f64::NAN)));
        let figure = |what: &str, ratio: f64| {
            let title = format!("TPC-B, {clients} clients: {what}");
            Figure::new(title, Unit::Ratio, vec![ratio])
        };
        let summary = format!(
            "pgha {own_async:.0}/s and {own_sync:.0}/s, plain {plain_async:.0}/s and {plain_sync:.0}/s"
        );
        figures.extend([
            figure("async, pgha to plain", own_async / plain_async).at_least(0.97),
            figure("sync, pgha to plain", own_sync / plain_sync).at_least(0.97),
            figure("pgha, sync to async", own_sync / own_async).note(summary),
        ]);
    }
    Ok(figures)
}

/// A primary and two replicas, `b` and `c`, with the settings of the members that cost time.
async fn start_plain_cluster(
    cluster: &Cluster,
    ports: [u16; 3],
) -> anyhow::Result<[PlainPostgres; 3]> {
    let directory = |name: &str| cluster.scratch.path().join(name);
    let buffers: String = cluster.direct("n1")?.value("SHOW shared_buffers").await?;
    let configure = |server: &mut PlainPostgres| {
        server.set("fsync", "on");
        server.set("wal_log_hints", "on");
        server.set("shared_buffers", &buffers);
    };
    let mut primary = PlainPostgres::init(&cluster.account, &directory("plain-a"), ports[0])?;
    configure(&mut primary);
    primary.start(None).await?;
    let mut replicas = Vec::new();
    for (name, port) in ["b", "c"].into_iter().zip(&ports[1..]) {
        let mut replica = primary.base_backup(&directory(&format!("plain-{name}")), *port, true)?;
        configure(&mut replica);
        // The WAL receiver uses this as its application name.
        replica.set("cluster_name", name);
        replica.start(None).await?;
        replicas.push(replica);
    }
    let [b, c] = <[PlainPostgres; 2]>::try_from(replicas)
        .ok()
        .context("two")?;
    Ok([primary, b, c])
}

/// The longest time without an acknowledged write after the primary's host was lost, or that of a
/// replica.
async fn gap(cluster: &mut Cluster, round: usize, of_primary: bool) -> anyhow::Result<f64> {
    let primary = cluster.primary().await?;
    let mut others = cluster.names().into_iter().filter(|name| *name != primary);
    let (survivor, other) = others.next().zip(others.next()).context("two replicas")?;
    let port = cluster.read_write(&survivor)?;
    let victim = if of_primary { &primary } else { &other };
    let gap = gap_after_host_loss(cluster, victim, port, round).await?;
    cluster.restart_stopped()?;
    cluster.wait_healthy(TIMEOUT).await?;
    Ok(gap.as_secs_f64())
}
