//! Compares pgha with Patroni and etcd: the same faults, clients and method, on two clusters that
//! run at the same time.

mod patroni;
mod round;
mod scenario;
mod system;

use std::collections::BTreeSet;

use anyhow::Context;
use pgha_harness::netns;
use pgha_harness::results::table_of;
use pgha_harness::wait::unless_interrupted;
use serde::Serialize;

use crate::Plan;
use crate::figures::median;
use patroni::Patroni;
use round::Sample;
use system::{Pgha, System};

pub(crate) use scenario::Scenario;

/// All samples of both systems.
#[derive(Debug, Serialize)]
pub(crate) struct Comparison {
    pgha: Column,
    patroni: Column,
}

/// The samples of one system.
#[derive(Debug, Default, Serialize)]
struct Column {
    /// Versions and timers.
    setup: String,
    rows: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    fault: &'static str,
    samples: Vec<Sample>,
    /// Why the rounds were not completed.
    error: Option<String>,
}

/// Measures both systems. Each has its own thread, because injecting a fault blocks.
pub(crate) fn measure(plan: &Plan, scenarios: &[Scenario]) -> anyhow::Result<Comparison> {
    if let Some(obstacle) = netns::unavailable_reason() {
        anyhow::bail!(obstacle);
    }
    let runtime = tokio::runtime::Handle::current();
    std::thread::scope(|scope| {
        let pgha = scope.spawn(|| {
            runtime.block_on(unless_interrupted(measure_system::<Pgha>(plan, scenarios)))
        });
        let patroni = scope.spawn(|| {
            runtime.block_on(unless_interrupted(measure_system::<Patroni>(
                plan, scenarios,
            )))
        });
        Ok(Comparison {
            pgha: pgha.join().ok().context("the measurement panicked")??,
            patroni: patroni.join().ok().context("the measurement panicked")??,
        })
    })
}

/// A row that fails is reported, and the next one gets a new cluster.
async fn measure_system<S: System>(plan: &Plan, scenarios: &[Scenario]) -> anyhow::Result<Column> {
    let (mut column, mut running, mut number) = (Column::default(), None::<S>, 0);
    for &scenario in scenarios {
        // Loop devices are slower, so only the row that needs them gets them.
        let loop_disks = scenario == Scenario::HungDisk;
        if let Some(system) = running.take_if(|_| loop_disks) {
            system.stop(false);
        }
        let rounds = match scenario.is_repeated() {
            true => plan.rounds.min(S::ROUNDS_MAX),
            false => 1,
        };
        let (fault, mut samples) = (scenario.title(), Vec::new());
        let measured = async {
            let system = match &mut running {
                Some(system) => system,
                None => {
                    let system = running.insert(S::start(plan, loop_disks).await?);
                    round::wait_healthy(system).await?;
                    column.setup = system.describe().await?;
                    system
                }
            };
            for _ in 0..rounds {
                number += 1;
                let sample = round::run(system, scenario, number).await?;
                eprintln!(
                    "  {}, {fault}: {}",
                    S::NAME,
                    serde_json::to_string(&sample)?
                );
                samples.push(sample);
            }
            anyhow::Ok(())
        };
        let error = measured.await.err().map(|error| format!("{error:#}"));
        if let Some(error) = &error {
            eprintln!("  {}, {fault}: {error}", S::NAME);
        }
        if let Some(system) = running.take_if(|_| error.is_some()) {
            system.stop(true);
        }
        column.rows.push(Row {
            fault,
            samples,
            error,
        });
    }
    if let Some(system) = running {
        system.stop(false);
    }
    Ok(column)
}

impl Comparison {
    /// Returns true if every row of both systems was measured.
    pub(crate) fn is_complete(&self) -> bool {
        let mut rows = self.pgha.rows.iter().chain(&self.patroni.rows);
        rows.all(|row| row.error.is_none())
    }

    /// Prints a Markdown table, then versions, timers and errors.
    pub(crate) fn print(&self) {
        let mut table = table_of([
            "fault",
            "pgha: write gap",
            "session",
            "lost rows",
            "primary",
            "Patroni: write gap",
            "session",
            "lost rows",
            "primary",
        ]);
        for (pgha, patroni) in self.pgha.rows.iter().zip(&self.patroni.rows) {
            let cells = [pgha.fault.to_owned()].into_iter();
            table.add_row(cells.chain(pgha.cells()).chain(patroni.cells()));
        }
        println!("{table}\n");
        for (name, column) in [(Pgha::NAME, &self.pgha), (Patroni::NAME, &self.patroni)] {
            println!("{}", column.setup);
            for row in &column.rows {
                if let Some(error) = &row.error {
                    println!("{name}, {}: not completed: {error}", row.fault);
                }
            }
        }
    }
}

impl Row {
    fn cells(&self) -> [String; 4] {
        let (samples, rounds) = (&self.samples, self.samples.len());
        let gaps: Vec<f64> = samples.iter().map(|sample| sample.gap_s).collect();
        let Some(median) = median(&gaps).filter(|_| self.error.is_none()) else {
            return ["not measured", "", "", ""].map(str::to_owned);
        };
        let worst = gaps.iter().copied().fold(0.0, f64::max);
        let lost: usize = samples.iter().map(|sample| sample.lost_rows).sum();
        let outcomes: BTreeSet<_> = samples.iter().map(|sample| sample.primary).collect();
        let outcomes: Vec<String> = outcomes.iter().map(|one| format!("{one:?}")).collect();
        [
            match rounds {
                _ if samples.iter().any(|sample| sample.timed_out) => {
                    format!("no failover in {} s", round::FAILOVER_TIMEOUT.as_secs())
                }
                1 => format!("{median:.2} s"),
                _ => format!("{median:.2} s (worst of {rounds}: {worst:.2})"),
            },
            match samples.iter().filter(|sample| sample.session_ended).count() {
                0 => "kept".to_owned(),
                ended if ended == rounds => "ended".to_owned(),
                ended => format!("ended in {ended}"),
            },
            lost.to_string(),
            outcomes.join(" or ").to_lowercase(),
        ]
    }
}
