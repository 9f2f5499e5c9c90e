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
pub(crate) struct LeaderContact(watch::Sender<ContactState>);

/// A snapshot of the contact with the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ContactState {
    /// The leader that sent the latest message.
    pub leader: Option<u64>,
    /// When its newest message arrived.
    pub at: Option<Mono>,
    /// Silence is counted from this time at the earliest: the start of the process, or the end of a
    /// pause in which it could not receive.
    pub listening_since: Mono,
    /// When the process of `leader` was found to have exited.
    pub gone: Option<Mono>,
    /// The highest commit index that a leader reported for an entry of its own term.
    pub commit: Option<u64>,
}

/// Whether there is a leader to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderPresence {
    /// The leader lease, counted from the last message or from startup, has this much time left.
    Fresh(Duration),
    /// No message has arrived for a whole lease.
    Silent,
    /// The leader's process has exited.
    Gone,
}

impl ContactState {
    /// When the present silence began.
    pub(crate) fn silent_since(&self) -> Mono {
        self.at
            .map_or(self.listening_since, |at| at.max(self.listening_since))
    }

    /// Whether a pause of this process may restart the silence, after one did so at `last`. Only one
    /// does per silence, or a host that is short of CPU time would never replace a lost leader.
    pub(crate) fn excuses_pause(&self, last: Option<Mono>) -> bool {
        last.is_none() || self.at > last
    }

    pub(crate) fn presence(&self, now: Mono, lease: Duration) -> LeaderPresence {
        if self.gone.is_some() {
            return LeaderPresence::Gone;
        }
        LeaderPresence::until(self.silent_since() + lease, now)
    }
}

impl LeaderPresence {
    pub(crate) fn until(end: Mono, now: Mono) -> Self {
        if end > now {
            Self::Fresh(end.since(now))
        } else {
            Self::Silent
        }
    }
}

impl LeaderContact {
    /// `leader` is the leader recorded in the store; `listening_since` is zero if this member is
    /// new to Raft.
    pub(crate) fn new(leader: Option<u64>, listening_since: Mono) -> Self {
        Self(watch::Sender::new(ContactState {
            leader,
            at: None,
            listening_since,
            gone: None,
            commit: None,
        }))
    }

    pub(crate) fn current(&self) -> ContactState {
        *self.0.borrow()
    }

    /// Notifies of a new leader, of its exit and of a higher commit index, but not of each
    /// heartbeat.
    pub(crate) fn changes(&self) -> watch::Receiver<ContactState> {
        self.0.subscribe()
    }

    /// Records a message from a leader whose vote is not below this member's own.
    pub(crate) fn record_message(&self, vote: &Vote, now: Mono) {
        let leader = Some(vote.leader_id.node_id);
        self.update(|contact| {
            contact.at = Some(now);
            contact.leader = leader;
            contact.gone = None;
        });
    }

    /// Notes the commit index that a leader reported when its log matched this member's. An index
    /// of an earlier term does not count: a new leader's own index may be behind what is committed
    /// (Raft paper, 5.4.2).
    pub(crate) fn record_commit(&self, vote: &Vote, committed: Option<&LogId>) {
        if let Some(committed) = committed.filter(|id| id.leader_id == vote.leader_id) {
            self.update(|contact| {
                contact.commit = contact.commit.max(Some(committed.index));
            });
        }
    }

    /// Records that the process of `leader` has exited. Ignored if there is another leader by now:
    /// the sender of the last message or, without any message, `known` from openraft's vote.
    pub(crate) fn mark_gone(&self, leader: u64, known: Option<u64>, now: Mono) {
        self.update(|contact| {
            if contact.at.is_none() && known.is_some() {
                contact.leader = known;
            }
            if contact.leader == Some(leader) && contact.gone.is_none() {
                contact.gone = Some(now);
            }
        });
    }

    /// Restarts the silence timer after this process was paused, because silence during the pause
    /// proves nothing.
    pub(crate) fn reset_silence(&self, now: Mono) {
        self.update(|contact| contact.listening_since = contact.listening_since.max(now));
    }

    fn update(&self, change: impl FnOnce(&mut ContactState)) {
        self.0.send_if_modified(|contact| {
            let key = |contact: &ContactState| (contact.leader, contact.gone, contact.commit);
            let before = key(contact);
            change(contact);
            before != key(contact)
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
pub(crate) struct VoteHold(Mutex<HoldState>);

#[derive(Clone, Copy)]
enum HoldState {
    None,
    /// No other member has reached this one since it started: its network may not be up yet.
    Unreached,
    /// Another member first reached this one at that time. The members that remember its store will
    /// reach it, too.
    Reached(Mono),
}

impl VoteHold {
    pub(crate) const fn new(may_be_stale: bool) -> Self {
        let state = if may_be_stale {
            HoldState::Unreached
        } else {
            HoldState::None
        };
        Self(Mutex::new(state))
    }

    /// Notes that another member's message arrived.
    pub(crate) fn mark_reached(&self) {
        let mut state = self.lock();
        if matches!(*state, HoldState::Unreached) {
            *state = HoldState::Reached(clock::now());
        }
    }

    fn lock(&self) -> MutexGuard<'_, HoldState> {
        self.0.lock()
    }
}

impl Core {
    /// Returns the minimum time for which this member will still neither vote nor campaign. Once
    /// another member has reached it the wait is bounded, because the others may not remember its
    /// store, or be unable to report it.
    pub(crate) fn vote_hold_remaining(&self, now: Mono) -> Option<Duration> {
        let state = *self.vote_hold.lock();
        if matches!(state, HoldState::None) {
            return None;
        }
        let server = self.server_metrics();
        let mut voters = server.membership_config.membership().voter_ids();
        // Without another voter, no member could confirm the store.
        if voters.all(|id| id == self.my_id()) {
            return None;
        }
        let wait = self.state.borrow().state.settings.start_wait();
        let rest = match state {
            HoldState::None => return None,
            HoldState::Unreached => wait,
            HoldState::Reached(since) => (since + wait).since(now),
        };
        (!rest.is_zero()).then_some(rest)
    }

    /// Records that another member has confirmed that the store is not stale.
    pub(crate) fn confirm_store(&self) {
        let before = std::mem::replace(&mut *self.vote_hold.lock(), HoldState::None);
        if !matches!(before, HoldState::None) {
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
    fn silence_counts_from_last_message_or_resume() {
        let leader_contact = LeaderContact::new(Some(1), at(1000));
        let presence = |now| leader_contact.current().presence(at(now), LEASE);
        assert_eq!(
            presence(1599),
            LeaderPresence::Fresh(Duration::from_millis(1))
        );
        assert_eq!(presence(1600), LeaderPresence::Silent);
        leader_contact.record_message(&Vote::new_committed(1, 1), at(2000));
        assert_eq!(
            presence(2100),
            LeaderPresence::Fresh(Duration::from_millis(500))
        );
        leader_contact.reset_silence(at(9000));
        assert_eq!(
            presence(9100),
            LeaderPresence::Fresh(Duration::from_millis(500))
        );
        assert_eq!(presence(9600), LeaderPresence::Silent);
    }

    #[test]
    fn leader_stays_gone_until_next_message() {
        let leader_contact = LeaderContact::new(None, at(0));
        leader_contact.record_message(&Vote::new_committed(1, 1), at(100));
        leader_contact.mark_gone(2, Some(2), at(110));
        assert_eq!(leader_contact.current().gone, None);
        leader_contact.mark_gone(1, None, at(120));
        assert_eq!(
            leader_contact.current().presence(at(121), LEASE),
            LeaderPresence::Gone
        );
        leader_contact.record_message(&Vote::new_committed(2, 3), at(130));
        assert!(matches!(
            leader_contact.current().presence(at(131), LEASE),
            LeaderPresence::Fresh(_)
        ));
    }

    #[test]
    fn a_member_that_just_started_takes_the_leader_from_its_vote() {
        let leader_contact = LeaderContact::new(None, at(0));
        leader_contact.mark_gone(2, Some(3), at(10));
        assert_eq!(
            (
                leader_contact.current().leader,
                leader_contact.current().gone
            ),
            (Some(3), None)
        );
        leader_contact.mark_gone(3, Some(3), at(20));
        assert_eq!(leader_contact.current().gone, Some(at(20)));
    }

    #[test]
    fn a_commit_index_of_an_earlier_term_does_not_count() {
        let leader_contact = LeaderContact::new(None, at(0));
        let id = |term, index| crate::types::entry_id(term, 1, index);
        let vote = Vote::new_committed(2, 1);
        leader_contact.record_commit(&vote, Some(&id(1, 9)));
        assert_eq!(leader_contact.current().commit, None);
        leader_contact.record_commit(&vote, Some(&id(2, 7)));
        leader_contact.record_commit(&vote, Some(&id(2, 5)));
        assert_eq!(leader_contact.current().commit, Some(7));
    }

    #[test]
    fn only_one_pause_restarts_a_silence() {
        let (contact, pause) = (
            LeaderContact::new(Some(1), Mono::ZERO),
            Mono::from_millis(500),
        );
        assert!(contact.current().excuses_pause(None));
        assert!(!contact.current().excuses_pause(Some(pause)));
        contact.record_message(&Vote::new(1, 1), Mono::from_millis(600));
        assert!(contact.current().excuses_pause(Some(pause)));
    }
}
