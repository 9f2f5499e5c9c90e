//! State space reductions, and why they hide no invariant violation.
//!
//! One state *covers* another if it has the same open gates and valid leases, and every successor
//! of the other is covered by one of its own. A covered state need not be explored.
//!
//! - **Renewals arrive at once or never** ([`Delivery::Prompt`](super::config::Delivery)). A late
//!   renewal binds the voter equally but gives the holder less than one sent at the later time, and
//!   the holder may send at any time. If it cannot, because its lease is over or its process is
//!   gone, the answer is not counted: the renewal only delays others and announces an epoch. The
//!   exception is a renewal under a membership that the holder no longer uses, which it could not
//!   send again. Those are kept and may arrive late.
//! - **Answers arrive at once.** A late answer opens the gate later, with the same deadline. A lost
//!   answer equals a lost renewal, unless it would have opened a gate that a change of voters then
//!   closes permanently; there both cases are explored (`opens`).
//! - **Releases reach all voters at once.** A released voter grants everything that it would grant
//!   otherwise. For the same reason, a holder releases as soon as its lease expires.
//! - **An epoch ends when the next primary is named, which is promoted as soon as it has its
//!   lease**, unless [`separate_steps`](LeaseModel::apart) is set. No node can do more between
//!   these steps than before or after them, and a gate that opens later is open for less time.
//! - **The log is applied only where it enables something**: a primary applies up to the entry that
//!   names it. Learning only that an epoch has ended makes a node refuse more, and a voter adopts
//!   the epoch anyway at its first renewal. Entries that are irrelevant to a node count as applied.
//! - **A leader reports at once that a node has caught up**: see `catch_up` in the log.
//! - **Only nodes with state to lose restart**: the others would only have to wait.
//! - **Of indistinguishable nodes, the first is named**: 1 and 2 start alike, so a history that
//!   names 2 first is symmetric to one that names 1 first. A restarted process that was never named
//!   equals its predecessor.
//! - **Clocks are rebased** when ticks are unbounded: all times are shifted back to the start
//!   ([`Grantor::rebased`](pgha_core::lease::Grantor::rebased), whose own test shows that no answer
//!   changes). States that differ only in what has expired are thus merged.
//! - **Coverage facts are recorded outside the states** ([`Coverage`](super::properties::Coverage)).
//!
//! The reductions of messages and log application are also tested: in a small model, everything
//! observable without them is observable with them.

use std::sync::Arc;

use pgha_core::lease::Hold;
use pgha_core::{Epoch, Nonce, RaftId};

use super::LeaseModel;
use super::world::{Entry, Message, Primary, SentRenewal, State};

/// The placeholder nonce of an entry that no process will act on.
const NO_PROCESS: Nonce = Nonce(0);

impl LeaseModel {
    /// Drops state that has no further effect, or that only makes a node wait longer.
    pub(super) fn reduce(&self, state: &mut State) {
        self.promote_at_once(state);
        self.expire_holders(state);
        self.enforce_deadlines(state);
        forget_harmless_messages(state);
        self.normalize_log(state);
        self.normalize_time(state);
    }

    fn promote_at_once(&self, state: &mut State) {
        for index in 0..self.nodes {
            if !self.separate_steps && self.may_promote(state, index) {
                self.promote(state, index);
            }
        }
    }

    /// Marks the log as applied on nodes for which the rest is irrelevant, and erases the nonce of
    /// entries that no process can still act on.
    fn normalize_log(&self, state: &mut State) {
        if self.is_late() {
            return;
        }
        for index in 0..self.nodes {
            let applied = state.nodes[index].applied;
            if self.voters_may_change() {
                self.settle(state, index);
            } else if applied < state.log.len() && self.apply_targets(state, index).next().is_none()
            {
                state.node(index).applied = state.log.len();
            }
        }
        for at in 0..state.log.len() {
            if let Entry::Primary(primary) = state.log[at]
                && primary.nonce != NO_PROCESS
                && (state.nodes[primary.node].applied > at
                    || !self.is_named(state, primary.node, &primary))
            {
                let nonce = NO_PROCESS;
                Arc::make_mut(&mut state.log)[at] = Entry::Primary(Primary { nonce, ..primary });
            }
        }
    }

    /// Rebases all clocks to the start time if ticks are unbounded.
    fn normalize_time(&self, state: &mut State) {
        // A renewal by an older membership may be under way until the tick is over.
        let under_way = self.voters_may_change() && state.tick == 0;
        if self.ticks.is_some() || under_way {
            return;
        }
        let now = self.now(state);
        state.tick = 0;
        let begin = self.now(state);
        let longest = self.longest_wait();
        for index in 0..self.nodes {
            let node = state.node(index);
            node.grantor = node
                .grantor
                .rebased(now, begin, longest, !self.voters_may_change());
            if let Some(holder) = &mut node.holder {
                *holder = holder.rebased(now, begin);
            }
            if let Some(earlier) = &mut node.earlier {
                *earlier = earlier.rebased(now, begin);
            }
            node.sends.clear();
            self.prepare_renewal(state, index);
        }
    }

    /// Drops a superseded holder once its lease has expired. A holder whose lease merely lapsed
    /// keeps renewing indefinitely, which covers one that stops after 30 seconds.
    pub(super) fn expire_holders(&self, state: &mut State) {
        let now = self.now(state);
        for index in 0..self.nodes {
            let Some(mut holder) = state.nodes[index].holder.clone() else {
                continue;
            };
            let hold = holder.hold(now);
            self.expire_earlier(state, index, hold);
            let is_valid = holder.deadlines().is_some_and(|at| now < at.end);
            if matches!(hold, Hold::Superseded | Hold::Over) {
                let epoch = holder.epoch();
                let node = state.node(index);
                node.sends.clear();
                node.sends_left = 0;
                // Nothing is released while PostgreSQL may still run.
                let runs = is_valid || node.assumes_lease || node.earlier.is_some();
                node.holder = runs.then_some(holder);
                if node.holder.is_none() {
                    node.promoted = false;
                    self.release(state, index, epoch);
                }
            }
        }
    }

    /// Clears the previous epoch once its PostgreSQL continues under the new lease, or its own
    /// lease expires.
    fn expire_earlier(&self, state: &mut State, index: usize, hold: Hold) {
        let Some(earlier) = state.nodes[index].earlier else {
            return;
        };
        if matches!(hold, Hold::Held(_)) && state.nodes[index].promoted {
            state.node(index).earlier = None;
        } else if earlier.end <= self.now(state) {
            state.node(index).earlier = None;
            self.release(state, index, earlier.epoch);
        }
    }

    /// Whether the answer to this renewal opens the gate. For any other answer, counting it covers
    /// losing it.
    pub(super) fn would_open_gate(&self, state: &State, sent: &SentRenewal) -> bool {
        let now = self.now(state);
        let Some(mut holder) = state.nodes[sent.from].holder.clone() else {
            return false;
        };
        let before = holder.hold(now);
        holder.record_grant(RaftId(sent.to as u64), sent.send.number, now);
        !matches!(before, Hold::Held(_)) && holder.is_held(now)
    }

    /// Whether the node has a grant or a lease. Restarting any other node only makes it wait.
    pub(super) fn has_something_to_lose(&self, state: &State, index: usize) -> bool {
        let node = &state.nodes[index];
        let promised = |epoch: u64| node.grantor.has_promised(Epoch(epoch));
        node.holder.is_some() || (1..=self.epochs).any(promised)
    }

    /// Whether naming `node` avoids exploring a symmetric history twice.
    pub(super) fn is_canonical_candidate(&self, state: &State, node: usize) -> bool {
        node != 2 || self.voters_may_change() || state.named_one
    }
}

fn forget_harmless_messages(state: &mut State) {
    let nodes = &state.nodes;
    state.in_flight.retain(|message| match message {
        Message::Renewal(sent) => {
            let alive = nodes[sent.from].holder.as_ref();
            let wanted = alive.is_some_and(|holder| holder.epoch() == sent.epoch);
            wanted && nodes[sent.to].adopted <= sent.epoch
        }
        Message::Answer(answer) => nodes[answer.to]
            .holder
            .as_ref()
            .is_some_and(|holder| holder.nonce() == answer.nonce),
        Message::Release(to, epoch) => nodes[*to].grantor.has_promised(*epoch),
    });
}
