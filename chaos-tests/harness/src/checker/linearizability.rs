//! Linearizability checker for one register: searches for an ordering of the operations, each
//! between its invocation and completion, that explains all responses (Wing and Gong's search with
//! Lowe's memoization).
//!
//! The available checkers return only yes or no for a whole history, and do not memoize. A round
//! has thousands of operations, so the history is split where none is in flight, and the search
//! returns the possible final values of each piece. The tests compare it with such a checker.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use fixedbitset::FixedBitSet;

use crate::registers::{Request, Response};

/// Limit on the states explored per piece. An unanswered write that applies late overlaps hundreds
/// of operations and can be reordered with them; only many such writes at once exceed the limit.
const STATES_MAX: usize = 20_000;

/// An operation that certainly happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CompletedOperation {
    pub(super) request: Request,
    pub(super) response: Response,
    pub(super) sent: Duration,
    /// `None` if there is no upper bound on when it took effect.
    pub(super) ended: Option<Duration>,
}

/// Why linearizability could not be shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LinearizeError {
    /// No ordering of these operations explains the responses, for any of these initial values.
    NotLinearizable(Vec<CompletedOperation>, BTreeSet<i64>),
    /// This many overlapping operations have too many orderings to try.
    TooMany(usize),
}

/// Searches for a linearization of a register that starts at `initial`.
pub(super) fn linearize(
    initial: i64,
    mut steps: Vec<CompletedOperation>,
) -> Result<(), LinearizeError> {
    steps.sort_by_key(|step| step.sent);
    let mut values = BTreeSet::from([initial]);
    for piece in split_at_quiescence(&steps) {
        let ends = final_values(&values, piece).ok_or(LinearizeError::TooMany(piece.len()))?;
        if ends.is_empty() {
            return Err(LinearizeError::NotLinearizable(piece.to_vec(), values));
        }
        values = ends;
    }
    Ok(())
}

/// Splits the history at the points where no operation is in flight.
fn split_at_quiescence(steps: &[CompletedOperation]) -> Vec<&[CompletedOperation]> {
    let mut pieces = Vec::new();
    let mut first = 0;
    let mut until = Some(Duration::ZERO);
    for (index, step) in steps.iter().enumerate() {
        if index > first && until.is_some_and(|until| until < step.sent) {
            pieces.push(&steps[first..index]);
            first = index;
        }
        until = until.zip(step.ended).map(|(until, ended)| until.max(ended));
    }
    pieces.push(&steps[first..]);
    pieces
}

/// Returns all possible final values of a piece, or `None` if the search exceeds its limit.
fn final_values(before: &BTreeSet<i64>, piece: &[CompletedOperation]) -> Option<BTreeSet<i64>> {
    let mut ends = BTreeSet::new();
    let mut tried: HashSet<(FixedBitSet, i64)> = HashSet::new();
    let none_done = FixedBitSet::with_capacity(piece.len());
    let mut open: Vec<(FixedBitSet, i64)> = before
        .iter()
        .map(|value| (none_done.clone(), *value))
        .collect();
    while let Some(state) = open.pop() {
        if tried.contains(&state) {
            continue;
        }
        if tried.len() == STATES_MAX {
            return None;
        }
        let (done, value) = &state;
        if done.is_full() {
            ends.insert(*value);
        }
        // The next operation cannot have been sent after a remaining one completed.
        let first_end = done.zeroes().filter_map(|index| piece[index].ended).min();
        for index in done.zeroes() {
            let step = &piece[index];
            if first_end.is_none_or(|end| step.sent <= end)
                && let Some(value) = apply(*value, step)
            {
                let mut done = done.clone();
                done.insert(index);
                open.push((done, value));
            }
        }
        tried.insert(state);
    }
    Some(ends)
}

/// The value after the step, if the step's answer fits the value before.
fn apply(value: i64, step: &CompletedOperation) -> Option<i64> {
    match (step.request, step.response) {
        (Request::Read, Response::Value(seen)) => (seen == value).then_some(value),
        (Request::Write(to), Response::Done) => Some(to),
        (Request::Swap { from, to }, Response::Done) => (from == value).then_some(to),
        (Request::Swap { from, .. }, Response::Mismatch) => (from != value).then_some(value),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

    const fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn step(request: Request, response: Response, sent: u64, ended: u64) -> CompletedOperation {
        CompletedOperation {
            request,
            response,
            sent: at(sent),
            ended: Some(at(ended)),
        }
    }

    fn read(value: i64, sent: u64, ended: u64) -> CompletedOperation {
        step(Request::Read, Response::Value(value), sent, ended)
    }

    fn write(value: i64, sent: u64, ended: u64) -> CompletedOperation {
        step(Request::Write(value), Response::Done, sent, ended)
    }

    fn swap(from: i64, to: i64, response: Response, sent: u64, ended: u64) -> CompletedOperation {
        step(Request::Swap { from, to }, response, sent, ended)
    }

    #[test]
    fn overlapping_operations_may_have_any_order() {
        let good = [
            vec![],
            vec![read(0, 0, 1), write(1, 2, 3), read(1, 4, 5)],
            vec![write(1, 0, 10), read(0, 1, 2), read(1, 3, 4)],
            vec![write(1, 0, 10), write(2, 0, 10), read(1, 11, 12)],
            vec![write(1, 0, 10), write(2, 0, 10), read(2, 11, 12)],
            vec![
                swap(0, 1, Response::Done, 0, 5),
                swap(0, 2, Response::Mismatch, 1, 6),
            ],
        ];
        for history in good {
            assert_eq!(linearize(0, history.clone()), Ok(()), "{history:?}");
        }
    }

    #[test]
    fn non_linearizable_histories_are_rejected() {
        let bad = [
            // A stale read.
            vec![write(1, 0, 1), read(0, 2, 3)],
            // Seen and gone again.
            vec![write(1, 0, 10), read(1, 1, 2), read(0, 3, 4)],
            // Two successful swaps from the same value.
            vec![
                swap(0, 1, Response::Done, 0, 5),
                swap(0, 2, Response::Done, 1, 6),
            ],
            // A value that no client wrote.
            vec![read(7, 0, 1)],
            // A mismatch although the value was as expected.
            vec![swap(0, 1, Response::Mismatch, 0, 1)],
            // Both orders of two writes are seen, in later pieces.
            vec![
                write(1, 0, 10),
                write(2, 0, 10),
                read(1, 11, 12),
                read(2, 13, 14),
            ],
        ];
        for history in bad {
            let result = linearize(0, history.clone());
            assert!(
                matches!(result, Err(LinearizeError::NotLinearizable(..))),
                "{history:?}"
            );
        }
    }

    #[test]
    fn an_operation_without_a_known_end_may_apply_late() {
        let open = CompletedOperation {
            ended: None,
            ..write(1, 0, 0)
        };
        assert_eq!(
            linearize(0, vec![open, read(0, 100, 101), read(1, 102, 103)]),
            Ok(())
        );
        assert!(linearize(0, vec![open, read(1, 100, 101), read(0, 102, 103)]).is_err());
    }

    /// Two clients take turns, while a third client's initial write may apply at any time.
    fn long_overlapped(turns: i64) -> Vec<CompletedOperation> {
        let mut steps = vec![write(-1, 0, 1_000_000)];
        for value in 1..=turns {
            let t = value.unsigned_abs() * 10;
            steps.push(write(value, t, t + 4));
            steps.push(read(value, t + 5, t + 9));
        }
        steps
    }

    #[test]
    fn a_late_write_may_overlap_hundreds_of_operations() {
        let mut steps = long_overlapped(300);
        assert_eq!(linearize(0, steps.clone()), Ok(()));
        // It was seen in the middle, and what it had overwritten is there again later.
        steps.extend([read(-1, 1_506, 1_508), read(150, 1_509, 1_509)]);
        assert!(linearize(0, steps.clone()).is_err());
        steps.truncate(steps.len() - 2);
        steps.push(read(7, 2_506, 2_507));
        assert!(linearize(0, steps).is_err());
    }

    #[test]
    fn the_search_is_bounded() {
        let together: Vec<CompletedOperation> = (1..=30).map(|value| write(value, 0, 10)).collect();
        assert_eq!(linearize(0, together), Err(LinearizeError::TooMany(30)));
    }

    #[derive(Clone, Debug, PartialEq)]
    struct Register(i64);

    impl SequentialSpec for Register {
        type Op = Request;
        type Ret = Response;

        fn invoke(&mut self, request: &Request) -> Response {
            match *request {
                Request::Read => Response::Value(self.0),
                Request::Write(to) => {
                    self.0 = to;
                    Response::Done
                }
                Request::Swap { from, to } if from == self.0 => {
                    self.0 = to;
                    Response::Done
                }
                Request::Swap { .. } => Response::Mismatch,
            }
        }
    }

    /// Returns the reference checker's verdict on a history of sequential clients.
    fn reference_checker(clients: &[Vec<CompletedOperation>]) -> bool {
        let mut events: Vec<(Duration, bool, usize, CompletedOperation)> = Vec::new();
        for (client, steps) in clients.iter().enumerate() {
            for step in steps {
                events.push((step.sent, false, client, *step));
                events.extend(step.ended.map(|ended| (ended, true, client, *step)));
            }
        }
        // An operation sent exactly when another completes is concurrent with it.
        events.sort_by_key(|(at, is_end, client, _)| (*at, *is_end, *client));
        let mut tester = LinearizabilityTester::new(Register(0));
        for (_, is_end, client, step) in events {
            let noted = if is_end {
                tester.on_return(client, step.response)
            } else {
                tester.on_invoke(client, step.request)
            };
            noted.expect("one at a time");
        }
        tester.is_consistent()
    }

    fn any_step() -> impl Strategy<Value = (Request, Response)> {
        let value = || 0_i64..3;
        prop_oneof![
            value().prop_map(|seen| (Request::Read, Response::Value(seen))),
            value().prop_map(|to| (Request::Write(to), Response::Done)),
            (value(), value(), any::<bool>()).prop_map(|(from, to, done)| {
                let response = if done {
                    Response::Done
                } else {
                    Response::Mismatch
                };
                (Request::Swap { from, to }, response)
            }),
        ]
    }

    /// Up to three clients, each with up to three operations, pauses and lengths at random.
    fn any_clients() -> impl Strategy<Value = Vec<Vec<CompletedOperation>>> {
        let one = (any_step(), 1_u64..8, 1_u64..12);
        let client = proptest::collection::vec(one, 0..4).prop_map(|drawn| {
            let mut now = 0;
            let mut steps = Vec::new();
            for ((request, response), pause, length) in drawn {
                steps.push(step(request, response, now + pause, now + pause + length));
                now += pause + length;
            }
            steps
        });
        proptest::collection::vec(client, 1..4)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        #[test]
        fn both_testers_agree(clients in any_clients()) {
            let all: Vec<CompletedOperation> = clients.iter().flatten().copied().collect();
            let ours = linearize(0, all).is_ok();
            prop_assert_eq!(ours, reference_checker(&clients), "{:?}", clients);
        }

        /// A history of a real register always passes, however long the responses took.
        #[test]
        fn true_histories_pass(drawn in proptest::collection::vec((any_step(), 0_u64..40, 0_u64..40), 1..120)) {
            let mut register = Register(0);
            let steps = drawn.iter().enumerate().map(|(index, ((asked, _), before, after))| {
                let now = 100 + index as u64 * 10;
                let told = register.invoke(asked);
                step(*asked, told, now - before, now + after)
            });
            prop_assert_eq!(linearize(0, steps.collect()), Ok(()));
        }
    }
}
