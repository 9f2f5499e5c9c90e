//! A series of chaos rounds: runs several rounds of every fault and tabulates the results.

mod results;

use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, ValueEnum};
use results::{RoundResult, Row};

use crate::nemesis::{Kind, Schedule};
use crate::results::{Machine, timestamp};
use crate::round::{self, Outcome, Verdict};
use crate::{Cluster, netns};

pub use results::{Results, describe};

/// What to do.
#[derive(Debug, Clone, Args)]
pub struct Plan {
    /// What the schedules are drawn from.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Rounds of each fault.
    #[arg(long, default_value_t = 3)]
    pub rounds: u64,
    /// Only these faults.
    #[arg(
        long = "only",
        value_name = "ONLY",
        value_delimiter = ',',
        hide_default_value = true
    )]
    #[arg(value_enum, default_values_t = Kind::value_variants().to_vec())]
    pub kinds: Vec<Kind>,
    /// A setting of the clusters, `KEY=VALUE`; only with `sync.mode=async` may an acknowledged row be missing.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub settings: Vec<String>,
    /// Where results are kept.
    #[arg(long, default_value = "target/results")]
    pub results: PathBuf,
}

/// Runs all rounds. Results are saved after each kind, because a series takes hours and may be
/// interrupted.
pub async fn run(plan: &Plan) -> anyhow::Result<Results> {
    let mut results = Results {
        machine: Machine::detect()?,
        begun_at: timestamp(),
        seed: plan.seed,
        finished: false,
        skipped: Vec::new(),
        rows: Vec::new(),
    };
    if let Some(reason) = netns::unavailable_reason() {
        println!("SKIPPED all faults: {reason}");
        results.skipped.push(reason);
        return Ok(results);
    }
    let mut runner = RoundRunner::with_settings(plan.settings.clone());
    for kind in &plan.kinds {
        if let Some(reason) = kind.unavailable_reason() {
            println!("SKIPPED {}: {reason}", kind.name());
            results.skipped.push(format!("{}: {reason}", kind.name()));
            continue;
        }
        let mut played = Vec::new();
        for round in 0..plan.rounds {
            let schedule = Schedule::generate(*kind, plan.seed, round);
            eprintln!("{} {}/{}: {schedule}", kind.name(), round + 1, plan.rounds);
            let outcome = runner.run_round(&schedule).await;
            let verdict = outcome.verdict();
            eprintln!("  {verdict:?}: {}", describe(&outcome));
            played.push(RoundResult {
                schedule,
                verdict,
                outcome,
            });
        }
        let row = Row::of(*kind, played);
        println!("{}", row.line());
        results.rows.push(row);
        if let Err(error) = results.save(&plan.results) {
            eprintln!("not kept: {error:#}");
        }
    }
    runner.finish();
    results.finished = true;
    Ok(results)
}

/// Runs rounds on a reused cluster. The cluster is replaced if a round breaks it, or if it was
/// prepared for another kind of fault (a setting, a clock, a small disk).
#[derive(Default)]
pub struct RoundRunner {
    settings: Vec<String>,
    cluster: Option<Cluster>,
    last: Option<Kind>,
    rounds: u32,
}

impl RoundRunner {
    /// Creates a runner whose clusters get these settings, each `KEY=VALUE`.
    pub fn with_settings(settings: Vec<String>) -> Self {
        Self {
            settings,
            ..Self::default()
        }
    }

    /// Runs one round. The round fails if no cluster forms.
    pub async fn run_round(&mut self, schedule: &Schedule) -> Outcome {
        if !can_reuse_cluster(self.last, schedule.kind) {
            self.finish();
        }
        self.last = Some(schedule.kind);
        let mut cluster = match self.cluster.take() {
            Some(cluster) => cluster,
            None => match self.cluster(schedule.kind).await {
                Ok(cluster) => cluster,
                Err(error) => return without_cluster(&error),
            },
        };
        self.rounds += 1;
        let (outcome, usable) = match round::run(&mut cluster, schedule, self.rounds).await {
            Ok(outcome) => {
                let usable = outcome.verdict() != Verdict::Fail;
                (outcome, usable)
            }
            Err(error) => (Outcome::harness_failure(&error), false),
        };
        if usable {
            self.cluster = Some(cluster);
        } else {
            eprintln!("  logs: {}", cluster.scratch.path().display());
            cluster.abandon();
        }
        outcome
    }

    async fn cluster(&self, kind: Kind) -> anyhow::Result<Cluster> {
        let mut options = round::cluster_options();
        options.loop_disks = kind.needs_loop_disks();
        for setting in &self.settings {
            let (key, value) = setting
                .split_once('=')
                .with_context(|| format!("`{setting}` is not KEY=VALUE"))?;
            options = options.initial(key, value);
        }
        Cluster::start_with(options).await
    }

    /// Stops the cluster, if there is one.
    pub fn finish(&mut self) {
        if let Some(cluster) = self.cluster.take() {
            cluster.finish();
        }
    }
}

/// Whether a cluster whose last round was of one kind is fit for the next.
fn can_reuse_cluster(last: Option<Kind>, next: Kind) -> bool {
    let is_unmodified = last.is_none_or(|last| last == next || !last.needs_preparation());
    is_unmodified && !next.needs_fresh_cluster()
}

fn without_cluster(error: &anyhow::Error) -> Outcome {
    Outcome {
        wrong: vec![format!("no cluster formed: {error:#}")],
        ..Outcome::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prepared_cluster_is_not_reused_for_other_faults() {
        assert!(can_reuse_cluster(None, Kind::HostCut));
        assert!(can_reuse_cluster(Some(Kind::HostCut), Kind::ShortCut));
        assert!(can_reuse_cluster(Some(Kind::ShortCut), Kind::ShortCut));
        assert!(!can_reuse_cluster(Some(Kind::ShortCut), Kind::HostCut));
        assert!(!can_reuse_cluster(
            Some(Kind::WallClockStep),
            Kind::NodeKilled
        ));
        assert!(!can_reuse_cluster(Some(Kind::ClockRate), Kind::ClockRate));
    }

    #[test]
    fn where_no_cluster_forms_the_round_fails() {
        let outcome = without_cluster(&anyhow::anyhow!("n3 is silent"));
        assert_eq!(outcome.verdict(), Verdict::Fail);
        assert!(outcome.wrong[0].contains("n3 is silent"));
    }
}
