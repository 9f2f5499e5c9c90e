//! Injects faults into a real cluster and checks the results that clients received.

use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use pgha_harness::nemesis::Schedule;
use pgha_harness::series::{self, Plan};
use pgha_harness::wait::unless_interrupted;

/// Breaks a cluster in every way there is, by a seed.
#[derive(Parser)]
#[command(name = "pgha-nemesis", version)]
struct Cli {
    #[command(flatten)]
    plan: Plan,
    /// Print the schedules and strike nothing.
    #[arg(long)]
    print: bool,
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let Cli { plan, print } = Cli::parse();
    if print {
        for kind in &plan.kinds {
            for round in 0..plan.rounds {
                let schedule = Schedule::generate(*kind, plan.seed, round);
                println!("{} {}: {schedule}", kind.name(), round + 1);
            }
        }
        return Ok(ExitCode::SUCCESS);
    }
    let kept = format!("what was played is kept in {}", plan.results.display());
    let results = unless_interrupted(series::run(&plan)).await.context(kept)?;
    println!("{}", results.table());
    println!("kept in {}", results.save(&plan.results)?.display());
    Ok(ExitCode::from(u8::from(!results.all_passed())))
}
