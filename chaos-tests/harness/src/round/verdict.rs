//! The outcome and verdict of a round.

use serde::Serialize;

use super::Switchovers;
use crate::sampler::LaneStats;

/// Fewer acknowledgements prove nothing.
const ACKNOWLEDGED_MIN: usize = 100;
/// With fewer register operations, a history is likely to be linearizable despite bugs.
const CHECKED_OPERATIONS_MIN: usize = 100;

/// The verdict on a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// All guarantees held.
    Pass,
    /// Inconclusive: a fault had no effect, or too few writes were acknowledged.
    Unknown,
    /// A guarantee was violated.
    Fail,
}

/// Counts of the observations since the first fault. Earlier ones cannot show its effect.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Evidence {
    /// Acknowledged rows.
    pub acknowledged: usize,
    /// Reads of the whole set.
    pub reads: usize,
    /// Operations on registers.
    pub operations: usize,
    /// Acknowledged writes of the sampler.
    pub samples: usize,
    /// Samples that went directly to a server.
    pub direct: usize,
    /// Samples whose epoch is known.
    pub in_epoch: usize,
    /// Health check responses that showed an open gate.
    pub gates: usize,
}

/// Everything about a round.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Outcome {
    /// Descriptions of the violated guarantees.
    pub wrong: Vec<String>,
    /// Faults that failed to take effect, with the reason.
    pub missed: Vec<String>,
    /// Faults of a mixed round whose target was already down from another fault.
    pub idle: Vec<String>,
    /// Faults that took effect.
    pub struck: usize,
    /// Faults that had to end an epoch.
    pub demanded: usize,
    /// Switchovers, among the faults.
    pub switchovers: Switchovers,
    /// Changes of primary, restarts in place among them.
    pub failovers: usize,
    /// The epochs that the changes of primary started.
    pub epochs: Vec<u64>,
    /// The epoch, new primary and cause of each change.
    pub changes: Vec<String>,
    /// The longest time in which no client was acknowledged, in milliseconds.
    pub worst_gap_ms: u64,
    /// Rows that were acknowledged.
    pub acknowledged: usize,
    /// Acknowledged rows that the journal reports as lost.
    pub lost_reported: usize,
    /// Acknowledged rows that were lost silently.
    pub lost_unreported: usize,
    /// Rows of unknown outcome that are there.
    pub unknown_present: usize,
    /// The observations since the first fault.
    pub evidence: Evidence,
    /// How regularly the sampler polled each port and server since the first fault.
    pub lanes: Vec<LaneStats>,
    /// Register operations that were checked.
    pub operations: usize,
    /// Answers of registers that were left out: they may have seen what was rolled back.
    pub left_out: usize,
    /// What could not be checked.
    pub unjudged: Vec<String>,
    /// Writes of the sampler that were acknowledged.
    pub samples: usize,
    /// From the end of the last fault to all members streaming, in milliseconds.
    pub converged_ms: u64,
}

impl Outcome {
    /// Returns the verdict. A violation fails the round even if it is otherwise inconclusive.
    pub fn verdict(&self) -> Verdict {
        if !self.wrong.is_empty() {
            return Verdict::Fail;
        }
        if self.inconclusive_reasons().is_empty() {
            Verdict::Pass
        } else {
            Verdict::Unknown
        }
    }

    /// The outcome of a round in which the harness failed, which proves nothing about the cluster.
    pub fn harness_failure(error: &anyhow::Error) -> Self {
        Self {
            missed: vec![format!("the harness failed: {error:#}")],
            ..Self::default()
        }
    }

    /// Returns the reasons why the round is inconclusive, if any.
    pub fn inconclusive_reasons(&self) -> Vec<String> {
        let mut reasons = [self.missed.as_slice(), &self.unjudged].concat();
        if self.struck == 0 {
            reasons.push("nothing struck".to_owned());
        }
        let seen = &self.evidence;
        if seen.acknowledged < ACKNOWLEDGED_MIN {
            reasons.push(format!(
                "only {} rows were acknowledged after the first fault",
                seen.acknowledged
            ));
        }
        if seen.reads == 0 || seen.operations == 0 {
            reasons.push(format!(
                "{} reads, {} operations on registers after the first fault",
                seen.reads, seen.operations
            ));
        }
        if self.operations < CHECKED_OPERATIONS_MIN || self.left_out > self.operations {
            reasons.push(format!(
                "only {} operations on registers could be judged, {} were left out",
                self.operations, self.left_out
            ));
        }
        // Each kind of sample checks a different guarantee.
        if [
            seen.samples.saturating_sub(seen.direct),
            seen.direct,
            seen.in_epoch,
            seen.gates,
        ]
        .contains(&0)
        {
            reasons.push(format!(
                "{} samples, {} of them direct, {} with a known epoch, {} open gates after the first fault",
                seen.samples, seen.direct, seen.in_epoch, seen.gates
            ));
        }
        reasons.extend(self.lanes.iter().filter_map(LaneStats::inconclusive_reason));
        reasons
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Outcome {
        Outcome {
            struck: 1,
            operations: 1000,
            evidence: Evidence {
                acknowledged: 1000,
                reads: 10,
                operations: 1000,
                samples: 100,
                direct: 50,
                in_epoch: 50,
                gates: 10,
            },
            ..Outcome::default()
        }
    }

    #[test]
    fn an_inconclusive_round_does_not_pass() {
        assert_eq!(good().verdict(), Verdict::Pass);
        let doubtful: [fn(&mut Outcome); 13] = [
            |o| o.struck = 0,
            |o| o.missed = vec!["no guard".to_owned()],
            |o| o.evidence.acknowledged = 99,
            |o| o.evidence.reads = 0,
            |o| o.evidence.samples = 50,
            |o| o.evidence.direct = 0,
            |o| o.evidence.in_epoch = 0,
            |o| o.evidence.gates = 0,
            |o| o.lanes = vec![LaneStats::default()],
            |o| o.evidence.operations = 0,
            |o| o.operations = 99,
            |o| o.left_out = 1001,
            |o| o.unjudged = vec!["too long".to_owned()],
        ];
        for spoil in doubtful {
            let mut outcome = good();
            spoil(&mut outcome);
            assert_eq!(outcome.verdict(), Verdict::Unknown, "{outcome:?}");
            outcome.wrong.push("two writers".to_owned());
            assert_eq!(outcome.verdict(), Verdict::Fail);
        }
    }
}
