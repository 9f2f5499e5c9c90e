//! Measures the figures of docs/performance.md on the real programs.

mod demo;
mod failover;
mod figures;
mod idle;
mod modes;
mod report;
mod scale;
mod throughput;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};

use pgha_chaos::cluster::Cluster;
use pgha_chaos::options::ClusterOptions;
use pgha_chaos::wait::unless_interrupted;

use demo::{FailoverDemo, show_failover};
use figures::{Figure, Unit};
use report::{Report, RowName};

/// Measures pgha, and shows what it does.
#[derive(Parser)]
#[command(name = "pgha-bench", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measure the table of figures; exit code 1 where one is missed.
    Run(Plan),
    /// Kill the primary under an insert load: `pgha demo -- pgha-bench failover`.
    Failover,
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let all_met = match Cli::parse().command {
        Command::Run(plan) => unless_interrupted(run(&plan)).await?.all_met(),
        Command::Failover => {
            show_failover(&FailoverDemo::around()?).await?;
            true
        }
    };
    Ok(ExitCode::from(u8::from(!all_met)))
}

/// What to measure.
#[derive(Debug, Clone, Args)]
pub(crate) struct Plan {
    /// Repetitions of each fault.
    #[arg(long, default_value_t = 20)]
    pub rounds: usize,
    /// Only these rows.
    #[arg(
        long = "only",
        value_name = "ONLY",
        value_delimiter = ',',
        hide_default_value = true
    )]
    #[arg(value_enum, default_values_t = RowName::value_variants().to_vec())]
    pub rows: Vec<RowName>,
    /// `lease_ms` of the clusters.
    #[arg(long)]
    pub lease_ms: Option<u64>,
    /// Where results are kept.
    #[arg(long, default_value = "target/results")]
    pub results: PathBuf,
}

/// Measures every row of the plan, printing each when it is done; a row that fails is reported as
/// such and does not keep the others from being measured.
pub(crate) async fn run(plan: &Plan) -> anyhow::Result<Report> {
    let mut report = Report::begin(plan.rounds, plan.lease_ms)?;
    for row in &plan.rows {
        eprintln!("measuring {row:?} ...");
        match report::measure(*row, plan).await {
            Ok(figures) => figures.into_iter().for_each(|figure| report.add(figure)),
            Err(error) => report.fail(*row, &error),
        }
    }
    report.finish(&plan.results)?;
    Ok(report)
}

/// Three members at default settings but for the lease.
async fn three_members(plan: &Plan, namespaces: bool) -> anyhow::Result<Cluster> {
    let mut options = ClusterOptions::with_usual_sizes(3);
    if let Some(lease_ms) = plan.lease_ms {
        options = options.initial("lease_ms", lease_ms);
    }
    // `pgha-ctl` finds the secret by the same variable.
    if let Ok(file) = std::env::var("PGHA_SECRET_FILE") {
        options = options.flag("--secret-file", &file);
    }
    if namespaces {
        options = options.in_namespaces();
    }
    Cluster::start_with(options).await
}
