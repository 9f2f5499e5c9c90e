//! The campaign: real clusters with many features on, in which operator commands overlap with
//! faults and with each other. See `docs/reference/campaign.md`.

mod actions;
mod clients;
mod features;
mod journal;
mod monitor;
mod operator;
mod oracles;
mod plan;
mod recovery;
mod reports;
mod restores;
mod run;
mod setup;
mod world;

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use parking_lot::Mutex;
use pgha_harness::cgroup::Freezer;
use pgha_harness::netns;

use crate::plan::{Plan, Selection};
use crate::run::Verdict;

/// The futures of a seed are large in a debug build.
const STACK_BYTES: usize = 16 << 20;

/// Runs operator commands and faults against real clusters, and checks what pgha reported.
#[derive(Parser)]
#[command(name = "pgha-campaign", version)]
struct Cli {
    /// A seed, or an inclusive range such as 1-30.
    #[arg(long, default_value = "1", value_parser = parse_seeds)]
    seed: RangeInclusive<u64>,
    /// How long each seed starts new actions.
    #[arg(long, default_value = "1.25", value_parser = parse_minutes)]
    minutes: Duration,
    /// How many seeds run at once.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
    /// Use only these actions, these features, or both.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    #[command(flatten)]
    newer: setup::NewerPostgres,
    /// Directory for the logs of failed seeds.
    #[arg(long, default_value = "target/campaign")]
    logs: PathBuf,
    /// Print the plans without running them.
    #[arg(long)]
    print: bool,
    /// List the actions, each with the pgha-ctl commands that it runs.
    #[arg(long)]
    list: bool,
}

fn parse_seeds(text: &str) -> anyhow::Result<RangeInclusive<u64>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let seeds = first.parse()?..=last.parse()?;
    anyhow::ensure!(!seeds.is_empty(), "the range is empty");
    Ok(seeds)
}

fn parse_minutes(text: &str) -> anyhow::Result<Duration> {
    Ok(Duration::try_from_secs_f64(text.parse::<f64>()? * 60.0)?)
}

fn main() -> anyhow::Result<ExitCode> {
    let cli = Cli::parse();
    if cli.list {
        for action in [actions::ALL, actions::LASTING, actions::DISASTERS]
            .into_iter()
            .flatten()
        {
            println!("{}: {}", action.name, action.commands.join(", "));
        }
        return Ok(ExitCode::SUCCESS);
    }
    let selection = Selection::parse(&cli.only)?;
    let seeds = cli.seed.clone();
    let plans = seeds.map(|seed| Plan::draw(seed, cli.minutes, &selection));
    let plans = plans.collect::<anyhow::Result<Vec<_>>>()?;
    if cli.print {
        plans.iter().for_each(|plan| println!("{plan}"));
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(reason) = netns::unavailable_reason().or_else(Freezer::unavailable_reason) {
        anyhow::bail!("the campaign cannot run here: {reason}");
    }
    let (queue, clean) = (Mutex::new(plans.iter()), Mutex::new(0));
    let next = || queue.lock().next();
    let run_seeds = || {
        while let Some(plan) = next() {
            match run::run(plan, &cli.newer, &cli.logs) {
                Verdict::Clean => *clean.lock() += 1,
                Verdict::Failed => {}
                Verdict::Interrupted => *queue.lock() = [].iter(),
            }
        }
    };
    std::thread::scope(|scope| {
        (0..cli.jobs).try_for_each(|_| {
            let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
            thread.spawn_scoped(scope, run_seeds).map(drop)
        })
    })?;
    let clean = clean.into_inner();
    println!("{clean} of {} seeds were clean", plans.len());
    Ok(ExitCode::from(u8::from(clean < plans.len())))
}
