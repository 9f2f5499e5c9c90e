//! The state machine of each member, which may be any distance behind the log, and the view of Raft
//! that decisions get with it.

use pgha_core::decide::{RaftFacts, RaftView};
use pgha_core::{ClusterState, Mono, Phase, RaftId};
use rand::RngExt;

use super::Entry;
use crate::model::World;
use crate::model::event::NodeEvent;
use crate::mutant::Mutant;

impl World {
    /// Applies what is committed after a while.
    pub fn apply_soon(&mut self, node: usize) {
        let Some(sidecar) = &self.nodes[node].sidecar else {
            return;
        };
        let disk = &self.nodes[node].disk;
        let behind = disk.applied < sidecar.raft.committed.min(disk.stored);
        let nonce = sidecar.me.nonce;
        if behind || !sidecar.raft.has_commit_index {
            let slow = self.nodes[node].apply_slow && self.healed.is_none();
            let delay = if slow {
                self.random_delay(5, 1500)
            } else {
                self.random_delay(0, 3)
            };
            self.schedule_sidecar(node, delay, NodeEvent::Apply(nonce));
        } else {
            self.update_caught_up(node);
        }
    }

    fn update_caught_up(&mut self, node: usize) {
        let wait = self.start_wait(node);
        let applied = self.nodes[node].disk.applied;
        if let Some(sidecar) = &mut self.nodes[node].sidecar
            && sidecar.raft.has_commit_index
            && applied >= sidecar.raft.committed
        {
            sidecar.grantor.set_caught_up(wait);
        }
    }

    /// Brings the state machine up to what is committed.
    pub fn apply(&mut self, node: usize) {
        let committed = match &self.nodes[node].sidecar {
            Some(sidecar) => sidecar.raft.committed.min(self.nodes[node].disk.stored),
            None => return,
        };
        while self.nodes[node].disk.applied < committed {
            if !self.check_next_entry_level(node) {
                return;
            }
            self.apply_one(node);
            if self.maybe_pause_apply(node, committed) {
                break;
            }
        }
        self.update_caught_up(node);
        self.refresh_view(node);
        self.examine(node);
        self.mark_dirty(node);
    }

    /// Whether a member that is far behind decides on an old state before it applies the rest. That
    /// matters where the state says which directory may be deleted.
    fn maybe_pause_apply(&mut self, node: usize, committed: usize) -> bool {
        let is_far = self.nodes[node].disk.applied + 2 < committed;
        let pauses = self.profile.upgrades && is_far && self.fault_chance(30);
        if let Some(nonce) = self.nonce(node).filter(|_| pauses) {
            let delay = self.random_delay(20, 200);
            self.schedule_sidecar(node, delay, NodeEvent::Apply(nonce));
        }
        pauses
    }

    /// A new process may find an older state on its disk, and replays the log from there.
    pub(crate) fn maybe_lose_applied(&mut self, node: usize) {
        if !self.profile.upgrades || !self.fault_chance(30) {
            return;
        }
        let back = self.rng.random_range(1..12);
        let disk = &mut self.nodes[node].disk;
        disk.applied = disk.applied.saturating_sub(back);
        disk.state = ClusterState::default();
        for (entry, index) in self.raft.log[..disk.applied].iter().zip(1..) {
            if let Entry::Command(command) = entry {
                let _refused = disk.state.apply(index, command);
            } else {
                disk.epoch_before_membership = disk.state.epoch;
            }
        }
    }

    fn apply_one(&mut self, node: usize) {
        let now = self.nodes[node].now(self.now);
        let forgets = self.is_mutant(Mutant::TimelineReused);
        let n = &mut self.nodes[node];
        let entry = &self.raft.log[n.disk.applied];
        n.disk.applied += 1;
        let Entry::Command(command) = entry else {
            n.disk.epoch_before_membership = n.disk.state.epoch;
            return self.update_lease_membership(node);
        };
        let index = n.disk.applied as u64;
        let result = n.disk.state.apply(index, command);
        if forgets {
            forget_unopened_timelines(&mut n.disk.state);
        }
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        if result.is_err() {
            return;
        }
        if let Phase::Primary(record) = &n.disk.state.phase {
            sidecar.grantor.record_named_epoch(record.epoch, now);
        }
        if command.operation().is_some() {
            self.schedule_leave_if_removed(node);
        }
    }
}

/// Keeps only the timelines of primaries that opened: an unused number then looks free, both to
/// a member that proposes and to one that applies.
pub(super) fn forget_unopened_timelines(state: &mut ClusterState) {
    if !matches!(state.phase, Phase::Primary(_)) {
        state.lineage.highest = state.lineage.head;
    }
}

/// A leader whose last quorum answer is older than this refuses commands.
const LEADER_LEASE: std::time::Duration = std::time::Duration::from_millis(600);

/// The inputs of a member's Raft view, which is recomputed only when they change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewInputs {
    leader: Option<usize>,
    quorum_fresh: bool,
    update_caught_up: bool,
    transfer_tried: Option<Mono>,
    /// The membership that it has applied.
    applied: Option<u64>,
    /// The newest membership that it has stored.
    newest: u64,
}

impl World {
    /// Recomputes the member's Raft view, and wakes the agent if it changed.
    pub fn refresh_view(&mut self, node: usize) {
        let now = self.nodes[node].now(self.now);
        let n = &self.nodes[node];
        let (Some(sidecar), Some(newest)) = (&n.sidecar, self.effective_membership(node)) else {
            return;
        };
        let raft = &sidecar.raft;
        let answered = |id: RaftId| match n.disk.raft_id == Some(id) {
            true => Some(now),
            false => raft.answers.get(&id).copied(),
        };
        let is_leader = raft.leader.is_some_and(|(leader, _)| leader == node);
        let heard_at = match is_leader {
            true => newest.quorums().reached_at(answered),
            false => raft.leader.map(|(_, at)| at),
        };
        let applied = self.membership_at(n.disk.applied);
        let facts = ViewInputs {
            leader: raft.leader.map(|(leader, _)| leader),
            quorum_fresh: heard_at.is_some_and(|at| now.since(at) < LEADER_LEASE),
            update_caught_up: raft.has_commit_index && n.disk.applied >= raft.committed,
            transfer_tried: raft.transfer_tried,
            applied: applied.map(|membership| membership.id),
            newest: newest.id,
        };
        if raft.view_inputs.as_ref() == Some(&facts) {
            return;
        }
        let name = |node: usize| self.nodes[node].name.clone();
        let raft_facts = RaftFacts {
            leader: facts.leader.map(name),
            is_leader,
            quorum_fresh: facts.quorum_fresh,
            caught_up: facts.update_caught_up,
            applied_voters: applied.map_or(&[], |membership| &membership.sets),
            effective_voters: &newest.sets,
            transfer_tried: facts.transfer_tried,
        };
        let view = RaftView::new(raft_facts, |id| {
            newest.nodes.get(&id).map(|node| name(*node))
        });
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        sidecar.raft.view_inputs = Some(facts);
        if sidecar.raft.view != view {
            sidecar.raft.view = view;
            self.mark_dirty(node);
        }
    }
}
