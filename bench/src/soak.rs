//! The soak test: pgbench and long-lived sessions under random hiccups that pgha has to ride out.

use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use pgha_harness::continuity::Continuity;
use pgha_harness::hiccup::{Hiccup, Hosts};
use pgha_harness::{Cluster, ClusterOptions, pgbench};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::failover::wait_synchronous;
use crate::pgbench::Pgbench;

const TIMEOUT: Duration = Duration::from_secs(120);
/// Two clients at 10 transactions a second. Transactions that a hiccup delays are skipped, not made
/// up for.
const LOAD: [&str; 4] = [
    "--no-vacuum",
    "--client=2",
    "--rate=10",
    "--latency-limit=1000",
];

/// What to run.
#[derive(Debug, Clone, Args)]
pub(crate) struct Soak {
    /// How long to run.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// Determines the sequence of hiccups.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// A setting of the cluster.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

/// Fails at the first change of primary, restart, ended session or lost row.
pub(crate) async fn run(soak: &Soak) -> anyhow::Result<()> {
    let cluster = start(&soak.settings).await?;
    let mode = cluster.status().await?.sync.mode;
    println!(
        "sync.mode={mode}, logs in {}",
        cluster.scratch.path().display()
    );
    let primary = cluster.primary().await?;
    let direct = cluster.direct(&primary)?;
    pgbench::initialize(&direct, 2)?;
    let names = cluster.names();
    let loads = names.iter().map(|name| {
        let log = cluster.scratch.path().join(format!("{name}.pgbench.log"));
        Pgbench::start(&cluster.read_write(name)?, &LOAD, log)
    });
    let mut loads = loads.collect::<anyhow::Result<Vec<_>>>()?;
    let continuity = Continuity::begin(&cluster, 0, Duration::from_millis(100)).await?;
    let (began, mut rng) = (Instant::now(), StdRng::seed_from_u64(soak.seed));
    let mut hiccups = 0;
    while began.elapsed().as_secs() < soak.minutes * 60 {
        let (hiccup, length) = draw(&mut rng, cluster.index(&primary)?);
        let (at, seconds) = (began.elapsed().as_secs(), length.as_secs_f64());
        hiccups += 1;
        let what = format!("hiccup {hiccups}: {hiccup} for {seconds:.1} s");
        println!("{:02}:{:02} {what}", at / 60, at % 60);
        hiccup.run(Hosts::of(&cluster)?, length).await?;
        continuity.check(&cluster).await.context(what.clone())?;
        loads
            .iter_mut()
            .try_for_each(Pgbench::check)
            .context(what)?;
        tokio::time::sleep(Duration::from_secs_f64(rng.random_range(0.0..4.0))).await;
    }
    let mut committed = 0;
    for load in loads {
        committed += load.stop().await?;
    }
    let present: i64 = direct.value("SELECT count(*) FROM pgbench_history").await?;
    anyhow::ensure!(
        present == committed,
        "pgbench committed {committed} transactions, and the table has {present}"
    );
    let rows = continuity.end(&cluster).await?;
    cluster.wait_converged(TIMEOUT).await?;
    println!(
        "passed: {hiccups} hiccups in {} minutes, {committed} transactions of pgbench and {rows} other rows; \
         no change of primary, no restart, no ended session, no lost row",
        soak.minutes
    );
    cluster.finish();
    Ok(())
}

async fn start(settings: &[String]) -> anyhow::Result<Cluster> {
    let options = ClusterOptions::with_default_sizes(3).with_small_sizes();
    let mut options = options.in_namespaces().with_secret();
    options.loop_disks = true;
    let cluster = Cluster::start_with(options).await?;
    if !settings.is_empty() {
        let mut command = vec!["settings", "set", "--yes"];
        command.extend(settings.iter().map(String::as_str));
        cluster.ctl().run_ok(&command).await?;
    }
    wait_synchronous(&cluster).await?;
    Ok(cluster)
}

/// Draws the next hiccup and its length.
fn draw(rng: &mut StdRng, primary: usize) -> (Hiccup, Duration) {
    let ms = |rng: &mut StdRng, from, to| Duration::from_millis(rng.random_range(from..=to));
    // Log-uniform from 0.3 to 20 s, so that many outages end near one of the lease's deadlines.
    let outage = Duration::from_secs_f64(rng.random_range(0.3_f64.ln()..20_f64.ln()).exp());
    let (period, stall) = (ms(rng, 5_000, 15_000), ms(rng, 300, 5_000));
    match rng.random_range(0..10) {
        0..3 => (Hiccup::Blip, outage),
        3..6 => (Hiccup::Pause, outage),
        6 => (Hiccup::SlowFsync(ms(rng, 200, 1_000)), period),
        7 => (Hiccup::Latency(None, ms(rng, 20, 300)), period),
        8 => (Hiccup::PacketLoss(rng.random_range(1..=5)), period),
        _ => (
            Hiccup::HungDisk(rng.random_bool(0.5).then_some(primary)),
            stall,
        ),
    }
}
