//! The leader's record of acknowledgements: when each member last sent one, and how much of the log
//! it had stored.
//!
//! openraft tracks this time too, but with a clock that stops while the host is suspended: after an
//! hour of sleep a leader would still consider its quorum fresh.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pgha_core::Mono;

use crate::types::{LogId, Vote};

/// The acknowledgements for one term of leadership.
#[derive(Default)]
pub(crate) struct Acks {
    inner: Mutex<AckState>,
}

#[derive(Default)]
struct AckState {
    /// Term and id of the leader that the acknowledgements belong to.
    leadership: (u64, u64),
    /// For each member, the send time of the latest message that it accepted.
    newest: BTreeMap<u64, Mono>,
    /// The last entry that each member stored.
    stored: BTreeMap<u64, Option<LogId>>,
}

impl AckState {
    /// The acknowledgements for `vote`; `None` if a newer leadership has begun.
    fn for_vote(&mut self, vote: &Vote) -> Option<&mut Self> {
        let leadership = leadership(vote);
        if self.leadership < leadership {
            *self = Self {
                leadership,
                ..Self::default()
            };
        }
        (self.leadership == leadership).then_some(self)
    }
}

impl Acks {
    /// Records that `from` accepted a message sent at `sent` under `vote`. The send time counts,
    /// not the reply time: `from` supported no newer leader when it accepted, which was at `sent`
    /// or later. Returns the gap since the previous accepted message.
    pub(crate) fn record(&self, vote: &Vote, from: u64, sent: Mono) -> Option<Duration> {
        let mut state = self.lock();
        let newest = state.for_vote(vote)?.newest.entry(from).or_insert(sent);
        let gap = sent.since(*newest);
        *newest = sent.max(*newest);
        Some(gap)
    }

    /// The send time of the latest message that `from` accepted under `vote`.
    pub(crate) fn newest(&self, vote: &Vote, from: u64) -> Option<Mono> {
        self.lock().for_vote(vote)?.newest.get(&from).copied()
    }

    /// Records that `from` has stored the log up to `last`.
    pub(crate) fn record_stored(&self, vote: &Vote, from: u64, last: Option<LogId>) {
        if let Some(state) = self.lock().for_vote(vote) {
            let stored = state.stored.entry(from).or_default();
            *stored = last.max(*stored);
        }
    }

    /// Returns true if `from` had stored the entry that it now lacks, which means that a stale copy
    /// of its store was restored.
    pub(crate) fn had_stored(&self, vote: &Vote, from: u64, entry: Option<LogId>) -> bool {
        let mut state = self.lock();
        let stored = state
            .for_vote(vote)
            .and_then(|state| state.stored.get(&from));
        stored.is_some_and(|stored| entry <= *stored)
    }

    fn lock(&self) -> MutexGuard<'_, AckState> {
        self.inner.lock()
    }

    /// When a majority of every voter set last acknowledged `me` as the leader of `vote`; `None` if
    /// never.
    pub(crate) fn quorum_acked_at(
        &self,
        vote: &Vote,
        me: u64,
        now: Mono,
        voters: &[BTreeSet<u64>],
    ) -> Option<Mono> {
        let state = self.lock();
        let known = state.leadership == leadership(vote);
        let last = |id: &u64| match id {
            id if *id == me => Some(now),
            id => state.newest.get(id).copied().filter(|_| known),
        };
        voters
            .iter()
            .map(|set| {
                let mut times: Vec<_> = set.iter().map(last).collect();
                times.sort_unstable();
                // The latest time that a majority has reached.
                times.into_iter().rev().nth(set.len() / 2).flatten()
            })
            .min()
            .flatten()
    }

    /// The members that acknowledged `vote` at `since` or later.
    pub(crate) fn alive(&self, vote: &Vote, since: Mono) -> BTreeSet<u64> {
        let state = self.lock();
        if state.leadership != leadership(vote) {
            return BTreeSet::new();
        }
        let recent = state.newest.iter().filter(|&(_, sent)| *sent >= since);
        recent.map(|(&id, _)| id).collect()
    }
}

fn leadership(vote: &Vote) -> (u64, u64) {
    (vote.leader_id.term, vote.leader_id.node_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Mono {
        Mono::from_millis(millis)
    }

    #[test]
    fn quorum_time_uses_send_times_of_every_voter_set() {
        let acks = Acks::default();
        let vote = Vote::new_committed(3, 1);
        let sets = |sets: &[&[u64]]| -> Vec<BTreeSet<u64>> {
            sets.iter()
                .map(|set| set.iter().copied().collect())
                .collect()
        };
        let quorum = |voters: &[&[u64]]| acks.quorum_acked_at(&vote, 1, at(100), &sets(voters));

        assert_eq!(quorum(&[&[1]]), Some(at(100)));
        assert_eq!(quorum(&[&[1, 2, 3]]), None);
        acks.record(&vote, 2, at(40));
        acks.record(&vote, 2, at(30));
        assert_eq!(quorum(&[&[1, 2, 3]]), Some(at(40)));
        assert_eq!(quorum(&[&[1, 2]]), Some(at(40)));
        assert_eq!(quorum(&[&[1, 2, 3, 4, 5]]), None);
        acks.record(&vote, 3, at(50));
        assert_eq!(quorum(&[&[1, 2, 3]]), Some(at(50)));
        assert_eq!(quorum(&[&[1, 2, 3], &[2, 4, 5]]), None);
        acks.record(&vote, 4, at(20));
        assert_eq!(quorum(&[&[1, 2, 3], &[2, 4, 5]]), Some(at(20)));
        assert_eq!(quorum(&[]), None);

        // Acknowledgements count only for their own leadership, whether older or newer.
        acks.record(&Vote::new_committed(2, 1), 5, at(90));
        assert_eq!(acks.alive(&vote, at(40)), BTreeSet::from([2, 3]));
        acks.record(&Vote::new_committed(4, 1), 2, at(95));
        assert_eq!(quorum(&[&[1, 2, 3]]), None);
    }
}
