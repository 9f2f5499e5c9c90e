//! Tracks messages from the Raft leader on arrival, so that a stalled disk cannot make a live
//! leader appear silent. Also withholds this member's vote while its store may be stale.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pgha_core::Mono;
use tokio::sync::watch;

use crate::clock;
use crate::core::Core;
use crate::types::{LogId, Vote};

/// What this member knows about the leader from its messages.
pub(crate) struct LeaderContact(watch::Sender<Heard>);

/// A snapshot of the contact with the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heard {
    /// The leader that sent the latest message.
    pub leader: Option<u64>,
    /// When its newest message arrived.
    pub at: Option<Mono>,
    /// Silence is counted from this time at the earliest: the start of the process, or the end of a
    /// pause in which it could not receive.
    pub deaf_until: Mono,
    /// When the process of `leader` was found to have exited.
    pub gone: Option<Mono>,
    /// The highest commit index that a leader reported for an entry of its own term.
    pub commit: Option<u64>,
}

/// Whether there is a leader to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The leader lease, counted from the last message or from startup, has this much time left.
    Fresh(Duration),
    /// No message has arrived for a whole lease.
    Silent,
    /// The leader's process has exited.
    Gone,
}

impl Heard {
    /// When the present silence began.
    pub(crate) fn silent_since(&self) -> Mono {
        self.at
            .map_or(self.deaf_until, |at| at.max(self.deaf_until))
    }

    pub(crate) fn presence(&self, now: Mono, lease: Duration) -> Presence {
        if self.gone.is_some() {
            return Presence::Gone;
        }
        Presence::until(self.silent_since() + lease, now)
    }
}

impl Presence {
    pub(crate) fn until(end: Mono, now: Mono) -> Self {
        if end > now {
            Self::Fresh(end.since(now))
        } else {
            Self::Silent
        }
    }
}

impl LeaderContact {
    /// `leader` is the leader recorded in the store; `deaf_until` is zero if this member is new to
    /// Raft.
    pub(crate) fn new(leader: Option<u64>, deaf_until: Mono) -> Self {
        Self(watch::Sender::new(Heard {
            leader,
            at: None,
            deaf_until,
            gone: None,
            commit: None,
        }))
    }

    pub(crate) fn heard(&self) -> Heard {
        *self.0.borrow()
    }

    /// Notifies of a new leader, of its exit and of a higher commit index, but not of each
    /// heartbeat.
    pub(crate) fn changes(&self) -> watch::Receiver<Heard> {
        self.0.subscribe()
    }

    /// Records a message from a leader whose vote is not below this member's own.
    pub(crate) fn hear(&self, vote: &Vote, now: Mono) {
        let leader = Some(vote.leader_id.node_id);
        self.update(|heard| {
            heard.at = Some(now);
            heard.leader = leader;
            heard.gone = None;
        });
    }

    /// Notes the commit index that a leader reported when its log matched this member's. An index
    /// of an earlier term does not count: a new leader's own index may be behind what is committed
    /// (Raft paper, 5.4.2).
    pub(crate) fn hear_commit(&self, vote: &Vote, committed: Option<&LogId>) {
        if let Some(committed) = committed.filter(|id| id.leader_id == vote.leader_id) {
            self.update(|heard| {
                heard.commit = heard.commit.max(Some(committed.index));
            });
        }
    }

    /// Records that the process of `leader` has exited. Ignored if there is another leader by now:
    /// the sender of the last message or, without any message, `known` from openraft's vote.
    pub(crate) fn mark_gone(&self, leader: u64, known: Option<u64>, now: Mono) {
        self.update(|heard| {
            if heard.at.is_none() && known.is_some() {
                heard.leader = known;
            }
            if heard.leader == Some(leader) && heard.gone.is_none() {
                heard.gone = Some(now);
            }
        });
    }

    /// Restarts the silence timer after this process was paused, because silence during the pause
    /// proves nothing.
    pub(crate) fn resumed(&self, now: Mono) {
        self.update(|heard| heard.deaf_until = heard.deaf_until.max(now));
    }

    fn update(&self, change: impl FnOnce(&mut Heard)) {
        self.0.send_if_modified(|heard| {
            let key = |heard: &Heard| (heard.leader, heard.gone, heard.commit);
            let before = key(heard);
            change(heard);
            before != key(heard)
        });
    }

    /// Wakes the subscribers of [`Self::changes`].
    pub(crate) fn wake(&self) {
        self.0.send_modify(|_| ());
    }
}

/// Withholds the vote of a member whose store may be a stale copy, until a member that could detect
/// this has answered. A stale store may lack a vote in this term, or an acknowledged entry that the
/// candidate lacks too (Raft paper, 5.2 and 5.4).
pub(crate) struct Doubt(Mutex<State>);

#[derive(Clone, Copy)]
enum State {
    None,
    /// No other member has reached this one since it started: its network may not be up yet.
    Unreached,
    /// Another member first reached this one at that time. The members that remember its store will
    /// reach it, too.
    Reached(Mono),
}

impl Doubt {
    pub(crate) const fn new(doubted: bool) -> Self {
        let state = if doubted {
            State::Unreached
        } else {
            State::None
        };
        Self(Mutex::new(state))
    }

    /// Notes that another member's message arrived.
    pub(crate) fn reached(&self) {
        let mut state = self.lock();
        if matches!(*state, State::Unreached) {
            *state = State::Reached(clock::now());
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Core {
    /// Returns the minimum time for which this member will still neither vote nor campaign. Once
    /// another member has reached it the wait is bounded, because the others may not remember its
    /// store, or be unable to report it.
    pub(crate) fn withholds_votes(&self, now: Mono) -> Option<Duration> {
        let state = *self.doubt.lock();
        if matches!(state, State::None) {
            return None;
        }
        let server = self.server();
        let mut voters = server.membership_config.membership().voter_ids();
        // Without another voter, no member could confirm the store.
        if voters.all(|id| id == self.my_id()) {
            return None;
        }
        let wait = self.state.borrow().state.settings.start_wait();
        let rest = match state {
            State::None => return None,
            State::Unreached => wait,
            State::Reached(since) => (since + wait).since(now),
        };
        (!rest.is_zero()).then_some(rest)
    }

    /// Records that another member has confirmed that the store is not stale.
    pub(crate) fn vouched_for(&self) {
        let before = std::mem::replace(&mut *self.doubt.lock(), State::None);
        if !matches!(before, State::None) {
            self.leader_contact.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(600);

    fn at(millis: u64) -> Mono {
        Mono::from_millis(millis)
    }

    #[test]
    fn silence_counts_from_the_last_message_or_from_the_end_of_deafness() {
        let leader_contact = LeaderContact::new(Some(1), at(1000));
        let presence = |now| leader_contact.heard().presence(at(now), LEASE);
        assert_eq!(presence(1599), Presence::Fresh(Duration::from_millis(1)));
        assert_eq!(presence(1600), Presence::Silent);
        leader_contact.hear(&Vote::new_committed(1, 1), at(2000));
        assert_eq!(presence(2100), Presence::Fresh(Duration::from_millis(500)));
        leader_contact.resumed(at(9000));
        assert_eq!(presence(9100), Presence::Fresh(Duration::from_millis(500)));
        assert_eq!(presence(9600), Presence::Silent);
    }

    #[test]
    fn gone_holds_until_a_leader_is_heard() {
        let leader_contact = LeaderContact::new(None, at(0));
        leader_contact.hear(&Vote::new_committed(1, 1), at(100));
        leader_contact.mark_gone(2, Some(2), at(110));
        assert_eq!(leader_contact.heard().gone, None);
        leader_contact.mark_gone(1, None, at(120));
        assert_eq!(
            leader_contact.heard().presence(at(121), LEASE),
            Presence::Gone
        );
        leader_contact.hear(&Vote::new_committed(2, 3), at(130));
        assert!(matches!(
            leader_contact.heard().presence(at(131), LEASE),
            Presence::Fresh(_)
        ));
    }

    #[test]
    fn a_member_that_just_started_takes_the_leader_from_its_vote() {
        let leader_contact = LeaderContact::new(None, at(0));
        leader_contact.mark_gone(2, Some(3), at(10));
        assert_eq!(
            (leader_contact.heard().leader, leader_contact.heard().gone),
            (Some(3), None)
        );
        leader_contact.mark_gone(3, Some(3), at(20));
        assert_eq!(leader_contact.heard().gone, Some(at(20)));
    }

    #[test]
    fn a_commit_index_of_an_earlier_term_does_not_count() {
        let leader_contact = LeaderContact::new(None, at(0));
        let id = |term, index| LogId::new(openraft::CommittedLeaderId::new(term, 1), index);
        let vote = Vote::new_committed(2, 1);
        leader_contact.hear_commit(&vote, Some(&id(1, 9)));
        assert_eq!(leader_contact.heard().commit, None);
        leader_contact.hear_commit(&vote, Some(&id(2, 7)));
        leader_contact.hear_commit(&vote, Some(&id(2, 5)));
        assert_eq!(leader_contact.heard().commit, Some(7));
    }
}
