//! The soak test: pgbench and long-lived sessions under random hiccups that pgha has to ride out.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use nix::sys::signal::Signal;
use pgha_harness::continuity::Continuity;
use pgha_harness::hiccup::{Hiccup, Hosts};
use pgha_harness::netns::Namespace;
use pgha_harness::process::{self, KillOnDrop};
use pgha_harness::sql::Target;
use pgha_harness::{Cluster, ClusterOptions, plain, wait};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

const TIMEOUT: Duration = Duration::from_secs(120);
/// Two clients at 10 transactions a second. Transactions that a hiccup delays are skipped, not made
/// up for.
const LOAD: [&str; 5] = [
    "--no-vacuum",
    "--client=2",
    "--rate=10",
    "--latency-limit=1000",
    "--time=31536000",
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
    println!("logs in {}", cluster.scratch.path().display());
    let primary = cluster.primary().await?;
    let direct = cluster.direct(&primary)?;
    process::run_ok(pgbench(&direct)?.args(["--initialize", "--quiet", "--scale=2"]))?;
    let names = cluster.names();
    let loads = names.iter().map(|name| Pgbench::start(&cluster, name));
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
    if cluster.status().await?.sync.mode != "async" {
        cluster.wait_standbys(2).await?;
    }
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

fn pgbench(target: &Target) -> anyhow::Result<Command> {
    let program = plain::binaries()?.join("pgbench");
    let mut command = Namespace::command(target.namespace.as_ref(), program);
    command
        .env("PGHOST", target.address.ip().to_string())
        .env("PGPORT", target.address.port().to_string())
        .envs([("PGUSER", "postgres"), ("PGDATABASE", "postgres")])
        .envs([("PGPASSWORD", &*target.password), ("LC_ALL", "C")])
        .stdin(Stdio::null());
    Ok(command)
}

/// pgbench's TPC-B on the read-write port of one member.
struct Pgbench {
    process: KillOnDrop,
    log: PathBuf,
}

impl Pgbench {
    fn start(cluster: &Cluster, member: &str) -> anyhow::Result<Self> {
        let log = cluster.scratch.path().join(format!("{member}.pgbench.log"));
        let file = std::fs::File::create(&log)?;
        let mut command = pgbench(&cluster.read_write(member)?)?;
        command.args(LOAD).stdout(file.try_clone()?).stderr(file);
        let process = KillOnDrop(command.spawn().context("pgbench does not start")?);
        Ok(Self { process, log })
    }

    /// Fails if a client has aborted; pgbench continues with the other one.
    fn check(&mut self) -> anyhow::Result<()> {
        let (exit, log) = (
            self.process.0.try_wait()?,
            std::fs::read_to_string(&self.log)?,
        );
        anyhow::ensure!(exit.is_none() && !log.contains("error"), "{log}");
        Ok(())
    }

    /// Returns the number of committed transactions.
    async fn stop(mut self) -> anyhow::Result<i64> {
        // SIGALRM tells pgbench that its time is up.
        process::signal(i32::try_from(self.process.0.id())?, Signal::SIGALRM);
        let exited = || !matches!(self.process.0.try_wait(), Ok(None));
        wait::until_true("pgbench to exit", TIMEOUT, exited).await?;
        let log = std::fs::read_to_string(&self.log)?;
        anyhow::ensure!(self.process.0.wait()?.success(), "{log}");
        let prefix = "number of transactions actually processed: ";
        let count = log.lines().find_map(|line| line.strip_prefix(prefix));
        let count = count.and_then(|count| count.parse().ok());
        count.filter(|count| *count > 0).context(log)
    }
}
