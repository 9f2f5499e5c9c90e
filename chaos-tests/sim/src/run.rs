//! Runs of many seeds.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::checkers::failure::Failure;
use crate::checkers::simulation::Simulation;
use crate::faults::link_cases::LinkCase;
use crate::faults::profile::{Mode, PlannedFault};
use crate::model::{Options, Shape};
use crate::mutant::Mutant;

pub use crate::checkers::coverage::Summary;

/// The result of one seed.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// What went wrong, and when in seconds.
    pub failure: Option<(Failure, f64)>,
    /// How often each outcome occurred.
    pub counts: BTreeMap<String, u64>,
    /// The planned faults.
    pub plan: Vec<PlannedFault>,
    /// See [`Options::digests`].
    pub digest: Option<u64>,
}

/// The cluster shape for a seed: usually three members, otherwise five, two with a witness, or one.
pub(crate) fn shape_of(seed: u64, mode: Mode) -> Shape {
    let (data, witnesses) = match seed % 10 {
        _ if mode == Mode::Links && LinkCase::nth(seed).has_witness => (2, 1),
        _ if mode == Mode::Links => (3, 0),
        9 if mode == Mode::Liveness => (4, 1),
        6 => (5, 0),
        7 | 8 => (2, 1),
        9 => (1, 0),
        _ => (3, 0),
    };
    Shape { data, witnesses }
}

/// Runs one seed.
pub fn run(seed: u64, mutant: Option<Mutant>, tracing: bool) -> Outcome {
    let options = Options {
        mutant,
        tracing,
        ..Options::default()
    };
    run_with(seed, &options)
}

/// Runs one seed with the given options.
pub fn run_with(seed: u64, options: &Options) -> Outcome {
    let profile = options.mutant.and_then(Mutant::exposing_profile);
    let mode = profile.map_or(options.mode, |profile| profile.mode);
    let mut simulation = Simulation::new(seed, shape_of(seed, mode), options);
    while simulation.step() {}
    #[allow(clippy::cast_precision_loss)]
    let seconds = simulation.world.now as f64 / 1e9;
    let plan = simulation.world.plan.clone();
    let digest = simulation.digest();
    let (failure, counts) = simulation.finish();
    Outcome {
        seed,
        failure: failure.map(|failure| (failure, seconds)),
        counts,
        plan,
        digest,
    }
}

/// Runs `count` seeds on `threads` threads; stops early after `failures_max` failures.
pub fn run_many(
    from: u64,
    count: u64,
    threads: usize,
    options: &Options,
    failures_max: usize,
) -> Summary {
    let next = AtomicU64::new(from);
    let enough = AtomicBool::new(false);
    let summary = Mutex::new(Summary::default());
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while !enough.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= from + count {
                        return;
                    }
                    let outcome = run_with(seed, options);
                    let mut summary = summary.lock();
                    summary.add(outcome);
                    if summary.failures.len() >= failures_max {
                        enough.store(true, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    summary.into_inner()
}

impl Summary {
    /// Adds the outcome of a run.
    pub fn add(&mut self, outcome: Outcome) {
        self.runs += 1;
        self.digests
            .extend(outcome.digest.map(|digest| (outcome.seed, digest)));
        for (what, count) in outcome.counts {
            *self.runs_with.entry(what.clone()).or_default() += 1;
            *self.counts.entry(what).or_default() += count;
        }
        if let Some(failure) = outcome.failure {
            self.failures.insert(outcome.seed, failure);
        }
    }
}
