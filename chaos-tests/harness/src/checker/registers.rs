//! Checks that the operations on each key are linearizable.
//!
//! Asynchronous replication may roll back acknowledged writes. They are excluded, along with the
//! operations that observed them; the row checker decides whether the loss was permitted and
//! reported. The rest must be linearizable per key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::linearizability::{self, Objection, Step};
use crate::reader::Read;
use crate::registers::{Asked, Operation, Told};

/// The result of checking the registers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Judgement {
    /// Descriptions of linearizability violations.
    pub wrong: Vec<String>,
    /// What could not be checked.
    pub doubts: Vec<String>,
    /// The number of operations checked.
    pub judged: usize,
    /// Answers that were left out because they may have seen what was rolled back.
    pub left_out: usize,
}

/// Checks every key. `present` holds the final rows. A read that contains the row of an unanswered
/// write bounds when that write took effect.
pub fn judge(
    operations: &[Operation],
    reads: &[Read],
    present: &BTreeSet<(i32, i64)>,
) -> Judgement {
    let mut judgement = Judgement::default();
    let mut keys: BTreeMap<i32, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        keys.entry(operation.key).or_default().push(operation);
    }
    for (key, operations) in keys {
        let mut steps = Vec::new();
        for (operation, step) in operations.iter().zip(certain(&operations, reads, present)) {
            let answered = !matches!(operation.told, Told::Nothing | Told::Refused);
            judgement.left_out += usize::from(answered && step.is_none());
            steps.extend(step);
        }
        judgement.judged += steps.len();
        match linearizability::explain(0, steps) {
            Ok(()) => {}
            Err(Objection::TooMany(length)) => judgement.doubts.push(format!(
                "{length} overlapping operations on register {key} have too many orders"
            )),
            Err(Objection::NoOrder(piece, before)) => judgement.wrong.push(format!(
                "register {key}: no order explains {piece:?}, before it {before:?}"
            )),
        }
    }
    judgement
}

/// Returns the definite effect of each operation, or `None` if it had none or observed a
/// rolled-back write.
fn certain(
    operations: &[&Operation],
    reads: &[Read],
    present: &BTreeSet<(i32, i64)>,
) -> Vec<Option<Step>> {
    let kept = |o: &Operation| {
        o.asked
            .value()
            .is_some_and(|value| present.contains(&(o.writer, value)))
    };
    let gone: Vec<&Operation> = operations
        .iter()
        .filter(|o| {
            !matches!(o.told, Told::Differs | Told::Refused)
                && o.asked.value().is_some()
                && !kept(o)
        })
        .copied()
        .collect();
    operations
        .iter()
        .map(|o| {
            let (told, ended) = match (o.asked, o.told) {
                (Asked::Read, Told::Value(seen)) if saw(seen, o, &gone) => return None,
                (Asked::Swap { .. }, Told::Differs) if may_have_met(o, &gone) => return None,
                (Asked::Read, Told::Value(_)) | (Asked::Swap { .. }, Told::Differs) => {
                    (o.told, Some(o.ended))
                }
                (Asked::Write(_) | Asked::Swap { .. }, Told::Done) if kept(o) => {
                    (Told::Done, Some(o.ended))
                }
                // The client got no answer, but PostgreSQL has the row.
                (Asked::Write(_) | Asked::Swap { .. }, Told::Nothing) if kept(o) => {
                    (Told::Done, first_seen(o, reads))
                }
                _ => return None,
            };
            Some(Step {
                asked: o.asked,
                told,
                sent: o.sent,
                ended,
            })
        })
        .collect()
}

/// Returns true if the read saw the value of a lost write.
fn saw(value: i64, read: &Operation, gone: &[&Operation]) -> bool {
    gone.iter()
        .any(|write| write.asked.value() == Some(value) && write.sent <= read.ended)
}

/// Returns true if the swap's mismatch may have been caused by a lost write.
fn may_have_met(swap: &Operation, gone: &[&Operation]) -> bool {
    gone.iter().any(|write| {
        write.sent <= swap.ended && (write.timeline.is_none() || write.timeline == swap.timeline)
    })
}

fn first_seen(write: &Operation, reads: &[Read]) -> Option<Duration> {
    let value = write.asked.value()?;
    let holding = reads
        .iter()
        .filter(|read| read.rows.contains(write.writer, value));
    holding.map(|read| read.ended).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::tests::present;
    use crate::load::Outcome;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn operation(asked: Asked, told: Told, sent: u64, ended: u64) -> Operation {
        Operation {
            writer: 1,
            key: 5,
            asked,
            told,
            sent: ms(sent),
            ended: ms(ended),
            before_commit: None,
            timeline: Some(1),
        }
    }

    fn read_of(at: u64, rows: &[i64]) -> Read {
        Read {
            sent: ms(at),
            ended: ms(at + 1),
            before: pgha_core::Lsn(1),
            timeline: 1,
            rows: rows.iter().map(|number| (1, *number)).collect(),
        }
    }

    #[test]
    fn a_stale_read_is_wrong() {
        let history = [
            operation(Asked::Write(16), Told::Done, 0, 1),
            operation(Asked::Read, Told::Value(0), 2, 3),
        ];
        assert_eq!(judge(&history, &[], &present([16])).wrong.len(), 1);
    }

    #[test]
    fn what_was_rolled_back_is_left_out_with_what_saw_it() {
        let history = [
            operation(Asked::Write(16), Told::Done, 0, 1),
            operation(Asked::Write(32), Told::Done, 2, 3),
            operation(Asked::Read, Told::Value(32), 4, 5),
            operation(Asked::Swap { from: 16, to: 48 }, Told::Differs, 6, 7),
            operation(Asked::Read, Told::Value(16), 20, 21),
        ];
        let rolled_back = judge(&history, &[], &present([16]));
        assert_eq!(rolled_back.wrong, Vec::<String>::new());
        assert_eq!((rolled_back.judged, rolled_back.left_out), (2, 3));
        // Without the rollback, the last read is stale.
        assert_eq!(judge(&history, &[], &present([16, 32])).wrong.len(), 1);
    }

    #[test]
    fn an_unanswered_write_that_is_there_happened_before_it_was_read() {
        let history = |last| {
            [
                operation(Asked::Write(16), Told::Nothing, 0, 1),
                operation(Asked::Read, Told::Value(last), 20, 21),
            ]
        };
        let there = present([16]);
        assert!(judge(&history(16), &[], &there).wrong.is_empty());
        // Only a full-table read bounds when it took effect.
        assert!(judge(&history(0), &[], &there).wrong.is_empty());
        assert_eq!(
            judge(&history(0), &[read_of(10, &[16])], &there)
                .wrong
                .len(),
            1
        );
        // It is not there: it never happened, and a client that saw it is left out.
        assert!(judge(&history(0), &[], &present([])).wrong.is_empty());
        assert_eq!(judge(&history(16), &[], &present([])).left_out, 1);
    }

    #[test]
    fn what_was_refused_is_seen_by_nobody() {
        let history = |told| {
            [
                operation(Asked::Write(16), told, 0, 1),
                operation(Asked::Read, Told::Value(16), 20, 21),
            ]
        };
        let nowhere = present([]);
        assert_eq!(judge(&history(Told::Refused), &[], &nowhere).wrong.len(), 1);
        // With an unknown outcome it may have been applied and then lost.
        assert_eq!(judge(&history(Told::Nothing), &[], &nowhere).left_out, 1);
        // Its row is checked like any other writer's.
        let [refused, _] = history(Told::Refused);
        let outcome = refused.attempt().map(|attempt| attempt.outcome);
        assert_eq!(outcome, Some(Outcome::Refused));
    }

    #[test]
    fn a_value_that_nobody_wrote_is_wrong() {
        let history = [operation(Asked::Read, Told::Value(7), 0, 1)];
        assert_eq!(judge(&history, &[], &present([])).wrong.len(), 1);
    }
}
