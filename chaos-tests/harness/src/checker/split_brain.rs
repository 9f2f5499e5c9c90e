//! Split brain checker: at most one PostgreSQL completes writes, at most one gate is open, an epoch
//! has one start, and neither epochs nor timelines decrease.
//!
//! An acknowledged write was committed, and a gate was open, at some instant between request and
//! response. A history is a violation only if no choice of these instants explains it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::sampler::{OpenGate, Samples, Server, Write};

/// Returns descriptions of the violations.
pub fn check(seen: &Samples) -> Vec<String> {
    let writes: Vec<&Write> = seen.writes.iter().collect();
    let mut violations = two_servers(&writes);
    violations.extend(timeline_regressions(&writes));
    violations.extend(two_starts(&writes));
    violations.extend(write_epoch_regressions(&writes));
    violations.extend(two_gates(&seen.open));
    violations.extend(gate_epoch_regressions(&seen.open));
    violations
}

/// The period in which a server was certainly serving: from the end of its first operation to the
/// start of its last.
#[derive(Debug, Clone, Copy)]
struct Span {
    first_end: Duration,
    last_start: Duration,
}

impl Span {
    fn widen(spans: &mut Option<Self>, sent: Duration, ended: Duration) {
        let span = spans.get_or_insert(Self {
            first_end: ended,
            last_start: sent,
        });
        span.first_end = span.first_end.min(ended);
        span.last_start = span.last_start.max(sent);
    }

    /// Returns true if each started an operation after the other had completed one, so neither can
    /// have come first.
    fn overlaps(self, other: Self) -> bool {
        self.first_end < other.last_start && other.first_end < self.last_start
    }
}

fn spans<'a, K: Ord + Clone + 'a>(
    operations: impl Iterator<Item = (K, Duration, Duration)>,
) -> Vec<(K, Span)> {
    let mut spans: BTreeMap<K, Option<Span>> = BTreeMap::new();
    for (who, sent, ended) in operations {
        Span::widen(spans.entry(who).or_default(), sent, ended);
    }
    spans
        .into_iter()
        .filter_map(|(who, span)| Some((who, span?)))
        .collect()
}

fn overlapping<K: std::fmt::Debug>(what: &str, spans: &[(K, Span)]) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, (one, first)) in spans.iter().enumerate() {
        for (other, second) in &spans[index + 1..] {
            if first.overlaps(*second) {
                violations.push(format!(
                    "{what} at a time: {one:?} {first:?} and {other:?} {second:?}"
                ));
            }
        }
    }
    violations
}

fn two_servers(writes: &[&Write]) -> Vec<String> {
    let operations = writes.iter().map(|w| (w.server.clone(), w.sent, w.ended));
    let mut violations = overlapping("two PostgreSQL completed writes", &spans(operations));
    let mut by_timeline: BTreeMap<u32, &Server> = BTreeMap::new();
    for write in writes {
        let known = by_timeline
            .entry(write.server.timeline)
            .or_insert(&write.server);
        if known.address != write.server.address {
            violations.push(format!(
                "one timeline on two members: {known:?} and {:?}",
                write.server
            ));
            break;
        }
    }
    violations
}

fn two_gates(open: &[OpenGate]) -> Vec<String> {
    let operations = open
        .iter()
        .map(|o| ((o.epoch, o.member.clone()), o.sent, o.ended));
    let spans = spans(operations);
    let mut violations = overlapping("two open gates", &spans);
    let twice = spans.windows(2).filter(|pair| pair[0].0.0 == pair[1].0.0);
    violations.extend(twice.map(|pair| format!("one epoch on two members: {pair:?}")));
    violations
}

fn timeline_regressions(writes: &[&Write]) -> Vec<String> {
    let operations = writes
        .iter()
        .map(|w| (u64::from(w.server.timeline), w.sent, w.ended));
    find_regression("the timeline", operations.collect())
}

/// One start may serve several epochs: a reinstatement stops nothing.
fn two_starts(writes: &[&Write]) -> Vec<String> {
    let mut starts: BTreeMap<u64, BTreeMap<(&str, i64), &Server>> = BTreeMap::new();
    for write in writes {
        if let Some(epoch) = write.epoch {
            let who = (write.server.address.as_str(), write.server.started_us);
            let known = starts.entry(epoch).or_default();
            known.insert(who, &write.server);
        }
    }
    starts
        .into_iter()
        .filter(|(_, servers)| servers.len() > 1)
        .map(|(epoch, servers)| format!("two starts in epoch {epoch}: {:?}", servers.into_values()))
        .collect()
}

fn write_epoch_regressions(writes: &[&Write]) -> Vec<String> {
    let operations = writes
        .iter()
        .filter_map(|write| Some((write.epoch?, write.sent, write.ended)));
    find_regression("the epoch of writes", operations.collect())
}

fn gate_epoch_regressions(open: &[OpenGate]) -> Vec<String> {
    find_regression(
        "the epoch",
        open.iter().map(|o| (o.epoch, o.sent, o.ended)).collect(),
    )
}

/// An operation that starts after another has completed must not have a lower number.
pub(crate) fn find_regression(
    what: &str,
    mut operations: Vec<(u64, Duration, Duration)>,
) -> Vec<String> {
    let mut ends: Vec<(Duration, u64)> = operations
        .iter()
        .map(|(n, _, ended)| (*ended, *n))
        .collect();
    ends.sort_unstable();
    operations.sort_unstable_by_key(|(_, sent, _)| *sent);
    let mut highest = 0;
    let mut ends = ends.into_iter().peekable();
    for (number, sent, _) in operations {
        while let Some((_, ended)) = ends.next_if(|(ended, _)| *ended < sent) {
            highest = highest.max(ended);
        }
        if number < highest {
            return vec![format!(
                "{what} went back from {highest} to {number} at {sent:?}"
            )];
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sampler::Via;
    use proptest::prelude::*;

    fn write(member: &str, timeline: u32, sent: u64, ended: u64) -> Write {
        Write {
            via: Via::Direct(member.to_owned()),
            sent: Duration::from_millis(sent),
            ended: Duration::from_millis(ended),
            server: Server {
                address: member.to_owned(),
                started_us: 1,
                timeline,
            },
            epoch: None,
        }
    }

    /// Sets a write's epoch and server start time.
    fn in_epoch(epoch: u64, started_us: i64, write: Write) -> Write {
        Write {
            server: Server {
                started_us,
                ..write.server
            },
            epoch: Some(epoch),
            ..write
        }
    }

    fn open(member: &str, epoch: u64, sent: u64, ended: u64) -> OpenGate {
        OpenGate {
            member: member.to_owned(),
            epoch,
            sent: Duration::from_millis(sent),
            ended: Duration::from_millis(ended),
        }
    }

    fn of(writes: Vec<Write>, open: Vec<OpenGate>) -> Samples {
        Samples {
            writes,
            open,
            ..Samples::default()
        }
    }

    #[test]
    fn one_after_the_other_is_fine() {
        let writes = vec![
            write("a", 1, 0, 10),
            write("a", 1, 20, 60),
            write("b", 2, 50, 70),
        ];
        let gates = vec![
            open("a", 1, 0, 10),
            open("b", 2, 9, 20),
            open("a", 3, 30, 40),
        ];
        assert_eq!(check(&of(writes, gates)), Vec::<String>::new());
    }

    #[test]
    fn definite_violations_are_reported() {
        let at = |sent| write("a", 1, sent, sent + 10);
        let back = vec![in_epoch(5, 1, at(0)), in_epoch(4, 1, at(20))];
        let after_successor = vec![at(0), write("b", 2, 20, 30), write("a", 1, 31, 40)];
        let forked = vec![write("a", 2, 0, 10), write("b", 2, 20, 30)];
        let second_gate = vec![
            open("a", 1, 0, 10),
            open("b", 2, 20, 30),
            open("a", 1, 31, 40),
        ];
        let on_two_members = vec![open("a", 1, 0, 10), open("b", 1, 20, 30)];
        for (writes, gates, expected) in [
            (after_successor.clone(), vec![], "two PostgreSQL"),
            (after_successor, vec![], "timeline went back"),
            (forked, vec![], "one timeline"),
            (vec![], second_gate.clone(), "two open gates"),
            (vec![], second_gate, "epoch went back"),
            (vec![], on_two_members, "one epoch"),
            (back, vec![], "epoch of writes went back"),
        ] {
            let violations = check(&of(writes, gates));
            assert!(
                violations.iter().any(|w| w.contains(expected)),
                "{expected}: {violations:?}"
            );
        }
        let overlapping = vec![in_epoch(5, 1, at(0)), in_epoch(4, 1, at(5))];
        assert_eq!(check(&of(overlapping, vec![])), Vec::<String>::new());
    }

    #[test]
    fn a_second_start_in_an_epoch_is_seen() {
        let at = |sent| write("a", 1, sent, sent + 10);
        let restarted = vec![in_epoch(4, 1, at(0)), in_epoch(4, 2, at(20))];
        let violations = check(&of(restarted, Vec::new()));
        assert_eq!(violations.len(), 1, "{violations:?}");
        assert!(
            violations[0].contains("two starts in epoch 4"),
            "{violations:?}"
        );
        let elsewhere = vec![in_epoch(4, 1, at(0)), in_epoch(4, 1, write("b", 2, 20, 30))];
        assert!(!check(&of(elsewhere, Vec::new())).is_empty());
        // A restart in place has an epoch of its own, and a reinstatement is no start.
        let fine = vec![
            in_epoch(4, 1, at(0)),
            in_epoch(5, 1, at(20)),
            in_epoch(6, 2, at(40)),
        ];
        assert_eq!(check(&of(fine, Vec::new())), Vec::<String>::new());
    }

    proptest! {
        /// Commits of successive servers always pass, however long the responses took.
        #[test]
        fn true_histories_pass(commits in proptest::collection::vec((0_u64..60, 0_u64..60), 1..60)) {
            let mut writes = Vec::new();
            for (index, (before, after)) in commits.iter().enumerate() {
                let at = 100 + index as u64 * 10;
                let timeline = u32::try_from(index / 7).unwrap() + 1;
                let member = ["a", "b", "c"][index / 7 % 3];
                writes.push(write(member, timeline, at - before, at + after));
            }
            prop_assert_eq!(check(&of(writes, Vec::new())), Vec::<String>::new());
        }

        /// A commit of the old primary is a violation if its interval lies after one of the new
        /// primary.
        #[test]
        fn a_late_commit_is_blamed(delay in 1_u64..1000, took in 0_u64..1000) {
            let late = 30 + delay;
            let writes = vec![write("a", 1, 0, 10), write("b", 2, 20, 30), write("a", 1, late, late + took)];
            prop_assert!(!check(&of(writes, Vec::new())).is_empty());
        }
    }
}
