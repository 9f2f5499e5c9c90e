//! Split brain checker: at most one PostgreSQL completes writes, at most one gate is open, an epoch
//! has one start, and neither epochs nor timelines decrease.
//!
//! An acknowledged write was committed, and a gate was open, at some instant between request and
//! response. A history is a violation only if no choice of these instants explains it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::sampler::{Open, Seen, Server, Via, Write};

/// A period in which direct writes to a member are exempt from P1. P1 does not cover a frozen
/// guard, and pgha cannot prevent a manual promotion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Excuse {
    /// The member whose PostgreSQL is exempt.
    pub member: String,
    /// Start of the period, on the sampler's clock.
    pub from: Duration,
    /// End of the period.
    pub until: Duration,
}

/// Returns descriptions of the violations, and the number of exempt writes.
pub fn judge(seen: &Seen, excuses: &[Excuse]) -> (Vec<String>, usize) {
    let excused = |write: &&Write| {
        let Via::Direct(name) = &write.via else {
            return false;
        };
        excuses.iter().any(|excuse| {
            excuse.member == *name && write.ended >= excuse.from && write.sent <= excuse.until
        })
    };
    let (left_out, writes): (Vec<&Write>, Vec<&Write>) = seen.writes.iter().partition(excused);
    let mut wrong = two_servers(&writes);
    wrong.extend(timelines_back(&writes));
    wrong.extend(two_starts(&writes));
    wrong.extend(epochs_of_writes_back(&writes));
    wrong.extend(two_gates(&seen.open));
    wrong.extend(epochs_back(&seen.open));
    (wrong, left_out.len())
}

/// The period in which a server was certainly serving: from the end of its first operation to the
/// start of its last.
#[derive(Debug, Clone, Copy)]
struct Span {
    by: Duration,
    still: Duration,
}

impl Span {
    fn widen(spans: &mut Option<Self>, sent: Duration, ended: Duration) {
        let span = spans.get_or_insert(Self {
            by: ended,
            still: sent,
        });
        span.by = span.by.min(ended);
        span.still = span.still.max(sent);
    }

    /// Returns true if each started an operation after the other had completed one, so neither can
    /// have come first.
    fn overlaps(self, other: Self) -> bool {
        self.by < other.still && other.by < self.still
    }
}

fn spans<'a, K: Ord + Clone + 'a>(
    acts: impl Iterator<Item = (K, Duration, Duration)>,
) -> Vec<(K, Span)> {
    let mut spans: BTreeMap<K, Option<Span>> = BTreeMap::new();
    for (who, sent, ended) in acts {
        Span::widen(spans.entry(who).or_default(), sent, ended);
    }
    spans
        .into_iter()
        .filter_map(|(who, span)| Some((who, span?)))
        .collect()
}

fn overlapping<K: std::fmt::Debug>(what: &str, spans: &[(K, Span)]) -> Vec<String> {
    let mut wrong = Vec::new();
    for (index, (one, first)) in spans.iter().enumerate() {
        for (other, second) in &spans[index + 1..] {
            if first.overlaps(*second) {
                wrong.push(format!(
                    "{what} at a time: {one:?} {first:?} and {other:?} {second:?}"
                ));
            }
        }
    }
    wrong
}

fn two_servers(writes: &[&Write]) -> Vec<String> {
    let acts = writes.iter().map(|w| (w.server.clone(), w.sent, w.ended));
    let mut wrong = overlapping("two PostgreSQL completed writes", &spans(acts));
    let mut by_timeline: BTreeMap<u32, &Server> = BTreeMap::new();
    for write in writes {
        let known = by_timeline
            .entry(write.server.timeline)
            .or_insert(&write.server);
        if known.address != write.server.address {
            wrong.push(format!(
                "one timeline on two members: {known:?} and {:?}",
                write.server
            ));
            break;
        }
    }
    wrong
}

fn two_gates(open: &[Open]) -> Vec<String> {
    let acts = open
        .iter()
        .map(|o| ((o.epoch, o.member.clone()), o.sent, o.ended));
    let spans = spans(acts);
    let mut wrong = overlapping("two open gates", &spans);
    let twice = spans.windows(2).filter(|pair| pair[0].0.0 == pair[1].0.0);
    wrong.extend(twice.map(|pair| format!("one epoch on two members: {pair:?}")));
    wrong
}

fn timelines_back(writes: &[&Write]) -> Vec<String> {
    let acts = writes
        .iter()
        .map(|w| (u64::from(w.server.timeline), w.sent, w.ended));
    goes_back("the timeline", acts.collect())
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

fn epochs_of_writes_back(writes: &[&Write]) -> Vec<String> {
    let acts = writes
        .iter()
        .filter_map(|write| Some((write.epoch?, write.sent, write.ended)));
    goes_back("the epoch of writes", acts.collect())
}

fn epochs_back(open: &[Open]) -> Vec<String> {
    goes_back(
        "the epoch",
        open.iter().map(|o| (o.epoch, o.sent, o.ended)).collect(),
    )
}

/// An operation that starts after another has completed must not have a lower number.
pub(crate) fn goes_back(what: &str, mut acts: Vec<(u64, Duration, Duration)>) -> Vec<String> {
    let mut ends: Vec<(Duration, u64)> = acts.iter().map(|(n, _, ended)| (*ended, *n)).collect();
    ends.sort_unstable();
    acts.sort_unstable_by_key(|(_, sent, _)| *sent);
    let mut highest = 0;
    let mut ends = ends.into_iter().peekable();
    for (number, sent, _) in acts {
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

    fn open(member: &str, epoch: u64, sent: u64, ended: u64) -> Open {
        Open {
            member: member.to_owned(),
            epoch,
            sent: Duration::from_millis(sent),
            ended: Duration::from_millis(ended),
        }
    }

    fn of(writes: Vec<Write>, open: Vec<Open>) -> Seen {
        Seen {
            writes,
            open,
            ..Seen::default()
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
        assert_eq!(judge(&of(writes, gates), &[]), (Vec::new(), 0));
    }

    #[test]
    fn what_no_choice_of_moments_explains_is_told() {
        let at = |sent| write("a", 1, sent, sent + 10);
        let back = vec![in_epoch(5, 1, at(0)), in_epoch(4, 1, at(20))];
        let after_successor = vec![at(0), write("b", 2, 20, 30), write("a", 1, 31, 40)];
        let twins = vec![write("a", 2, 0, 10), write("b", 2, 20, 30)];
        let second_gate = vec![
            open("a", 1, 0, 10),
            open("b", 2, 20, 30),
            open("a", 1, 31, 40),
        ];
        let on_two_members = vec![open("a", 1, 0, 10), open("b", 1, 20, 30)];
        for (writes, gates, told) in [
            (after_successor.clone(), vec![], "two PostgreSQL"),
            (after_successor, vec![], "timeline went back"),
            (twins, vec![], "one timeline"),
            (vec![], second_gate.clone(), "two open gates"),
            (vec![], second_gate, "epoch went back"),
            (vec![], on_two_members, "one epoch"),
            (back, vec![], "epoch of writes went back"),
        ] {
            let (wrong, _) = judge(&of(writes, gates), &[]);
            assert!(wrong.iter().any(|w| w.contains(told)), "{told}: {wrong:?}");
        }
        let overlapping = vec![in_epoch(5, 1, at(0)), in_epoch(4, 1, at(5))];
        assert_eq!(judge(&of(overlapping, vec![]), &[]).0, Vec::<String>::new());
    }

    #[test]
    fn a_second_start_in_an_epoch_is_seen() {
        let at = |sent| write("a", 1, sent, sent + 10);
        let restarted = vec![in_epoch(4, 1, at(0)), in_epoch(4, 2, at(20))];
        let (wrong, _) = judge(&of(restarted, Vec::new()), &[]);
        assert_eq!(wrong.len(), 1, "{wrong:?}");
        assert!(wrong[0].contains("two starts in epoch 4"), "{wrong:?}");
        let elsewhere = vec![in_epoch(4, 1, at(0)), in_epoch(4, 1, write("b", 2, 20, 30))];
        assert!(!judge(&of(elsewhere, Vec::new()), &[]).0.is_empty());
        // A restart in place has an epoch of its own, and a reinstatement is no start.
        let fine = vec![
            in_epoch(4, 1, at(0)),
            in_epoch(5, 1, at(20)),
            in_epoch(6, 2, at(40)),
        ];
        assert_eq!(judge(&of(fine, Vec::new()), &[]).0, Vec::<String>::new());
    }

    #[test]
    fn only_direct_writes_to_that_member_at_that_time_are_excused() {
        let mut writes = vec![
            write("a", 1, 0, 10),
            write("b", 2, 20, 30),
            write("a", 1, 31, 40),
        ];
        let excuse = |member: &str, until| Excuse {
            member: member.to_owned(),
            from: Duration::from_millis(25),
            until: Duration::from_millis(until),
        };
        let seen = of(writes.clone(), Vec::new());
        assert_eq!(judge(&seen, &[excuse("a", 50)]), (Vec::new(), 1));
        assert!(!judge(&seen, &[excuse("c", 50)]).0.is_empty());
        assert!(!judge(&seen, &[excuse("a", 30)]).0.is_empty());
        writes[2].via = Via::Port("a".to_owned());
        assert!(
            !judge(&of(writes, Vec::new()), &[excuse("a", 50)])
                .0
                .is_empty()
        );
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
            prop_assert_eq!(judge(&of(writes, Vec::new()), &[]).0, Vec::<String>::new());
        }

        /// A commit of the old primary is a violation if its interval lies after one of the new
        /// primary.
        #[test]
        fn a_late_commit_is_blamed(delay in 1_u64..1000, took in 0_u64..1000) {
            let late = 30 + delay;
            let writes = vec![write("a", 1, 0, 10), write("b", 2, 20, 30), write("a", 1, late, late + took)];
            prop_assert!(!judge(&of(writes, Vec::new()), &[]).0.is_empty());
        }
    }
}
