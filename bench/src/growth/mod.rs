//! Measures a cluster at a usual size, grows it in one dimension, and measures it again.

mod calls;
mod grow;
mod idle;

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use pgha_harness::cluster::Cluster;
use pgha_harness::load::{Load, LoadOptions};
use pgha_harness::options::ClusterOptions;

use crate::figures::one_line;
use crate::{Figure, Plan, Unit};

const TIMEOUT: Duration = Duration::from_secs(1200);

/// What grows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Dimension {
    /// Changes of primary, of which every tenth is a crash.
    Changes,
    /// Empty databases.
    Databases,
    /// Empty tables in one database.
    Tables,
    /// Roles with passwords, through `pgha-ctl apply`.
    Roles,
    /// Declared logical slots, whose consumers keep up.
    Slots,
    /// Data members.
    Members,
    /// Megabytes of pgbench's tables, under 200 transactions a second.
    Megabytes,
}

impl Dimension {
    /// The usual and the large size.
    const fn sizes(self) -> [usize; 2] {
        match self {
            Self::Changes => [150, 1500],
            Self::Databases => [50, 500],
            Self::Tables => [20_000, 200_000],
            Self::Roles => [500, 5000],
            Self::Slots => [10, 100],
            Self::Members => [3, 15],
            Self::Megabytes => [1000, 10_000],
        }
    }
}

/// A cluster with backups, and its current size.
struct Subject {
    cluster: Cluster,
    options: ClusterOptions,
    dimension: Dimension,
    size: usize,
    /// Distinguishes the rows of successive clients.
    writers: i32,
}

pub(super) async fn measure(plan: &Plan) -> anyhow::Result<Vec<Figure>> {
    let dimensions = match plan.grow.is_empty() {
        true => Dimension::value_variants(),
        false => &plan.grow,
    };
    let mut figures = Vec::new();
    for dimension in dimensions {
        let mut subject = Subject::start(*dimension).await?;
        for size in dimension.sizes().map(|size| size / plan.shrink) {
            let case = format!("{size} {dimension:?}").to_lowercase();
            let mut add = |mut figure: Figure| {
                figure.title = format!("{case}: {}", figure.title);
                eprintln!("  {}", one_line(&figure));
                figures.push(figure);
            };
            let measured = async {
                grow::to(&mut subject, size, &mut add).await?;
                let consumers = grow::consume(&subject)?;
                idle::measure(&mut subject, plan.shrink.get().try_into()?, &mut add).await?;
                calls::measure(&mut subject, &mut add).await?;
                drop(consumers);
                anyhow::Ok(())
            };
            measured.await.with_context(|| case.clone())?;
        }
        subject.cluster.finish();
    }
    Ok(figures)
}

impl Subject {
    async fn start(dimension: Dimension) -> anyhow::Result<Self> {
        let mut options = ClusterOptions::new(3)
            .with_small_sizes()
            .with_secret()
            .flag("--backup-full", "none")
            .flag("--backup-incremental", "none")
            .flag("--backup-proof", "none")
            // The weekly scrub would start during the first measurement.
            .initial("verify.every", 0);
        if dimension == Dimension::Slots {
            options = options.initial("postgres.parameters.wal_level", "logical");
        }
        let mut cluster = Cluster::prepare(options.clone())?;
        let repository = cluster.scratch.path().join("repository");
        cluster.account.create_dir(&repository, 0o700)?;
        let repository = repository.display().to_string();
        for member in &mut cluster.members {
            member.set_flag("--backup-repository", &repository);
        }
        cluster.restart_stopped()?;
        let subject = Self {
            cluster,
            options: options.flag("--backup-repository", &repository),
            dimension,
            size: 0,
            writers: 0,
        };
        subject.wait().await?;
        let port = subject.cluster.read_write("n1")?;
        port.run(pgha_harness::load::TABLE).await?;
        calls::first_backup(&subject).await?;
        Ok(subject)
    }

    /// Runs `pgha-ctl` for as long as it takes. Returns its seconds.
    async fn ctl(&self, line: &str) -> anyhow::Result<f64> {
        let arguments = Vec::from_iter(["--timeout", "1800"].into_iter().chain(line.split(' ')));
        let mut command = tokio::process::Command::from(self.cluster.ctl().command(&arguments));
        let began = Instant::now();
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
        let output = output.await?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "pgha-ctl {line}: {error}");
        Ok(began.elapsed().as_secs_f64())
    }

    /// Waits until every member is healthy.
    async fn wait(&self) -> anyhow::Result<()> {
        self.cluster.wait_healthy(TIMEOUT).await?;
        self.ctl("wait").await.map(drop)
    }

    /// Starts a client that inserts a row every `interval_ms` through the ports of all members but
    /// `except`.
    fn client(&mut self, except: &[&str], interval_ms: u64) -> anyhow::Result<Load> {
        self.writers += 1;
        Ok(Load::resume(LoadOptions {
            interval: Duration::from_millis(interval_ms),
            positions: false,
            ..LoadOptions::new(self.writers, self.cluster.read_write_except(except)?)
        }))
    }
}

/// Receives each figure as soon as it is measured.
type Sink<'a> = dyn FnMut(Figure) + 'a;

fn seconds(title: &str, samples: Vec<f64>) -> Figure {
    Figure::new(title, Unit::Seconds, samples)
}

/// Stops its task when it is dropped.
struct Background(tokio::task::JoinHandle<()>);

impl Drop for Background {
    fn drop(&mut self) {
        self.0.abort();
    }
}
