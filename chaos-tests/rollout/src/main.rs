//! Rolls a new version out over a cluster that runs an old one, member by member and under a
//! writing load.
//!
//! Each scenario has its own cluster, because a fully upgraded cluster may not be able to roll
//! back. A scenario is a sequence of steps, each checked separately.

mod checks;
mod rollout;
mod scenarios;
mod versions;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};

use pgha_harness::binaries::Binaries;
use pgha_harness::wait::unless_interrupted;
use rollout::{Rollout, Totals};
use scenarios::{
    PRIMARY_FIRST, PRIMARY_FIRST_REVERSED, PRIMARY_LAST, PRIMARY_SECOND, PRIMARY_SECOND_REVERSED,
    REPLICAS_FIRST,
};

/// Timeout for anything that a step waits for, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

/// What can be played.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// The documented order: the replicas, a handover, the last member.
    ReplicasFirst,
    /// The primary, then the replicas.
    PrimaryFirst,
    /// The same with the replicas the other way round.
    PrimaryFirstReversed,
    /// The primary between its replicas.
    PrimarySecond,
    /// The same with the replicas the other way round.
    PrimarySecondReversed,
    /// The replicas, then the primary without a handover before.
    PrimaryLast,
    /// One member has the new program: settings, switchovers and killed primaries; then it goes back.
    OneAhead,
    /// One member is away while the others get the new program.
    OneLate,
    /// Each member gets a secret with the new program, and then the cluster is closed.
    Closed,
}

/// Rolls this version out over an older one, member by member, under a writing load.
///
/// The new programs are those beside this one, or in PGHA_BIN_DIR.
#[derive(Debug, Clone, Parser)]
#[command(name = "pgha-rollout", version)]
struct Plan {
    /// Directory of the older version's programs.
    #[arg(long)]
    pub from: PathBuf,
    /// Only these plays.
    #[arg(
        long = "only",
        value_name = "ONLY",
        value_delimiter = ',',
        hide_default_value = true
    )]
    #[arg(value_enum, default_values_t = Scenario::value_variants().to_vec())]
    pub plays: Vec<Scenario>,
}

/// The results of all scenarios.
#[derive(Debug, Default)]
pub(crate) struct Report {
    totals: Totals,
    scenarios: usize,
    failures: Vec<String>,
    seconds: f64,
}

impl Scenario {
    /// The scenario's name on the command line.
    fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }

    async fn run_on(self, rollout: &mut Rollout) -> anyhow::Result<()> {
        match self {
            Self::OneAhead => rollout.one_ahead().await,
            Self::OneLate => rollout.one_late().await,
            Self::Closed => rollout.upgrade_and_require_secret().await,
            Self::ReplicasFirst => rollout.upgrade_all(REPLICAS_FIRST, true).await,
            Self::PrimaryFirst => rollout.upgrade_all(PRIMARY_FIRST, false).await,
            Self::PrimaryFirstReversed => rollout.upgrade_all(PRIMARY_FIRST_REVERSED, false).await,
            Self::PrimarySecond => rollout.upgrade_all(PRIMARY_SECOND, false).await,
            Self::PrimarySecondReversed => {
                rollout.upgrade_all(PRIMARY_SECOND_REVERSED, false).await
            }
            Self::PrimaryLast => rollout.upgrade_all(PRIMARY_LAST, false).await,
        }
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let report = unless_interrupted(run(&Plan::parse())).await?;
    println!("{}", report.summary());
    Ok(ExitCode::from(u8::from(!report.all_passed())))
}

/// Runs all scenarios, even after a failure, as each has its own cluster.
pub(crate) async fn run(plan: &Plan) -> anyhow::Result<Report> {
    let started = Instant::now();
    let old = Binaries::in_directory(&plan.from)?;
    let mut report = Report::default();
    for scenario in &plan.plays {
        let name = scenario.name();
        println!("{name}");
        if let Err(error) = report.run_scenario(*scenario, &old).await {
            println!("  FAILED: {error:#}");
            report.failures.push(format!("{name}: {error:#}"));
        }
        report.scenarios += 1;
    }
    report.seconds = started.elapsed().as_secs_f64();
    Ok(report)
}

impl Report {
    async fn run_scenario(&mut self, scenario: Scenario, old: &Binaries) -> anyhow::Result<()> {
        let mut rollout = Rollout::begin(old).await?;
        let result = scenario.run_on(&mut rollout).await;
        self.totals.add(rollout.totals);
        let logs = rollout.cluster.scratch.path().to_owned();
        if result.is_ok() {
            rollout.cluster.finish();
        } else {
            rollout.cluster.abandon();
        }
        result.map_err(|error| error.context(format!("the logs are {}/n?.log", logs.display())))
    }

    /// Returns true if every scenario passed.
    pub(crate) fn all_passed(&self) -> bool {
        self.failures.is_empty()
    }

    /// Formats the final summary.
    pub(crate) fn summary(&self) -> String {
        let Totals {
            steps,
            acknowledged,
            lost,
            gap,
        } = self.totals;
        let mut lines = vec![format!(
            "{} plays, {steps} steps, {:.0} s; {acknowledged} acknowledged rows; {lost} of them lost where the primary was \
             killed or had no quorum, 0 elsewhere; elsewhere at most {:.1} s without a write",
            self.scenarios,
            self.seconds,
            gap.as_secs_f64()
        )];
        if self.all_passed() {
            lines.push("every step passed".to_owned());
        }
        let failures = self.failures.iter();
        lines.extend(failures.map(|failure| format!("FAILED {failure}")));
        lines.join("\n")
    }
}
