//! Measures the cost of larger clusters. Most members are witnesses, as one machine cannot run that
//! many PostgreSQL servers.

use std::time::{Duration, Instant};

use anyhow::Context;

use crate::failover::gap_after_host_loss;
use crate::{Figure, Plan, Unit};
use pgha_harness::cluster::Cluster;
use pgha_harness::options::ClusterOptions;
use pgha_harness::process;

const SIZES: [usize; 3] = [3, 7, 25];
const DATA_MEMBERS: usize = 3;
const ROUNDS_MAX: usize = 5;
/// Long enough for the load from joining to subside.
const SETTLE_DELAY: Duration = Duration::from_secs(10);
const MEASURE_DURATION: Duration = Duration::from_secs(30);

pub(super) async fn measure(plan: &Plan) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for members in SIZES {
        figures.extend(measure_size(members, plan.rounds.min(ROUNDS_MAX)).await?);
    }
    Ok(figures)
}

async fn measure_size(members: usize, rounds: usize) -> anyhow::Result<Vec<Figure>> {
    let started = Instant::now();
    let mut cluster = start_cluster(members).await?;
    let formed = started.elapsed().as_secs_f64();
    tokio::time::sleep(SETTLE_DELAY).await;
    let leader = cluster.status().await?.raft.leader.context("a leader")?;
    let pid = cluster.member(&leader)?.sidecar_pid()?;
    let before = process::cpu_time(pid).context("the leader is gone")?;
    tokio::time::sleep(MEASURE_DURATION).await;
    let spent = process::cpu_time(pid).context("the leader is gone")?;
    let share = 100.0 * spent.saturating_sub(before).as_secs_f64() / MEASURE_DURATION.as_secs_f64();
    let memory = process::memory(pid).context("no memory figures")?.resident;
    let mut gaps = Vec::new();
    for round in 0..rounds {
        gaps.push(gap(&mut cluster, round).await?);
    }
    cluster.finish();
    let title = |what: &str| format!("{members} members: {what}");
    Ok(vec![
        Figure::new(title("until all belong"), Unit::Seconds, vec![formed]),
        Figure::new(title("gap after a lost host"), Unit::Seconds, gaps),
        Figure::new(title("Raft leader, CPU"), Unit::Percent, vec![share]),
        Figure::new(
            title("Raft leader, memory"),
            Unit::Bytes,
            vec![memory as f64],
        ),
    ])
}

async fn start_cluster(members: usize) -> anyhow::Result<Cluster> {
    let options = ClusterOptions::with_default_sizes(DATA_MEMBERS);
    let mut cluster = Cluster::start_with(options.clone()).await?;
    for number in DATA_MEMBERS..members {
        let name = format!("n{}", number + 1);
        cluster.ctl().run_ok(&["member", "add", &name]).await?;
        let name = cluster.add_member(&options)?;
        let member = cluster.member_mut(&name)?;
        member.flags.push("--witness".to_owned());
        member.start()?;
    }
    wait_healthy(&cluster).await?;
    Ok(cluster)
}

async fn wait_healthy(cluster: &Cluster) -> anyhow::Result<()> {
    let wait = ["--timeout", "300", "wait"];
    cluster.ctl().run_ok(&wait).await.map(drop)
}

/// The longest time without an acknowledged write after the primary's host was lost.
async fn gap(cluster: &mut Cluster, round: usize) -> anyhow::Result<f64> {
    let primary = cluster.primary().await?;
    let data = cluster.names().into_iter().take(DATA_MEMBERS);
    let other = data.filter(|name| *name != primary).nth(round % 2);
    let port = cluster.read_write(&other.context("a survivor")?)?;
    let gap = gap_after_host_loss(cluster, &primary, port, round).await?;
    cluster.restart_stopped()?;
    wait_healthy(cluster).await?;
    Ok(gap.as_secs_f64())
}
