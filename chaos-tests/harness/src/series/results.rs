//! The results of a series: the table for the terminal and the results file.

use std::path::{Path, PathBuf};

use comfy_table::Table;
use serde::Serialize;

use crate::nemesis::{Kind, Schedule};
use crate::results::{Machine, save, table_of};
use crate::round::{Outcome, Switchovers, Verdict};
use crate::sampler::LaneStats;

/// The schedule and outcome of one round.
#[derive(Debug, Serialize)]
pub(super) struct RoundResult {
    pub(super) schedule: Schedule,
    pub(super) verdict: Verdict,
    pub(super) outcome: Outcome,
}

/// The results for one kind of fault.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    kind: Kind,
    rounds: usize,
    failovers: usize,
    worst_gap_ms: u64,
    acknowledged: usize,
    lost_reported: usize,
    lost_unreported: usize,
    verdict: Verdict,
    played: Vec<RoundResult>,
}

/// The results of a whole series.
#[derive(Debug, Serialize)]
pub struct Results {
    pub(super) machine: Machine,
    pub(super) begun_at: String,
    pub(super) seed: u64,
    /// False if the series was interrupted before all kinds had run.
    pub(super) finished: bool,
    pub(super) skipped: Vec<String>,
    pub(super) rows: Vec<Row>,
}

impl Row {
    pub(super) fn of(kind: Kind, played: Vec<RoundResult>) -> Self {
        let sum = |of: fn(&Outcome) -> usize| played.iter().map(|p| of(&p.outcome)).sum();
        Self {
            kind,
            rounds: played.len(),
            failovers: sum(|o| o.failovers),
            worst_gap_ms: played
                .iter()
                .map(|p| p.outcome.worst_gap_ms)
                .max()
                .unwrap_or(0),
            acknowledged: sum(|o| o.acknowledged),
            lost_reported: sum(|o| o.lost_reported),
            lost_unreported: sum(|o| o.lost_unreported),
            verdict: worst(played.iter().map(|p| p.verdict)),
            played,
        }
    }

    fn cells(&self) -> [String; 7] {
        [
            self.kind.name(),
            self.rounds.to_string(),
            self.failovers.to_string(),
            format!(
                "{:.2} s",
                std::time::Duration::from_millis(self.worst_gap_ms).as_secs_f64()
            ),
            self.acknowledged.to_string(),
            format!("{} + {}", self.lost_reported, self.lost_unreported),
            format!("{:?}", self.verdict).to_lowercase(),
        ]
    }

    pub(super) fn line(&self) -> String {
        let [kind, rounds, failovers, gap, acknowledged, lost, verdict] = self.cells();
        format!(
            "{kind}: {rounds} rounds, {failovers} changes of primary, worst gap {gap}, {acknowledged} rows \
             acknowledged, lost (reported + unreported) {lost}, {verdict}"
        )
    }
}

/// Fail outranks unknown, which outranks pass. Without any round the verdict is unknown.
fn worst(verdicts: impl Iterator<Item = Verdict>) -> Verdict {
    let all: Vec<Verdict> = verdicts.collect();
    [Verdict::Fail, Verdict::Unknown, Verdict::Pass]
        .into_iter()
        .find(|verdict| all.contains(verdict))
        .unwrap_or(Verdict::Unknown)
}

impl Results {
    /// The table for the terminal.
    pub fn table(&self) -> Table {
        let mut table = table_of([
            "fault",
            "rounds",
            "changes of primary",
            "worst gap",
            "rows acknowledged",
            "lost: reported + unreported",
            "verdict",
        ]);
        for row in &self.rows {
            table.add_row(row.cells());
        }
        table
    }

    /// Saves the results, replacing the earlier file of this series, and returns the path.
    pub fn save(&self, directory: &Path) -> anyhow::Result<PathBuf> {
        save(directory, &format!("chaos-{}", self.begun_at), self)
    }

    /// Returns true if at least one kind ran, all passed, and none was skipped.
    pub fn all_passed(&self) -> bool {
        self.skipped.is_empty()
            && !self.rows.is_empty()
            && self.rows.iter().all(|row| row.verdict == Verdict::Pass)
    }
}

fn changes(changes: &[String]) -> String {
    let changes = changes.iter().map(|change| format!(" [{change}]"));
    changes.collect()
}

/// Describes the lowest sample count and the longest pause of any lane.
fn describe_sampling(lanes: &[LaneStats]) -> String {
    let fewest = lanes.iter().map(|lane| lane.polls).min().unwrap_or(0);
    let slowest = lanes.iter().max_by_key(|lane| lane.longest_pause_ms);
    slowest.map_or_else(String::new, |still| {
        format!(
            "{fewest} looks or more at each of {}, pause {} ms at most ({})",
            lanes.len(),
            still.longest_pause_ms,
            still.lane
        )
    })
}

fn switchovers(outcome: &Outcome) -> String {
    match outcome.switchovers {
        Switchovers { requested: 0, .. } => String::new(),
        Switchovers {
            requested,
            meanwhile,
            done,
        } => format!("{done} of {requested} switchovers ({meanwhile} meanwhile), "),
    }
}

/// One line for the terminal.
pub fn describe(outcome: &Outcome) -> String {
    let mut text = format!(
        "{} changes of primary ({} demanded){}, gap {} ms, {} acknowledged, {} + {} lost, {} unknown kept, {} reads, {} \
         operations on registers ({} left out), {} samples ({} in a known epoch), {}, {}together \
         after {} ms",
        outcome.failovers,
        outcome.demanded,
        changes(&outcome.changes),
        outcome.worst_gap_ms,
        outcome.acknowledged,
        outcome.lost_reported,
        outcome.lost_unreported,
        outcome.unknown_present,
        outcome.evidence.reads,
        outcome.operations,
        outcome.left_out,
        outcome.samples,
        outcome.evidence.in_epoch,
        describe_sampling(&outcome.lanes),
        switchovers(outcome),
        outcome.converged_ms
    );
    let lines = outcome
        .wrong
        .iter()
        .cloned()
        .chain(outcome.inconclusive_reasons());
    for line in lines.take(10) {
        text.push_str("\n    ");
        text.push_str(&line);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_round_decides_the_verdict() {
        use Verdict::{Fail, Pass, Unknown};
        assert_eq!(worst([Pass, Pass].into_iter()), Pass);
        assert_eq!(worst([Pass, Unknown].into_iter()), Unknown);
        assert_eq!(worst([Unknown, Fail, Pass].into_iter()), Fail);
        assert_eq!(worst(std::iter::empty()), Unknown);
    }
}
