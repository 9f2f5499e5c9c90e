//! Checks that the operations on each key are linearizable.
//!
//! Asynchronous replication may roll back acknowledged writes. They are excluded, along with the
//! operations that observed them; the row checker decides whether the loss was permitted and
//! reported. The rest must be linearizable per key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::linearizability::{self, CompletedOperation, LinearizeError};
use crate::reader::Read;
use crate::registers::{Operation, Request, Response};

/// The result of checking the registers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegisterReport {
    /// Descriptions of linearizability violations.
    pub violations: Vec<String>,
    /// What could not be checked.
    pub inconclusive: Vec<String>,
    /// The number of operations checked.
    pub checked: usize,
    /// Answers that were left out because they may have seen what was rolled back.
    pub left_out: usize,
}

/// Checks every key. `present` holds the final rows. A read that contains the row of an unanswered
/// write bounds when that write took effect.
pub fn check(
    operations: &[Operation],
    reads: &[Read],
    present: &BTreeSet<(i32, i64)>,
) -> RegisterReport {
    let mut report = RegisterReport::default();
    let mut keys: BTreeMap<i32, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        keys.entry(operation.key).or_default().push(operation);
    }
    for (key, operations) in keys {
        let mut steps = Vec::new();
        for (operation, step) in
            operations
                .iter()
                .zip(definite_operations(&operations, reads, present))
        {
            let answered = !matches!(operation.response, Response::Unknown | Response::Refused);
            report.left_out += usize::from(answered && step.is_none());
            steps.extend(step);
        }
        report.checked += steps.len();
        match linearizability::linearize(0, steps) {
            Ok(()) => {}
            Err(LinearizeError::TooMany(length)) => report.inconclusive.push(format!(
                "{length} overlapping operations on register {key} have too many orders"
            )),
            Err(LinearizeError::NotLinearizable(piece, before)) => report.violations.push(format!(
                "register {key}: no order explains {piece:?}, before it {before:?}"
            )),
        }
    }
    report
}

/// Returns the definite effect of each operation, or `None` if it had none or observed a
/// rolled-back write.
fn definite_operations(
    operations: &[&Operation],
    reads: &[Read],
    present: &BTreeSet<(i32, i64)>,
) -> Vec<Option<CompletedOperation>> {
    let kept = |o: &Operation| {
        o.request
            .value()
            .is_some_and(|value| present.contains(&(o.writer, value)))
    };
    let gone: Vec<&Operation> = operations
        .iter()
        .filter(|o| {
            !matches!(o.response, Response::Mismatch | Response::Refused)
                && o.request.value().is_some()
                && !kept(o)
        })
        .copied()
        .collect();
    operations
        .iter()
        .map(|o| {
            let (response, ended) = match (o.request, o.response) {
                (Request::Read, Response::Value(seen)) if saw_lost_write(seen, o, &gone) => {
                    return None;
                }
                (Request::Swap { .. }, Response::Mismatch)
                    if may_have_seen_lost_write(o, &gone) =>
                {
                    return None;
                }
                (Request::Read, Response::Value(_))
                | (Request::Swap { .. }, Response::Mismatch) => (o.response, Some(o.ended)),
                (Request::Write(_) | Request::Swap { .. }, Response::Done) if kept(o) => {
                    (Response::Done, Some(o.ended))
                }
                // The client got no answer, but PostgreSQL has the row.
                (Request::Write(_) | Request::Swap { .. }, Response::Unknown) if kept(o) => {
                    (Response::Done, first_seen(o, reads))
                }
                _ => return None,
            };
            Some(CompletedOperation {
                request: o.request,
                response,
                sent: o.sent,
                ended,
            })
        })
        .collect()
}

/// Returns true if the read saw the value of a lost write.
fn saw_lost_write(value: i64, read: &Operation, gone: &[&Operation]) -> bool {
    gone.iter()
        .any(|write| write.request.value() == Some(value) && write.sent <= read.ended)
}

/// Returns true if the swap's mismatch may have been caused by a lost write.
fn may_have_seen_lost_write(swap: &Operation, gone: &[&Operation]) -> bool {
    gone.iter().any(|write| {
        write.sent <= swap.ended && (write.timeline.is_none() || write.timeline == swap.timeline)
    })
}

fn first_seen(write: &Operation, reads: &[Read]) -> Option<Duration> {
    let value = write.request.value()?;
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

    fn operation(request: Request, response: Response, sent: u64, ended: u64) -> Operation {
        Operation {
            writer: 1,
            key: 5,
            request,
            response,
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
            operation(Request::Write(16), Response::Done, 0, 1),
            operation(Request::Read, Response::Value(0), 2, 3),
        ];
        assert_eq!(check(&history, &[], &present([16])).violations.len(), 1);
    }

    #[test]
    fn rolled_back_writes_and_their_readers_are_excluded() {
        let history = [
            operation(Request::Write(16), Response::Done, 0, 1),
            operation(Request::Write(32), Response::Done, 2, 3),
            operation(Request::Read, Response::Value(32), 4, 5),
            operation(Request::Swap { from: 16, to: 48 }, Response::Mismatch, 6, 7),
            operation(Request::Read, Response::Value(16), 20, 21),
        ];
        let rolled_back = check(&history, &[], &present([16]));
        assert_eq!(rolled_back.violations, Vec::<String>::new());
        assert_eq!((rolled_back.checked, rolled_back.left_out), (2, 3));
        // Without the rollback, the last read is stale.
        assert_eq!(check(&history, &[], &present([16, 32])).violations.len(), 1);
    }

    #[test]
    fn an_unanswered_write_that_is_there_happened_before_it_was_read() {
        let history = |last| {
            [
                operation(Request::Write(16), Response::Unknown, 0, 1),
                operation(Request::Read, Response::Value(last), 20, 21),
            ]
        };
        let there = present([16]);
        assert!(check(&history(16), &[], &there).violations.is_empty());
        // Only a full-table read bounds when it took effect.
        assert!(check(&history(0), &[], &there).violations.is_empty());
        assert_eq!(
            check(&history(0), &[read_of(10, &[16])], &there)
                .violations
                .len(),
            1
        );
        // It is not there: it never happened, and a client that saw it is left out.
        assert!(check(&history(0), &[], &present([])).violations.is_empty());
        assert_eq!(check(&history(16), &[], &present([])).left_out, 1);
    }

    #[test]
    fn a_refused_write_must_not_be_visible() {
        let history = |response| {
            [
                operation(Request::Write(16), response, 0, 1),
                operation(Request::Read, Response::Value(16), 20, 21),
            ]
        };
        let nowhere = present([]);
        assert_eq!(
            check(&history(Response::Refused), &[], &nowhere)
                .violations
                .len(),
            1
        );
        // With an unknown outcome it may have been applied and then lost.
        assert_eq!(
            check(&history(Response::Unknown), &[], &nowhere).left_out,
            1
        );
        // Its row is checked like any other writer's.
        let [refused, _] = history(Response::Refused);
        let outcome = refused.attempt().map(|attempt| attempt.outcome);
        assert_eq!(outcome, Some(Outcome::Refused));
    }

    #[test]
    fn an_unwritten_value_is_a_violation() {
        let history = [operation(Request::Read, Response::Value(7), 0, 1)];
        assert_eq!(check(&history, &[], &present([])).violations.len(), 1);
    }
}
