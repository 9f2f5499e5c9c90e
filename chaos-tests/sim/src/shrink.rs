//! Shrinks a failing run to the fewest faults that still break the same rule.

use std::collections::BTreeSet;
use std::fmt;

use crate::checkers::failure::Failure;
use crate::faults::fault::Fault;
use crate::model::Options;
use crate::mutant::Mutant;
use crate::run::{run, run_with};
use crate::time::{MS, Nanos};

/// The maximum number of runs spent on shrinking one seed.
const RUNS_MAX: u32 = 400;

/// A failing seed and the faults needed to reproduce its failure.
#[derive(Clone, Debug)]
pub struct ShrunkRun {
    /// The seed.
    pub seed: u64,
    /// The remaining faults: index in the plan, kind, and injection time.
    pub faults: Vec<(usize, Fault, Nanos)>,
    /// The number of faults in the original plan.
    pub planned: usize,
    /// The failure, and its time in seconds.
    pub failure: (Failure, f64),
    /// How many runs the search took.
    pub runs: u32,
    /// The rule that was broken on purpose.
    pub mutant: Option<Mutant>,
}

/// Prints the remaining faults and the command that reproduces the failure.
impl fmt::Display for ShrunkRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kept, seed) = (self.faults.len(), self.seed);
        writeln!(
            f,
            "seed {seed} fails with {kept} of its {} faults ({} runs): {}",
            self.planned, self.runs, self.failure.0
        )?;
        for (number, fault, at) in &self.faults {
            writeln!(f, "  fault {number} at {} ms: {fault:?}", at / MS)?;
        }
        write!(
            f,
            "  again: cargo run --release -p pgha-sim -- --seed {seed}"
        )?;
        let numbers: Vec<String> = self.faults.iter().map(|f| f.0.to_string()).collect();
        if !numbers.is_empty() {
            write!(f, " --only {}", numbers.join(","))?;
        }
        self.mutant
            .map_or(Ok(()), |mutant| write!(f, " --mutant {mutant:?}"))
    }
}

/// Removes faults as long as the run fails in the same way. Returns `None` if the seed passes.
pub fn shrink(seed: u64, mutant: Option<Mutant>) -> Option<ShrunkRun> {
    let original = run(seed, mutant, false);
    let mut failure = original.failure?;
    let rule = failure.0.rule();
    let mut kept: Vec<usize> = (0..original.plan.len()).collect();
    let mut runs = 1;
    let mut attempt = |left: &[usize]| {
        let options = Options {
            mutant,
            only: Some(left.iter().copied().collect::<BTreeSet<_>>()),
            ..Options::default()
        };
        runs += 1;
        let outcome = run_with(seed, &options).failure;
        let outcome = outcome.filter(|(found, _)| found.rule() == rule);
        (outcome, runs < RUNS_MAX)
    };
    // Zeller and Hildebrandt 2002, "Simplifying and isolating failure-inducing input".
    let mut chunk = kept.len().max(1);
    'smaller: loop {
        let mut at = 0;
        while at < kept.len() {
            let end = (at + chunk).min(kept.len());
            let left: Vec<usize> = kept[..at].iter().chain(&kept[end..]).copied().collect();
            let (outcome, more) = attempt(&left);
            match outcome {
                Some(found) => {
                    failure = found;
                    kept = left;
                }
                None => at = end,
            }
            if !more {
                break 'smaller;
            }
        }
        if chunk == 1 {
            break;
        }
        chunk = chunk.div_ceil(2).max(1);
    }
    let faults = kept
        .iter()
        .map(|number| {
            (
                *number,
                original.plan[*number].fault,
                original.plan[*number].at,
            )
        })
        .collect();
    Some(ShrunkRun {
        seed,
        faults,
        planned: original.plan.len(),
        failure,
        runs,
        mutant,
    })
}
