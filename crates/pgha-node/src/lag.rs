//! Replication lag: how far replicas are behind the primary.

use std::collections::VecDeque;
use std::time::Duration;

use pgha_core::report::{MemberReport, Role};
use pgha_core::{ClusterState, Lsn, Mono};
use pgha_guard::clock;

use crate::context::Joined;

/// The end of the primary's WAL according to its last report. Once a new primary has opened, the
/// former primary's report is ignored, because its WAL beyond the fork point will never be
/// replayed.
pub fn primary_wal_end<'a>(
    state: &ClusterState,
    reports: impl Iterator<Item = &'a MemberReport>,
) -> Option<Lsn> {
    if state.source.is_some() {
        let received = reports.filter_map(|report| report.source.as_ref());
        return received.map(|source| source.end).max();
    }
    let opened = state.primary().filter(|record| record.opened);
    reports
        .filter(|report| report.role == Role::Primary)
        .filter(|report| opened.is_none_or(|record| record.node == report.name))
        .filter_map(|report| report.received)
        .max()
}

/// Older reports are too stale to indicate the primary's current position.
const REPORT_MAX_AGE: Duration = Duration::from_secs(10);

/// The end of the WAL currently available to this member's replica, or `None` if it is no longer
/// known.
pub fn current_wal_end(joined: &Joined, own: &MemberReport) -> Option<Lsn> {
    let view = joined.raft.state().borrow().clone();
    let (received, now) = (joined.peers.reports(), clock::now());
    let recent = received
        .values()
        .filter(|received| now.since(received.at) < REPORT_MAX_AGE);
    let recent = recent.map(|received| &received.report).chain([own]);
    let state = &view.state;
    primary_wal_end(state, recent).or_else(|| {
        let has_writer = state.source.is_some() || state.primary().is_some_and(|p| p.opened);
        // Nothing is written without a primary, so the most advanced member has the end of the WAL.
        let is_idle = !has_writer && joined.raft.role().borrow().quorum_fresh;
        let all = received
            .values()
            .map(|received| &received.report)
            .chain([own]);
        let ends = all.filter_map(|report| report.received).filter(|_| is_idle);
        ends.max()
    })
}

/// Bytes of the primary's WAL that a replica has not replayed. Prefers the replica's own figure:
/// two reports are taken at different times, so WAL written in between would look like lag.
pub fn lag_of(report: &MemberReport, end: Option<Lsn>) -> Option<u64> {
    report
        .lag
        .or_else(|| Some(report.replayed?.bytes_behind(end?)))
}

/// Recent WAL end positions of the primary, each with the time this member last saw it. Gives the
/// age of a replica's data without relying on another host's clock.
#[derive(Debug, Default)]
pub struct WalEndHistory {
    ends: VecDeque<(Lsn, Mono)>,
}

/// Samples per maximum age, so longer ages are measured more coarsely.
const STEPS: u32 = 100;

impl WalEndHistory {
    /// Records that the primary's WAL ended at `end` at time `at`. Keeps enough samples for ages up
    /// to `longest`.
    pub fn record(&mut self, end: Lsn, at: Mono, longest: Duration) {
        // A former primary's WAL may extend beyond the end of the current timeline.
        while self.ends.back().is_some_and(|(last, _)| *last > end) {
            self.ends.pop_back();
        }
        match self.ends.back_mut() {
            Some((last, known)) if *last == end => *known = at.max(*known),
            Some((_, known)) if at < *known + longest / STEPS => {}
            Some(_) | None => self.ends.push_back((end, at)),
        }
        while self.ends.len() > 1 && self.ends[1].1 + longest < at {
            self.ends.pop_front();
        }
    }

    /// The newest position.
    pub fn last_end(&self) -> Option<Lsn> {
        self.ends.back().map(|(end, _)| *end)
    }

    /// How stale a replica at `replayed` may be, or `None` if it is older than every sample.
    pub fn age(&self, replayed: Lsn, now: Mono) -> Option<Duration> {
        let all = self.ends.iter().rev();
        let mut had = all.filter(|(end, _)| *end <= replayed);
        had.next().map(|(_, known)| now.since(*known))
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::{Addresses, Member, MemberKind, Nonce, RaftId};

    use super::*;
    use crate::fixtures::promotion;

    fn primary(name: &str, end: u64) -> MemberReport {
        let member = Member::new(
            MemberKind::Data,
            RaftId(1),
            "s1".into(),
            Addresses::default(),
        );
        MemberReport {
            role: Role::Primary,
            received: Some(Lsn(end)),
            ..MemberReport::initial(name.into(), &member, Nonce(1))
        }
    }

    #[test]
    fn former_primary_is_ignored_once_another_has_opened() {
        let gone = primary("n1", 0x5000);
        let new = primary("n2", 0x3000);
        let mut state = ClusterState::default();
        let end = |state: &ClusterState| primary_wal_end(state, [&gone, &new].into_iter());
        assert_eq!(end(&state), Some(Lsn(0x5000)), "nobody has opened");
        state.phase = promotion(true);
        assert_eq!(end(&state), Some(Lsn(0x3000)));
    }

    #[test]
    fn replica_age_counts_from_when_it_was_last_caught_up() {
        let longest = Duration::from_secs(10);
        let ms = Mono::from_millis;
        let mut history = WalEndHistory::default();
        assert_eq!(history.age(Lsn(5), ms(0)), None, "nothing is known");
        for second in 0..30 {
            history.record(Lsn(100 * (second + 1)), ms(1000 * second), longest);
        }
        let age = |history: &WalEndHistory, end| {
            history.age(Lsn(end), ms(29_500)).map(|age| age.as_millis())
        };
        assert_eq!(age(&history, 3000), Some(500));
        assert_eq!(age(&history, 2999), Some(1500));
        assert_eq!(age(&history, 2000), Some(10_500));
        assert_eq!(age(&history, 100), None, "older than anybody asks for");
        // The primary goes idle, then fails and its last writes are lost.
        history.record(Lsn(3000), ms(29_400), longest);
        assert_eq!(age(&history, 3000), Some(100));
        history.record(Lsn(2950), ms(29_450), longest);
        assert_eq!(age(&history, 2950), Some(50));
        assert!(history.ends.len() < 20, "{history:?}");
    }

    #[test]
    fn wal_written_after_a_replica_reported_is_not_lag() {
        let mut replica = primary("n2", 0x3000);
        replica.role = Role::Replica;
        replica.replayed = Some(Lsn(0x3000));
        let end = Some(Lsn(0x5000));
        assert_eq!(lag_of(&replica, end), Some(0x2000));
        replica.lag = Some(0);
        assert_eq!(lag_of(&replica, end), Some(0));
    }
}
