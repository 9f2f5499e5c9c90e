//! Measures the figures of docs/performance.md on the real binaries.

mod compare;
mod demo;
mod failover;
mod figures;
mod floor;
mod growth;
mod idle;
mod pgbench;
mod report;
mod scale;
mod soak;
mod sync_modes;
mod throughput;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Args, Parser, Subcommand, ValueEnum};

use pgha_harness::cgroup::CpuPriority;
use pgha_harness::cluster::Cluster;
use pgha_harness::options::ClusterOptions;
use pgha_harness::wait::unless_interrupted;

use compare::{Profile, Scenario, SystemName};
use demo::{FailoverDemo, show_failover};
use figures::{Figure, Unit};
use report::{Report, RowName};

/// Selects the idle rows of the comparison with Patroni.
const COMPARISON: &str = "patroni";
/// Selects the loaded rows of the comparison.
const LOADED: &str = "loaded";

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
    /// Run pgbench under random hiccups; fails unless pgha rides out all of them.
    Soak(soak::Soak),
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let all_met = match Cli::parse().command {
        Command::Run(plan) => unless_interrupted(run(&plan)).await?.all_met(),
        Command::Failover => {
            show_failover(&FailoverDemo::from_env()?).await?;
            true
        }
        Command::Soak(soak) => {
            let _priority = cpu_priority();
            unless_interrupted(soak::run(&soak)).await?;
            true
        }
    };
    Ok(ExitCode::from(u8::from(!all_met)))
}

/// Keeps other work on this machine from starving the members, where cgroups allow.
fn cpu_priority() -> Option<CpuPriority> {
    let raised = CpuPriority::raise();
    let report = |error: &anyhow::Error| eprintln!("running at normal priority: {error:#}");
    raised.inspect_err(report).ok()
}

/// What to measure.
#[derive(Debug, Clone, Args)]
pub(crate) struct Plan {
    /// Repetitions of each fault.
    #[arg(long, default_value_t = 20)]
    pub rounds: usize,
    /// Repetitions of each outage, slow infrastructure and partial failure.
    #[arg(long, default_value_t = 1)]
    pub slow_rounds: usize,
    /// Only these rows.
    #[arg(long, value_delimiter = ',', value_parser = row_names())]
    pub only: Vec<String>,
    /// What grows in the row `growth`; by default, everything in turn.
    #[arg(long, value_delimiter = ',')]
    pub grow: Vec<growth::Dimension>,
    /// Divides the sizes and waits of the row `growth`, for a quick trial.
    #[arg(long, default_value_t = NonZeroUsize::MIN)]
    pub shrink: NonZeroUsize,
    /// The systems of the comparison.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "pgha,patroni,patroni-fast"
    )]
    pub systems: Vec<SystemName>,
    #[command(flatten)]
    pub profile: Profile,
    /// The Python virtual environment that has Patroni.
    #[arg(long, env = "PGHA_PATRONI", default_value = "target/patroni")]
    pub patroni: PathBuf,
    /// `lease_ms` of the clusters.
    #[arg(long)]
    pub lease_ms: Option<u64>,
    /// Where results are kept.
    #[arg(long, default_value = "target/results")]
    pub results: PathBuf,
}

fn row_names() -> PossibleValuesParser {
    let rows = RowName::value_variants().iter();
    let rows = rows.filter_map(ValueEnum::to_possible_value);
    let groups = [
        PossibleValue::new(COMPARISON).help("All of the following faults on idle clusters"),
        PossibleValue::new(LOADED).help("All of the following faults on loaded clusters"),
    ];
    let scenarios = Scenario::value_variants().iter();
    let scenarios = scenarios.filter_map(ValueEnum::to_possible_value);
    PossibleValuesParser::new(rows.chain(groups).chain(scenarios))
}

impl Plan {
    /// The variants that `--only` selects by their name, or by the name of their group.
    fn selected<T: ValueEnum>(&self, group: impl Fn(&T) -> Option<&'static str>) -> Vec<T> {
        let is_selected = |row: &&T| {
            let value = row.to_possible_value();
            let names = [value.as_ref().map(PossibleValue::get_name), group(row)];
            self.only.is_empty() || self.only.iter().any(|name| names.contains(&Some(name)))
        };
        let all = T::value_variants().iter();
        all.filter(is_selected).cloned().collect()
    }
}

/// Measures every row of the plan, printing each when it is done; a row that fails is reported as
/// such and does not keep the others from being measured.
pub(crate) async fn run(plan: &Plan) -> anyhow::Result<Report> {
    let _priority = cpu_priority();
    let mut report = Report::begin(plan)?;
    let mut rows = plan.selected::<RowName>(|_| None);
    // It needs hours and a large disk, so it runs only by name.
    rows.retain(|row| *row != RowName::Growth || !plan.only.is_empty());
    for row in rows {
        eprintln!("measuring {row:?} ...");
        match report::measure(row, plan).await {
            Ok(figures) => figures.into_iter().for_each(|figure| report.add(figure)),
            Err(error) => report.fail(&format!("{row:?}"), &error),
        }
    }
    let scenarios =
        plan.selected(|row: &Scenario| Some(if row.is_loaded() { LOADED } else { COMPARISON }));
    if !scenarios.is_empty() {
        eprintln!("comparing the systems ...");
        match compare::measure(plan, &scenarios) {
            Ok(comparison) => report.comparison = Some(comparison),
            Err(error) => report.fail(COMPARISON, &error),
        }
    }
    report.finish(&plan.results)?;
    Ok(report)
}

/// Three members at default settings but for the lease.
async fn three_members(plan: &Plan, namespaces: bool) -> anyhow::Result<Cluster> {
    let mut options = ClusterOptions::with_default_sizes(3);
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
