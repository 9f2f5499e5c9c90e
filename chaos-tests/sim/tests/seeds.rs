//! Runs many seeds, checks their coverage, and checks that mutants are detected.

use std::io::Write;
use std::num::NonZeroUsize;

use pgha_sim::checkers::coverage::{EVENTFUL, shortcomings, table};
use pgha_sim::checkers::failure::Failure;
use pgha_sim::faults::profile::Profile;
use pgha_sim::model::Options;
use pgha_sim::mutant::Mutant;
use pgha_sim::run::{Summary, run, run_many, run_with};
use pgha_sim::shrink::shrink;

/// Takes a minute on two cores; `make proof` runs more. Of ten seeds, six have three members, one
/// has five, two have a witness and one has a single member.
const SEEDS: u64 = 2000;
/// The first seed of a range that reaches full coverage.
const FIRST: u64 = 2000;
/// The minimum number of eventful runs.
const EVENTFUL_MIN: u64 = 450;
/// How many of the runs whose faults are harmless to the primary (one in 30) are checked in detail.
const CALM_RUNS: usize = 10;
/// Each mutant must be detected within this many seeds.
const MUTANT_SEEDS_MAX: u64 = 1200;
/// Known seeds for mutants that take minutes to find. An outdated entry costs only that time: the
/// test prints the seed to put here.
const SEEN_BY: &[(Mutant, u64)] = &[
    (Mutant::BestPassedOver, 86),
    (Mutant::ClocksRunAway, 211),
    (Mutant::ForkIdsBelieved, 101),
    (Mutant::GateUncheckedAfterResume, 166),
    (Mutant::GrantorForgets, 132),
    (Mutant::GuardSleeps, 123),
    (Mutant::HandPromotionUnseen, 101),
    (Mutant::LagUnchecked, 61),
    (Mutant::OldIdVotes, 263),
    (Mutant::RewoundAnswersEarly, 68),
];

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get)
}

/// Prints directly to stderr, since the test runner hides the output of passing tests.
fn tell(text: &str) {
    let _closed = writeln!(std::io::stderr(), "{text}");
}

/// Lists every failed seed, and shrinks the first.
fn failures(summary: &Summary) -> String {
    let line = |(seed, (failure, _)): (&u64, &(Failure, f64))| format!("seed {seed}: {failure}\n");
    let mut text: String = summary.failures.iter().map(line).collect();
    if let Some(shrunk) = summary
        .failures
        .keys()
        .next()
        .and_then(|s| shrink(*s, None))
    {
        text.push_str(&shrunk.to_string());
    }
    text
}

#[test]
fn every_promise_is_kept_and_every_cluster_recovers() {
    let summary = run_many(FIRST, SEEDS, threads(), None, 5);
    assert!(summary.failures.is_empty(), "{}", failures(&summary));
    assert_eq!(summary.runs, SEEDS);
    tell(&table(&summary));
    let eventful = summary.counts.get(EVENTFUL).copied().unwrap_or(0);
    assert!(eventful >= EVENTFUL_MIN, "only {eventful} {EVENTFUL}");
    let shortcomings = shortcomings(&summary);
    assert!(shortcomings.is_empty(), "{shortcomings:#?}");
}

/// P11: no lease is lost through a failed Raft leader, a slow log or a stalled disk.
#[test]
fn what_is_not_the_primarys_fate_changes_no_primary() {
    let spared = (0..).filter(|seed| Profile::of(*seed).spares_primary());
    let mut leaders = 0;
    for seed in spared.take(CALM_RUNS) {
        let outcome = run(seed, None, false);
        assert_eq!(outcome.failure, None, "seed {seed}");
        let count = |what: &str| outcome.counts.get(what).copied().unwrap_or(0);
        assert_eq!(count("opened"), 1, "seed {seed}");
        leaders += count("raft leader elected");
    }
    assert!(leaders > 3 * CALM_RUNS as u64, "{leaders} raft leaders");
}

#[test]
fn a_failing_seed_is_made_smaller_and_fails_again() {
    let mutant = Some(Mutant::GuardSleeps);
    let (seed, _) = mutant.and_then(seen_by).expect("it is seen");
    let shrunk = shrink(seed, mutant).expect("it fails");
    assert!(shrunk.faults.len() < shrunk.planned, "{shrunk:?}");
    let options = Options {
        mutant,
        tracing: false,
        only: Some(shrunk.faults.iter().map(|fault| fault.0).collect()),
    };
    let again = run_with(seed, &options).failure;
    assert_eq!(again.map(|(failure, _)| failure), Some(shrunk.failure.0));
    assert!(shrink(seed, None).is_none(), "without the mutant it passes");
}

#[test]
fn a_seed_determines_everything() {
    // Ten consecutive seeds cover every cluster shape.
    for seed in 0..10 {
        let (first, second) = (run(seed, None, false), run(seed, None, false));
        assert_eq!(first.counts, second.counts, "seed {seed}");
    }
}

#[test]
fn a_rule_broken_on_purpose_is_seen() {
    let mut unseen = Vec::new();
    for mutant in Mutant::ALL {
        match seen_by(mutant) {
            Some((seed, failure)) => tell(&format!("{mutant:?}: seed {seed}: {failure}")),
            None => unseen.push(mutant),
        }
    }
    assert!(unseen.is_empty(), "not seen: {unseen:?}");
}

/// Finds a seed that exposes the mutant with its expected failure.
fn seen_by(mutant: Mutant) -> Option<(u64, Failure)> {
    let is_it = |failure: &Failure| {
        let text = failure.to_string();
        mutant.seen_as().iter().any(|part| text.contains(part))
    };
    let known = SEEN_BY.iter().filter(|(of, _)| *of == mutant);
    let mut seeds = known.map(|(_, seed)| *seed).chain(0..MUTANT_SEEDS_MAX);
    seeds.find_map(|seed| {
        let (failure, _) = run(seed, Some(mutant), false).failure?;
        is_it(&failure).then_some((seed, failure))
    })
}
