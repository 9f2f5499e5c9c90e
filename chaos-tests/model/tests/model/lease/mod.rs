//! Lease, suspension, revoke, promotion and release: every interleaving of a small number of each.
//!
//! Time advances in global ticks. There is one log, and any node may lag behind it indefinitely.
//! Messages can be lost, and delayed where that matters. Holders and grantors are those of
//! `pgha-core`.

mod config;
mod enabled;
mod guard;
mod log;
mod primary;
mod properties;
mod reduce;
#[cfg(test)]
mod tests;
mod traffic;
mod view;
mod world;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::lease::Grantor;
use pgha_core::{Epoch, Mono, Nonce};
use stateright::{Model, Property};

use crate::rules::Rules;

pub(crate) use config::LeaseModel;
use primary::INITIAL_TIMELINE;
pub(crate) use properties::Fact;
use view::START_TIME;
use world::{Entry, Message, Node, Primary, State};

/// What can happen next.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    Tick,
    /// An epoch ends.
    Revoke,
    /// The primary of the next epoch is named.
    Name(usize),
    /// The PostgreSQL of this node becomes a primary.
    Promote(usize),
    /// The next value of `lease_ms` is committed.
    ChangeLease,
    /// Some leader, perhaps one that is cut off and will never commit it, has this node store this
    /// membership.
    Store(usize, u64),
    /// Another leader makes this node discard its uncommitted membership.
    RollBack(usize),
    /// A quorum has stored the next membership.
    CommitVoters,
    /// This node applies the log up to this index.
    Apply(usize, usize),
    /// A holder's renewal reaches a grantor, whose answer is counted or lost.
    Renew {
        from: usize,
        to: usize,
        send: usize,
        counted: bool,
    },
    /// A holder sends a renewal to all voters.
    Send(usize),
    Deliver(Message),
    /// The process restarts; its guard's release arrives or is lost.
    Restart(usize),
    /// PostgreSQL stops or crashes, and its epoch is released before the last process has exited.
    Stop(usize),
    Report(usize),
}

impl LeaseModel {
    fn initial_node(&self, index: usize, membership: u64, log: usize) -> Node {
        let polled = (!self.has_never_polled(index, 0)).then_some(membership);
        let mut grantor = Grantor::started(Epoch(1), None, polled, Mono::ZERO, Duration::ZERO);
        grantor.set_caught_up(Duration::ZERO);
        if self.rules == Rules::SilenceProves {
            grantor.record_named_epoch(Epoch(1), START_TIME);
        }
        Node {
            applied: log,
            membership,
            adopted: Epoch(1),
            nonce: Nonce(1 + 10 * index as u64),
            named: index == 0,
            grantor,
            holder: None,
            earlier: None,
            promoted: false,
            suspended: false,
            left_running: None,
            sends: Vec::new(),
            assumes_lease: false,
            sends_left: 0,
        }
    }

    /// Builds an initial state. `early` is a bitmask of the nodes that have stored the joint
    /// membership.
    fn initial_state(&self, early: u64) -> State {
        let changes = &self.lease_ms[1..=self.lease_changed];
        let mut log: Vec<_> = changes.iter().map(|ms| Entry::LeaseMs(*ms)).collect();
        log.push(Entry::Revoke(Epoch(1)));
        log.push(Entry::Primary(Primary {
            epoch: Epoch(1),
            node: 0,
            nonce: Nonce(1),
            timeline: INITIAL_TIMELINE,
        }));
        let nodes = (0..self.nodes)
            .map(|index| Arc::new(self.initial_node(index, early >> index & 1, log.len())));
        let mut state = State {
            tick: 0,
            nodes: nodes.collect(),
            log: Arc::new(log),
            in_flight: BTreeSet::new(),
            restarts_left: self.restarts,
            named_one: false,
            silent: BTreeSet::new(),
            gates: Vec::new(),
            highest_held: Epoch::NONE,
            violation: None,
        };
        // The first primary applies the entry that names it.
        state.node(0).applied -= 1;
        let end = state.log.len();
        self.apply(&mut state, 0, end);
        state
    }

    /// Whether this node's lease threads have not yet polled any membership.
    fn has_never_polled(&self, index: usize, membership: u64) -> bool {
        membership == 0 && self.joins_late.contains(&index)
    }

    fn act(&self, state: &mut State, action: Action) -> Option<()> {
        let epoch = state.newest_epoch();
        match action {
            Action::Tick => {
                state.tick += 1;
                if self.ticks.is_some() {
                    (0..self.nodes).for_each(|index| self.prepare_renewal(state, index));
                }
            }
            Action::Revoke => state.append(Entry::Revoke(epoch.next())),
            Action::Name(node) => {
                if !state.is_revoked() {
                    state.append(Entry::Revoke(epoch.next()));
                }
                self.name_primary(state, node);
            }
            Action::Promote(index) => self.promote(state, index)?,
            Action::ChangeLease => {
                let changes = state.count(state.log.len(), |e| matches!(e, Entry::LeaseMs(_)));
                state.append(Entry::LeaseMs(self.lease_ms[changes as usize + 1]));
            }
            Action::Store(index, membership) => self.store_membership(state, index, membership),
            Action::RollBack(index) => {
                self.coverage.note(Fact::RolledBack);
                let before = Self::previous_membership(state.nodes[index].membership);
                self.store_membership(state, index, before);
            }
            Action::CommitVoters => {
                state.append(Entry::Voters);
                if state.changes() == self.changes {
                    self.coverage.note(Fact::VotersChanged);
                }
            }
            Action::Apply(index, end) => self.apply(state, index, end),
            Action::Renew {
                from,
                to,
                send,
                counted,
            } => {
                let send = self.take_send(state, from, send)?;
                let sent = self.address_renewal(state, from, to, send)?;
                if !counted && !self.would_open_gate(state, &sent) {
                    return None;
                }
                self.receive(state, &sent, counted);
            }
            Action::Send(index) => self.send(state, index)?,
            Action::Deliver(message) => self.deliver(state, &message),
            Action::Restart(index) => self.restart(state, index),
            Action::Stop(index) => self.stop(state, index)?,
            Action::Report(index) => {
                state.silent.insert((index, epoch));
            }
        }
        Some(())
    }
}

impl Model for LeaseModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let early = self.stored_early.iter();
        early.map(|early| self.initial_state(*early)).collect()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.ticks.is_none_or(|ticks| state.tick < ticks) {
            actions.push(Action::Tick);
        }
        self.add_log_actions(state, actions);
        self.add_membership_actions(state, actions);
        for index in 0..self.nodes {
            let readings = self.apply_targets(state, index);
            actions.extend(readings.map(|end| Action::Apply(index, end)));
            self.add_holder_actions(state, index, actions);
            if state.restarts_left > 0 && self.has_something_to_lose(state, index) {
                actions.push(Action::Restart(index));
            }
            if self.can_report_silence(state, index) {
                actions.push(Action::Report(index));
            }
        }
        actions.extend(state.in_flight.iter().cloned().map(Action::Deliver));
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        self.act(&mut state, action)?;
        self.reduce(&mut state);
        state.gates = self.gates(&state);
        let held = state.gates.iter().map(|gate| gate.epoch).max();
        state.highest_held = state.highest_held.max(held.unwrap_or_default());
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        Self::all_properties()
    }
}
