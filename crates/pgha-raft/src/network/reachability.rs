//! What pings and heartbeats have shown about the network: round-trip times, outages and packet
//! loss. Time is an argument.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use pgha_core::Mono;

const SAMPLES: usize = 3;
/// The round-trip time of a member that has not answered for this long no longer counts.
const ROUND_TRIP_TTL: Duration = Duration::from_secs(10);
/// Samples that differ by less than this, and by less than a factor of two, agree.
const JITTER: Duration = Duration::from_millis(20);
/// A longer gap between heartbeats is an outage, not packet loss.
const GAP_MAX: Duration = Duration::from_secs(3);
const GAPS_WINDOW: Duration = Duration::from_secs(15);
/// This many gaps within the window indicate packet loss. A single blip must not slow the next
/// election.
const GAPS_MIN: usize = 3;

/// The path to one member.
#[derive(Default)]
pub(crate) struct Path {
    /// The latest round trips, oldest first.
    samples: VecDeque<Duration>,
    /// When the oldest unanswered ping becomes overdue.
    due: Option<Mono>,
    /// When the member last answered after a ping was late.
    regained: Mono,
}

impl Path {
    /// Records a ping that becomes overdue at `due`.
    pub(crate) fn record_ping(&mut self, due: Mono) {
        self.due.get_or_insert(due);
    }

    /// Notes an answer. Returns true if it ends an outage.
    pub(crate) fn record_reply(&mut self, now: Mono, sample: Option<Duration>) -> bool {
        self.samples.extend(sample);
        if self.samples.len() > SAMPLES {
            self.samples.pop_front();
        }
        let was_late = self.due.take().is_some_and(|due| due <= now);
        if was_late {
            self.regained = now;
        }
        was_late
    }

    /// The shortest of the latest samples: handshakes, retransmissions and pauses only ever add
    /// time.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.samples.iter().min().copied()
    }

    /// Whether the last ping was answered and agrees with the estimate, so that the next one can
    /// wait.
    pub(crate) fn is_settled(&self) -> bool {
        let latest = self.samples.back().zip(self.round_trip());
        let agrees = latest.is_some_and(|(latest, least)| *latest <= least * 2 + JITTER);
        self.due.is_none() && self.samples.len() == SAMPLES && agrees
    }

    fn reachable_since(&self, now: Mono) -> Mono {
        match self.due {
            Some(due) if due <= now => now,
            _ => self.regained,
        }
    }
}

/// The paths to all other members.
#[derive(Default)]
pub(crate) struct Reachability {
    pub paths: BTreeMap<u64, Path>,
    /// Late heartbeats and acknowledgements: when the gap ended, and its length.
    gaps: VecDeque<(Mono, Duration)>,
}

impl Reachability {
    /// The round-trip time to a member that answers, or did until recently.
    pub(crate) fn round_trip(&self, id: u64, now: Mono) -> Option<Duration> {
        let path = self.paths.get(&id)?;
        let is_known = path.due.is_none_or(|due| now.since(due) < ROUND_TRIP_TTL);
        path.round_trip().filter(|_| is_known)
    }

    /// Since when a majority of every voter set has been reachable without an outage; `now` if it
    /// is not.
    pub(crate) fn quorum_since(&self, voters: &[BTreeSet<u64>], now: Mono) -> Mono {
        // This member has no path to itself, and counts as reachable.
        let since = |id| {
            self.paths
                .get(id)
                .map_or(Mono::ZERO, |it| it.reachable_since(now))
        };
        let majorities = voters.iter().filter_map(|set| {
            let mut times: Vec<Mono> = set.iter().map(since).collect();
            times.sort_unstable();
            times.get(set.len() / 2).copied()
        });
        majorities.max().unwrap_or_default()
    }

    /// Notes a heartbeat or an acknowledgement that was late.
    pub(crate) fn record_gap(&mut self, now: Mono, gap: Duration) {
        self.gaps.retain(|(at, _)| now.since(*at) < GAPS_WINDOW);
        if gap < GAP_MAX {
            self.gaps.push_back((now, gap));
        }
    }

    /// The longest gap length that has recurred recently; zero on a healthy network.
    pub(crate) fn recurring_gap(&self, now: Mono) -> Duration {
        let recent = self.gaps.iter();
        let recent = recent.filter(|(at, _)| now.since(*at) < GAPS_WINDOW);
        let mut gaps: Vec<Duration> = recent.map(|(_, gap)| *gap).collect();
        gaps.sort_unstable();
        gaps.into_iter().nth_back(GAPS_MIN - 1).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Mono {
        Mono::from_millis(millis)
    }

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn the_round_trip_rises_after_three_slow_pings_and_falls_at_once() {
        let mut path = Path::default();
        let seen = [1, 1, 1, 2000, 1, 300, 310, 290, 2].map(|sample| {
            path.record_reply(at(0), Some(ms(sample)));
            (path.round_trip().unwrap().as_millis(), path.is_settled())
        });
        assert_eq!(seen.map(|it| it.0), [1, 1, 1, 1, 1, 1, 1, 290, 2]);
        let settled = [false, false, true, false, true, false, false, true, true];
        assert_eq!(seen.map(|it| it.1), settled);
    }

    #[test]
    fn a_quorum_is_reachable_from_the_first_answer_after_an_outage() {
        let mut reach = Reachability::default();
        let voters = [BTreeSet::from([1, 2, 3])];
        reach.paths.entry(2).or_default().record_ping(at(1300));
        assert_eq!(reach.quorum_since(&voters, at(2000)), Mono::ZERO);
        reach.paths.entry(3).or_default().record_ping(at(2300));
        assert_eq!(reach.quorum_since(&voters, at(2200)), Mono::ZERO);
        assert_eq!(reach.quorum_since(&voters, at(9000)), at(9000));
        let path = reach.paths.get_mut(&3).unwrap();
        assert!(path.record_reply(at(9500), Some(ms(1))));
        path.record_ping(at(9900));
        assert!(!path.record_reply(at(9700), Some(ms(1))));
        assert_eq!(reach.quorum_since(&voters, at(20_000)), at(9500));
    }

    #[test]
    fn round_trip_of_unreachable_member_expires() {
        let mut reach = Reachability::default();
        let path = reach.paths.entry(2).or_default();
        path.record_reply(at(0), Some(ms(300)));
        path.record_ping(at(1000));
        assert_eq!(reach.round_trip(2, at(5000)), Some(ms(300)));
        assert_eq!(reach.round_trip(2, at(11_000)), None);
    }

    #[test]
    fn only_recurring_short_gaps_count_as_packet_loss() {
        let mut reach = Reachability::default();
        for (now, gap) in [(1000, 750), (2000, 350), (9000, 5000)] {
            reach.record_gap(at(now), ms(gap));
        }
        assert_eq!(reach.recurring_gap(at(9000)), Duration::ZERO);
        reach.record_gap(at(10_000), ms(1500));
        assert_eq!(reach.recurring_gap(at(10_000)), ms(350));
        assert_eq!(reach.recurring_gap(at(16_000)), Duration::ZERO);
    }
}
