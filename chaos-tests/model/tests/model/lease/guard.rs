//! The guard of each node: it suspends and resumes PostgreSQL by the rule of `pgha-core`, and is
//! never late.

use pgha_board::gate::{self, Client, Server, Term, Verdict};
use pgha_core::Epoch;
use pgha_core::lease::{TreeDeadlines, TreeVerdict};

use crate::rules::Rules;

use super::LeaseModel;
use super::properties::Fact;
use super::world::State;

impl LeaseModel {
    /// Lets each guard act on the deadlines that its holder has now.
    pub(super) fn enforce_deadlines(&self, state: &mut State) {
        let now = self.now(state);
        for index in 0..self.nodes {
            let node = &state.nodes[index];
            let deadlines = node.holder.as_ref().and_then(|holder| holder.deadlines());
            let verdict = deadlines.map(|at| TreeDeadlines::from(at).verdict(now, None));
            let runs = verdict == Some(TreeVerdict::Run)
                || node.assumes_lease
                || self.rules == Rules::NotSuspended;
            let suspended = node.promoted && !runs;
            if suspended == node.suspended {
                continue;
            }
            if node.promoted {
                self.coverage.note(if suspended {
                    Fact::Suspended
                } else {
                    Fact::Resumed
                });
            }
            state.node(index).suspended = suspended;
        }
    }

    /// Closes the gate, stops the processes and releases the epoch. They may outlive the release for
    /// any time, and be continued from outside. If the shipped gate ends each of their connections,
    /// that state cannot be told from an empty tree, so it needs no state of its own.
    pub(super) fn stop(&self, state: &mut State, index: usize) -> Option<()> {
        let epoch = state.nodes[index].holder.as_ref()?.epoch();
        let server = match self.rules {
            Rules::ReleasedWithOpenGate => Server::Primary { epoch: epoch.0 },
            _ => Server::Stopped,
        };
        let (term, until) = (epoch.0, gate::NEVER);
        let ends = |client| {
            gate::verdict(client, server, Term { id: term, until }, || true, || 0) == Verdict::End
        };
        // WAL senders have direct connections.
        let clients = [
            Client::Direct,
            Client::Writer { term },
            Client::Reader { term },
        ];
        if !clients.into_iter().all(ends) {
            self.release(state, index, epoch);
            return Some(());
        }
        let runs_on = self.rules == Rules::ReleasedWhileRunning && state.nodes[index].promoted;
        self.empty_tree(state, index);
        state.node(index).left_running = runs_on.then_some(epoch);
        Some(())
    }

    /// Whether a PostgreSQL of an earlier epoch than `held` runs as primary. Its work that needs no
    /// client passes no gate.
    pub(super) fn is_earlier_primary_running(state: &State, held: Epoch) -> bool {
        state.nodes.iter().any(|node| {
            let is_earlier = node
                .holder
                .as_ref()
                .is_some_and(|holder| holder.epoch() < held);
            is_earlier && node.promoted && !node.suspended
                || node.left_running.is_some_and(|epoch| epoch < held)
        })
    }
}
