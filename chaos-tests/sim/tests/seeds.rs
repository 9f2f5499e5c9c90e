//! Many seeds, what they have to have met, and rules broken on purpose.

use std::io::Write;
use std::num::NonZeroUsize;

use pgha_sim::faults::profile::Profile;
use pgha_sim::judges::coverage::{EVENTFUL, shortcomings, table};
use pgha_sim::judges::failure::Failure;
use pgha_sim::model::Options;
use pgha_sim::mutant::Mutant;
use pgha_sim::run::{Summary, run, run_many, run_with};
use pgha_sim::shrink::shrink;

/// A minute on two cores; `make proof` plays more. Of ten seeds six have three members, one five, two a witness and
/// one is alone.
const SEEDS: u64 = 2000;
/// So many that follow this one meet all that they have to.
const FIRST: u64 = 2000;
/// Of them.
const EVENTFUL_MIN: u64 = 450;
/// Of the runs in which nothing breaks that may cost a lease, one of thirty, so many are looked at closely.
const CALM_RUNS: usize = 10;
/// A broken rule has to be seen within so many seeds.
const MUTANT_SEEDS_MAX: u64 = 1200;
/// Few seeds see these rules, and the search for them takes minutes. An entry that a change has outdated costs only that
/// time: the test prints the seed to put here.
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

/// To the terminal itself: of a test that passes the runner shows nothing that was printed.
fn tell(text: &str) {
    let _closed = writeln!(std::io::stderr(), "{text}");
}

/// Every failed seed, and the first one made small.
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

/// P11: neither the raft leader's end nor a slow log nor a stalled disk costs anybody his lease.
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
    // Of ten seeds in a row some have each shape of a cluster.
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

/// A seed that sees it as what it is.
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
