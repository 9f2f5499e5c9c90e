//! How a node applies the log and stores memberships.

use std::time::Duration;

use pgha_core::lease::{Grantor, LeaseHolder};
use pgha_core::{Epoch, Mono, RaftId};

use crate::rules::Rules;

use super::LeaseModel;
use super::properties::Fact;
use super::world::{Entry, Message, Node, Primary, State};

impl LeaseModel {
    /// Applies the node's entries before `end`. The agent sees only the result, so the last primary
    /// and the last settings count.
    pub(super) fn apply(&self, state: &mut State, index: usize, end: usize) {
        let now = self.now(state);
        // Acquiring a later epoch does not close the gate, whatever else the process has received.
        let runs = state.nodes[index].running_epoch(now);
        let mut named = None;
        while state.nodes[index].applied < end {
            let entry = state.log[state.nodes[index].applied];
            state.node(index).applied += 1;
            match entry {
                Entry::Revoke(_) => named = None,
                Entry::Primary(primary) => named = Some(primary),
                Entry::Voters | Entry::LeaseMs(_) => {}
            }
            self.apply_one(state, index, entry);
        }
        if let Some(primary) = named
            && self.is_named(state, index, &primary)
        {
            let timing = state.nodes[index].holder.as_ref().map(LeaseHolder::timing);
            let ends = timing.map(|timing| timing.deadlines(now));
            bound_grant(state.node(index), now);
            self.acquire_lease(state, index, primary.epoch);
            state.node(index).earlier = runs.map(|runs| runs.until(ends));
            if let Some(runs) = runs.filter(|_| self.rules == Rules::ReleasedWhenNamedAgain) {
                self.release(state, index, runs.epoch);
            }
        }
        self.apply_timing(state, index);
        self.catch_up(state, index);
    }

    /// The holder renews with its applied lease time, unless a Revoke of its epoch came first: the
    /// next holder would not know of such a long grant.
    fn apply_timing(&self, state: &mut State, index: usize) {
        let (now, timing) = (self.now(state), self.timing(state, index));
        let is_backdated = self.rules == Rules::LongerLeaseBackdated;
        let read = &state.log[..state.nodes[index].applied];
        let is_outdated = |holder: &LeaseHolder<u64>| {
            holder.timing() != timing && !read.contains(&Entry::Revoke(holder.epoch().next()))
        };
        if !state.nodes[index].holder.as_ref().is_some_and(is_outdated) {
            return;
        }
        let Some(holder) = &mut state.node(index).holder else {
            return;
        };
        let was_held = holder.is_held(now);
        holder.set_timing(timing, now);
        if is_backdated
            && was_held
            && let Some(send) = holder.send(now)
        {
            for voter in holder.grantors() {
                holder.record_grant(voter, send, now);
            }
        }
    }

    pub(super) fn is_named(&self, state: &State, index: usize, primary: &Primary) -> bool {
        let node = &state.nodes[index];
        let process = (primary.node, primary.nonce) == (index, node.nonce);
        process && node.adopted <= primary.epoch
    }

    fn apply_one(&self, state: &mut State, index: usize, entry: Entry) {
        let now = self.now(state);
        match entry {
            Entry::Revoke(epoch) => adopt(state.node(index), epoch, now),
            Entry::Primary(primary) => {
                // A node that skipped the Revoke as irrelevant has adopted its epoch too.
                adopt(state.node(index), primary.epoch, now);
                if self.rules == Rules::SilenceProves {
                    state
                        .node(index)
                        .grantor
                        .record_named_epoch(primary.epoch, now);
                }
            }
            Entry::Voters => {
                let changes = state.count(state.nodes[index].applied, |e| *e == Entry::Voters);
                let stored = state.nodes[index].membership;
                let newest = if Self::is_after(stored, changes) {
                    stored
                } else {
                    changes
                };
                self.store_membership(state, index, newest);
            }
            Entry::LeaseMs(_) => self.coverage.note(Fact::LeaseChanged),
        }
    }

    /// Begins to collect the lease of an epoch.
    fn acquire_lease(&self, state: &mut State, index: usize, epoch: Epoch) {
        let timing = self.timing(state, index);
        let quorums = self.quorums(state, index).clone();
        let before = |(_, of): &&(usize, Epoch)| of.0 + 1 == epoch.0;
        let silent = state.silent.iter().filter(before).count();
        let proves = self.rules == Rules::SilenceProves;
        let sends = self.sends();
        let node = state.node(index);
        node.holder = Some(LeaseHolder::new(
            RaftId(index as u64),
            epoch,
            node.nonce,
            timing,
            node.membership,
            quorums,
        ));
        node.promoted = false;
        node.assumes_lease = proves && silent > 1;
        node.sends_left = sends;
        node.sends.clear();
        self.prepare_renewal(state, index);
    }

    /// The indexes up to which a node may apply next: each entry that enables it to act, and later
    /// ones that change its behaviour.
    pub(super) fn apply_targets(&self, state: &State, index: usize) -> impl Iterator<Item = usize> {
        let first = state.nodes[index].applied;
        let unread = state.log.iter().enumerate().skip(first);
        unread.filter_map(move |(at, entry)| {
            let allows = match *entry {
                Entry::Revoke(_) => self.is_late(),
                Entry::Primary(primary) => {
                    self.is_named(state, index, &primary) || self.rules == Rules::SilenceProves
                }
                Entry::Voters => false,
                Entry::LeaseMs(_) => true,
            };
            allows.then_some(at + 1)
        })
    }

    /// Makes this membership effective. The holder and grantor read it from the store before any
    /// other node learns that it is stored.
    pub(super) fn store_membership(&self, state: &mut State, index: usize, membership: u64) {
        let now = self.now(state);
        let wait = match self.rules {
            Rules::MembershipIdAlone => Duration::ZERO,
            _ => self.start_wait(state, index),
        };
        let changed = state.nodes[index].membership != membership;
        state.node(index).membership = membership;
        let quorums = self.quorums(state, index).clone();
        let node = state.node(index);
        node.grantor.set_membership(membership, now, wait);
        if let Some(holder) = &mut node.holder {
            if self.rules == Rules::AlonePermanently && holder.is_unlimited() {
                return;
            }
            if holder.is_unlimited() {
                node.grantor.limit_promise(now, holder.timing());
            }
            holder.set_membership(membership, quorums, now);
            if changed {
                self.prepare_renewal(state, index);
            }
        }
    }

    /// Applies a committed membership change that the node has already stored.
    pub(super) fn settle(&self, state: &mut State, index: usize) {
        let node = &state.nodes[index];
        let entry = state.log.get(node.applied).copied();
        let before = state.count(node.applied, |entry| *entry == Entry::Voters);
        match entry {
            Some(Entry::Revoke(epoch)) if epoch <= node.adopted => {}
            Some(Entry::Primary(primary)) if !self.is_named(state, index, &primary) => {}
            Some(Entry::Voters) if Self::is_after(node.membership, before) => {}
            _ => return,
        }
        let end = node.applied + 1;
        self.apply(state, index, end);
        self.settle(state, index);
    }

    /// A leader, current or partitioned and stale, reports that the node has caught up. This can
    /// happen at any time, so the model does it at once: the grantor counts its wait from its own
    /// start regardless, and grants nothing before.
    fn catch_up(&self, state: &mut State, index: usize) {
        let wait = self.start_wait(state, index);
        state.node(index).grantor.set_caught_up(wait);
    }

    /// Restarts a node: volatile state is lost, and the log is applied from the beginning.
    pub(super) fn restart(&self, state: &mut State, index: usize) {
        let now = self.now(state);
        // Its guard empties the tree and sends the release where it can.
        self.empty_tree(state, index);
        let node = state.node(index);
        // A process that was never named needs no new nonce.
        node.nonce.0 += u64::from(std::mem::take(&mut node.named));
        node.assumes_lease = false;
        node.applied = 0;
        if self.rules == Rules::EpochNotKept {
            node.adopted = Epoch::NONE;
        }
        let wait = self.start_wait(state, index);
        let node = state.node(index);
        node.grantor = Grantor::started(node.adopted, None, Some(node.membership), now, wait);
        self.catch_up(state, index);
        state.restarts_left -= 1;
    }

    /// Empties the tree at `index` and releases its epochs.
    pub(super) fn empty_tree(&self, state: &mut State, index: usize) {
        let node = state.node(index);
        node.sends.clear();
        node.promoted = false;
        let held = node.holder.take().map(|holder| holder.epoch());
        let earlier = node.earlier.take().map(|earlier| earlier.epoch);
        for epoch in earlier.into_iter().chain(held) {
            self.release(state, index, epoch);
        }
    }

    /// The guard of `index` proves to the voters that nothing of `epoch` is left.
    pub(super) fn release(&self, state: &mut State, index: usize, epoch: Epoch) {
        for id in self.quorums(state, index).voters() {
            let message = Message::Release(id.0 as usize, epoch);
            if self.is_late() {
                state.in_flight.insert(message);
            } else {
                self.deliver(state, &message);
            }
        }
    }
}

/// Limits a grant without expiry to one lease time from now.
fn bound_grant(node: &mut Node, now: Mono) {
    if let Some(holder) = node.holder.as_ref().filter(|holder| holder.is_unlimited()) {
        node.grantor.limit_promise(now, holder.timing());
    }
}

pub(super) fn adopt(node: &mut Node, epoch: Epoch, now: Mono) {
    if node
        .holder
        .as_ref()
        .is_some_and(|holder| holder.epoch() < epoch)
    {
        bound_grant(node, now);
    }
    node.adopted = node.adopted.max(epoch);
    node.grantor.adopt(epoch);
    if let Some(holder) = &mut node.holder {
        holder.observe_epoch(epoch);
        if holder.epoch() < epoch {
            node.assumes_lease = false;
        }
    }
}
