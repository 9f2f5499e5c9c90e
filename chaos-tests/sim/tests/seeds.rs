//! Runs many seeds, checks their coverage, and checks that mutants are detected.

use std::io::Write;
use std::num::NonZeroUsize;

use pgha_sim::checkers::coverage::{EVENTFUL, NO_SAFE_PRIMARY, gaps, table};
use pgha_sim::checkers::failure::Failure;
use pgha_sim::faults::link_cases::LinkCase;
use pgha_sim::faults::profile::{Mode, Profile};
use pgha_sim::model::Options;
use pgha_sim::mutant::Mutant;
use pgha_sim::run::{Summary, run, run_many, run_with};
use pgha_sim::shrink::shrink;

/// Takes 2 minutes on two cores; `make proof` runs more. Of ten seeds, six have three members, one
/// has five, two have a witness and one has a single member.
const SEEDS: u64 = 2200;
/// Takes 30 seconds on two cores.
const LIVENESS_SEEDS: u64 = 600;
/// The first seed of a range that reaches full coverage with [`RARE_SEED`].
const FIRST_SEED: u64 = 0;
/// A later seed with an outcome that the range lacks: a promotion that makes no progress.
const RARE_SEED: u64 = 2975;
/// The minimum number of eventful runs.
const EVENTFUL_MIN: u64 = 450;
/// How many of the runs whose faults are harmless to the primary (one in 30) are checked in detail.
const CALM_RUNS: usize = 10;
/// Each mutant must be detected within this many seeds.
const MUTANT_SEEDS_MAX: u64 = 1200;
/// Known seeds for mutants that take minutes to find. An outdated entry costs only that time: the
/// test prints the seed to put here.
const DETECTING_SEEDS: &[(Mutant, u64)] = &[
    (Mutant::ClocksRunAway, 704),
    (Mutant::HandPromotionUnseen, 206),
    (Mutant::LagUnchecked, 278),
    (Mutant::OldGenerationVotes, 144),
    (Mutant::OldIdVotes, 1053),
    (Mutant::RewoundAnswersEarly, 172),
];

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get)
}

/// Prints directly to stderr, since the test runner hides the output of passing tests.
fn print_uncaptured(text: &str) {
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
fn every_invariant_holds_and_every_cluster_recovers() {
    let mut summary = run_many(FIRST_SEED, SEEDS, threads(), &Options::default(), 5);
    summary.add(run_with(RARE_SEED, &Options::default()));
    assert!(summary.failures.is_empty(), "{}", failures(&summary));
    assert_eq!(summary.runs, SEEDS + 1);
    print_uncaptured(&table(&summary));
    let eventful = summary.counts.get(EVENTFUL).copied().unwrap_or(0);
    assert!(eventful >= EVENTFUL_MIN, "only {eventful} {EVENTFUL}");
    let uncovered = gaps(&summary);
    assert!(uncovered.is_empty(), "{uncovered:#?}");
}

/// Runs seeds in which faults last, and returns in how many of them commits had to resume.
fn run_lasting(mode: Mode, seeds: u64) -> u64 {
    let options = Options {
        mode,
        ..Options::default()
    };
    let summary = run_many(0, seeds, threads(), &options, 5);
    assert!(summary.failures.is_empty(), "{:#?}", summary.failures);
    seeds - summary.counts.get(NO_SAFE_PRIMARY).copied().unwrap_or(0)
}

#[test]
fn commits_resume_although_faults_last() {
    assert!(run_lasting(Mode::Liveness, LIVENESS_SEEDS) > LIVENESS_SEEDS * 2 / 3);
}

/// `make proof` adds three data members, and the other modes.
#[test]
fn commits_resume_whichever_links_close_among_two_members_and_a_witness() {
    assert!(run_lasting(Mode::Links, LinkCase::WITH_WITNESS) > LinkCase::WITH_WITNESS / 3);
}

/// P11: no lease is lost through a failed Raft leader, a slow log or a stalled disk.
#[test]
fn harmless_faults_cause_no_failover() {
    let spared = (0..).filter(|seed| Profile::from_seed(*seed).spares_primary());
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
fn shrunk_run_reproduces_the_failure() {
    let mutant = Some(Mutant::GuardSleeps);
    let (seed, _) = mutant.and_then(detecting_seed).expect("it is seen");
    let shrunk = shrink(seed, mutant).expect("it fails");
    assert!(shrunk.faults.len() < shrunk.planned, "{shrunk:?}");
    let options = Options {
        mutant,
        only: Some(shrunk.faults.iter().map(|fault| fault.0).collect()),
        ..Options::default()
    };
    let again = run_with(seed, &options).failure;
    assert_eq!(again.map(|(failure, _)| failure), Some(shrunk.failure.0));
    assert!(shrink(seed, None).is_none(), "without the mutant it passes");
}

#[test]
fn a_seed_determines_everything() {
    // Ten consecutive seeds cover every cluster shape.
    let options = Options {
        digests: true,
        ..Options::default()
    };
    for seed in 0..10 {
        let (first, second) = (run_with(seed, &options), run_with(seed, &options));
        assert!(
            first.digest.is_some() && first.digest == second.digest,
            "seed {seed}"
        );
        assert_eq!(first.counts, second.counts, "seed {seed}");
    }
}

#[test]
fn every_mutant_is_detected() {
    let mut undetected = Vec::new();
    for mutant in Mutant::ALL {
        match detecting_seed(mutant) {
            Some((seed, failure)) => {
                print_uncaptured(&format!("{mutant:?}: seed {seed}: {failure}"));
            }
            None => undetected.push(mutant),
        }
    }
    assert!(undetected.is_empty(), "not seen: {undetected:?}");
}

/// Finds a seed that exposes the mutant with its expected failure.
fn detecting_seed(mutant: Mutant) -> Option<(u64, Failure)> {
    let is_expected = |failure: &Failure| {
        let text = failure.to_string();
        mutant
            .expected_failures()
            .iter()
            .any(|part| text.contains(part))
    };
    let known = DETECTING_SEEDS.iter().filter(|(of, _)| *of == mutant);
    // Synchronous replication masks many mutants, so the other seeds come first.
    let mut others = Vec::from_iter(0..MUTANT_SEEDS_MAX);
    others.sort_by_cached_key(|seed| Profile::from_seed(*seed).synchronous);
    let mut seeds = known.map(|(_, seed)| *seed).chain(others);
    seeds.find_map(|seed| {
        let (failure, _) = run(seed, Some(mutant), false).failure?;
        is_expected(&failure).then_some((seed, failure))
    })
}
