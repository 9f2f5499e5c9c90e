//! `pgha-sim`: runs one seed with a trace, or many seeds with a coverage table.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use pgha_sim::checkers::coverage;
use pgha_sim::faults::link_cases::LinkCase;
use pgha_sim::faults::profile::Mode;
use pgha_sim::model::Options;
use pgha_sim::mutant::Mutant;
use pgha_sim::run::{Outcome, Summary, run_many, run_with};
use pgha_sim::shrink::shrink;

/// Simulates pgha clusters under faults; a seed determines everything.
#[derive(Parser, Debug)]
#[command(version)]
struct Arguments {
    /// The kind of run.
    #[arg(long, value_enum, default_value_t)]
    mode: Mode,
    /// Run this seed and print what happens.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Of that seed's faults let only these strike: their numbers, with commas.
    #[arg(long, requires = "seed", value_delimiter = ',')]
    only: Option<Vec<usize>>,
    /// Play this script, and print what happens and the text that it gives.
    #[arg(long, conflicts_with_all = ["seed", "seeds"])]
    script: Option<PathBuf>,
    /// Run so many seeds and print a table. The default is 100, or all combinations of links.
    #[arg(long)]
    seeds: Option<u64>,
    /// The first of them.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Threads; as many as there are cores unless given.
    #[arg(long)]
    threads: Option<usize>,
    /// Stop after so many failed seeds.
    #[arg(long, default_value_t = 10)]
    failures: usize,
    /// Print a digest of each seed's actions. A change that keeps the behavior keeps the digests.
    #[arg(long, conflicts_with = "seed")]
    digests: bool,
    /// Break this rule on purpose.
    #[arg(long, value_parser = parse_mutant)]
    mutant: Option<Mutant>,
}

fn parse_mutant(name: &str) -> Result<Mutant, String> {
    let known = Mutant::ALL.map(|mutant| format!("{mutant:?}"));
    let found = Mutant::ALL
        .into_iter()
        .zip(&known)
        .find(|(_, n)| *n == name);
    found
        .map(|(mutant, _)| mutant)
        .ok_or_else(|| format!("there are {}", known.join(", ")))
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(script) = arguments.script {
        return match play(&script) {
            Ok(text) => {
                println!("{text}");
                ExitCode::SUCCESS
            }
            Err(error) => {
                println!("{}: {error}", script.display());
                ExitCode::FAILURE
            }
        };
    }
    let options = Options {
        mode: arguments.mode,
        mutant: arguments.mutant,
        tracing: arguments.seed.is_some(),
        only: arguments.only.map(|only| only.into_iter().collect()),
        digests: arguments.digests,
    };
    if let Some(seed) = arguments.seed {
        return run_one_seed(seed, &options);
    }
    let threads = arguments
        .threads
        .or_else(|| std::thread::available_parallelism().ok().map(Into::into))
        .unwrap_or(1);
    let started = Instant::now();
    let summary = run_many(
        arguments.from,
        arguments.seeds.unwrap_or(match options.mode {
            Mode::Links => LinkCase::COUNT,
            Mode::Safety | Mode::Liveness => 100,
        }),
        threads,
        &options,
        arguments.failures.max(1),
    );
    print_summary(&summary, started.elapsed().as_secs_f64());
    let is_safety = options.mode == Mode::Safety;
    for seed in summary.failures.keys().filter(|_| is_safety) {
        if let Some(shrunk) = shrink(*seed, arguments.mutant) {
            println!("\n{shrunk}");
        }
    }
    let check_coverage =
        is_safety && summary.runs >= coverage::RUNS_MIN && arguments.mutant.is_none();
    let gaps = match check_coverage {
        true => coverage::gaps(&summary),
        false => Vec::new(),
    };
    for what in &gaps {
        println!("NOT AS IT SHOULD BE: {what}");
    }
    if summary.failures.is_empty() && gaps.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn run_one_seed(seed: u64, options: &Options) -> ExitCode {
    let outcome = run_with(seed, options);
    print_plan(&outcome, options.only.as_ref());
    let failure = outcome.failure.clone();
    let mut summary = Summary::default();
    summary.add(outcome);
    print!("\n{}", coverage::table(&summary));
    match failure {
        None => {
            println!("seed {seed}: passed");
            ExitCode::SUCCESS
        }
        Some((failure, seconds)) => {
            println!("seed {seed}: failed after {seconds:.3} s: {failure}");
            ExitCode::FAILURE
        }
    }
}

fn print_plan(outcome: &Outcome, only: Option<&BTreeSet<usize>>) {
    for (number, planned) in outcome.plan.iter().enumerate() {
        if only.is_none_or(|only| only.contains(&number)) {
            let at = seconds(planned.at);
            println!("fault {number} at {at:.3} s: {:?}", planned.fault);
        }
    }
}

#[allow(clippy::cast_precision_loss)]
fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

fn play(script: &Path) -> Result<String, Box<dyn std::error::Error>> {
    let text = std::fs::read_to_string(script)?;
    Ok(pgha_sim::script::play(&text, true)?)
}

fn print_summary(summary: &Summary, seconds: f64) {
    for (seed, digest) in &summary.digests {
        println!("digest {seed} {digest:016x}");
    }
    print!("{}", coverage::table(summary));
    #[allow(clippy::cast_precision_loss)]
    let rate = summary.runs as f64 / seconds;
    println!("\n{} runs in {seconds:.1} s, {rate:.1}/s", summary.runs);
    for (seed, (failure, at)) in &summary.failures {
        println!("seed {seed} failed after {at:.3} s: {failure}");
    }
}
