//! Renewals, answers and releases.

use std::sync::LazyLock;

use pgha_core::lease::{
    Answer as Verdict, Hold, Release, ReleaseHash, Renewal, RenewalRefusal, release_hash,
};
use pgha_core::{Lsn, RaftId};

use crate::rules::Rules;

use super::LeaseModel;
use super::log::adopt;
use super::properties::Fact;
use super::world::{Answer, Message, Node, RenewalRound, SentRenewal, State};

/// What the secrets of the epochs hash to.
static HASHES: LazyLock<[ReleaseHash; 8]> =
    LazyLock::new(|| std::array::from_fn(|epoch| release_hash(&(epoch as u64).to_be_bytes())));

impl LeaseModel {
    /// Allocates a renewal number for this node's holder, if it may send. With prompt delivery this
    /// happens at every tick and membership change; an undelivered renewal has no effect.
    pub(super) fn prepare_renewal(&self, state: &mut State, index: usize) {
        if self.is_late() || (self.ticks.is_none() && !self.voters_may_change()) {
            return;
        }
        let now = self.now(state);
        let node = state.node(index);
        let membership = node.membership;
        let Some(holder) = &mut node.holder else {
            return;
        };
        let held = matches!(holder.hold(now), Hold::Held(_));
        let same =
            |send: &RenewalRound| (send.at, send.membership, send.held) == (now, membership, held);
        if node.sends.iter().any(same) {
            return;
        }
        let Some(number) = holder.send(now) else {
            return;
        };
        node.sends.retain(|send| send.membership != membership);
        node.sends.push(RenewalRound {
            number,
            at: now,
            membership,
            held,
        });
    }

    /// Sends a renewal to all voters with arbitrary delay. The holder's own voter receives it at
    /// once.
    pub(super) fn send(&self, state: &mut State, index: usize) -> Option<()> {
        let now = self.now(state);
        let node = state.node(index);
        let holder = node.holder.as_mut()?;
        let send = RenewalRound {
            number: holder.send(now)?,
            at: now,
            membership: node.membership,
            held: false,
        };
        node.sends = vec![send];
        node.sends_left -= 1;
        let voters = self.quorums(state, index).voters();
        for id in voters {
            let sent = self.address_renewal(state, index, id.0 as usize, send)?;
            if sent.to == index {
                self.receive(state, &sent, true);
            } else {
                state.in_flight.insert(Message::Renewal(sent));
            }
        }
        Some(())
    }

    /// Returns a prepared renewal, or allocates one now.
    pub(super) fn take_send(
        &self,
        state: &mut State,
        index: usize,
        send: usize,
    ) -> Option<RenewalRound> {
        let now = self.now(state);
        if self.ticks.is_some() || self.voters_may_change() {
            return Some(state.nodes[index].sends[send]);
        }
        let node = state.node(index);
        Some(RenewalRound {
            number: node.holder.as_mut()?.send(now)?,
            at: now,
            membership: node.membership,
            held: false,
        })
    }

    /// Whether an in-flight renewal was sent to this node. One that replaces another of the same
    /// instant, because the lease is now held, goes to at least the same nodes.
    pub(super) fn was_sent_to(&self, node: &Node, send: usize, to: usize) -> bool {
        let learner = self.joining().any(|id| id.0 as usize == to)
            && node
                .sends
                .get(send)
                .is_some_and(|send| send.membership == 0);
        !learner || node.sends[send].held || self.rules == Rules::LearnersGrant
    }

    pub(super) fn address_renewal(
        &self,
        state: &State,
        from: usize,
        to: usize,
        send: RenewalRound,
    ) -> Option<SentRenewal> {
        let holder = state.nodes[from].holder.as_ref()?;
        Some(SentRenewal {
            from,
            to,
            epoch: holder.epoch(),
            nonce: holder.nonce(),
            send,
        })
    }

    /// Delivers a renewal. Its answer is queued, counted at once, or lost.
    pub(super) fn receive(&self, state: &mut State, sent: &SentRenewal, counted: bool) {
        let now = self.now(state);
        let asked = self.renewal(state, sent);
        let node = state.node(sent.to);
        let mut verdict = node.grantor.renew(now, &asked);
        if let Verdict::AdoptFirst(epoch) = verdict {
            adopt(node, epoch, now);
            verdict = node.grantor.renew(now, &asked);
        }
        match verdict {
            Verdict::Refused(RenewalRefusal::StartWait) => self.coverage.note(Fact::Waited),
            Verdict::Refused(RenewalRefusal::Promised) => {
                self.coverage.note(Fact::GrantedToAnother);
            }
            Verdict::Granted | Verdict::AdoptFirst(_) | Verdict::Refused(_) => {}
        }
        if self.rules == Rules::ResumedWhenHeard
            && sent.from != sent.to
            && state.nodes[sent.from].suspended
        {
            state.node(sent.from).assumes_lease = true;
        }
        if verdict != Verdict::Granted {
            return;
        }
        let answer = sent.answer();
        if self.is_late() && sent.from != sent.to {
            state.in_flight.insert(Message::Answer(answer));
        } else if counted {
            self.count_grant(state, &answer);
        }
    }

    fn count_grant(&self, state: &mut State, answer: &Answer) {
        let now = self.now(state);
        let node = state.node(answer.to);
        let Some(holder) = node.holder.as_mut().filter(|h| h.nonce() == answer.nonce) else {
            return;
        };
        let mut number = Some(answer.number);
        if self.rules == Rules::CountsFromAnswer {
            number = holder.send(now);
        }
        if let Some(number) = number {
            holder.record_grant(RaftId(answer.by as u64), number, now);
            if holder.is_unlimited() {
                let epoch = holder.epoch();
                node.grantor.make_promise_unlimited(epoch);
            }
            self.prepare_renewal(state, answer.to);
        }
    }

    pub(super) fn deliver(&self, state: &mut State, message: &Message) {
        state.in_flight.remove(message);
        match message {
            Message::Renewal(sent) => self.receive(state, sent, true),
            Message::Answer(answer) => self.count_grant(state, answer),
            Message::Release(to, epoch) => {
                let secret = epoch.0.to_be_bytes();
                let released = state.node(*to).grantor.release(*epoch, &secret);
                if released == Release::First {
                    self.coverage.note(Fact::Released);
                }
            }
        }
    }

    /// The renewal as the grantor receives it. A restart of the sender does not alter it, because
    /// models with late delivery never change settings.
    fn renewal(&self, state: &State, sent: &SentRenewal) -> Renewal<u64> {
        let timing = state.nodes[sent.from]
            .holder
            .as_ref()
            .map_or_else(|| self.timing(state, sent.from), |holder| holder.timing());
        Renewal {
            epoch: sent.epoch,
            nonce: sent.nonce,
            timing,
            start_wait: self.advertised_wait(state, sent.from),
            release_hash: HASHES[sent.epoch.0 as usize],
            flush_lsn: Lsn(0),
            membership: sent.send.membership,
            adopted: sent.epoch,
            held: sent.send.held || self.rules == Rules::LearnersGrant,
        }
    }
}
