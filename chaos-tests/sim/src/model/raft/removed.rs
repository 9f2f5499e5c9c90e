//! Members that an operator removes: they discard their stores and may rejoin as new members.

use std::time::Duration;

use pgha_core::membership::may_leave;
use pgha_core::operation::{Change, Operation};
use pgha_core::{Command, RaftId};

use crate::model::World;
use crate::model::event::NodeEvent;
use crate::time::Nanos;

/// How long a removed member's PostgreSQL may take to shut down.
const FINAL_STOP_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Whether an operator may remove this member: the membership is complete, and most remaining
    /// voters respond.
    pub(crate) fn may_be_removed(&self, node: usize) -> bool {
        let Some(leader) = self.raft.leader.filter(|_| self.is_membership_complete()) else {
            return false;
        };
        let membership = self.effective_membership(leader);
        let voters = membership.iter().flat_map(|membership| &membership.sets);
        let id = self.nodes[node].disk.raft_id;
        let left: Vec<&RaftId> = voters.flatten().filter(|v| id != Some(**v)).collect();
        let answer = self.ids(self.reached_by(leader));
        let alive = left.iter().filter(|id| answer.contains(id)).count();
        alive * 2 > left.len()
    }

    /// A member that has applied its own removal leaves, once its PostgreSQL had the time to stop.
    pub(crate) fn schedule_leave_if_removed(&mut self, node: usize) {
        let disk = &self.nodes[node].disk;
        let removal = disk.raft_id.and_then(|id| disk.state.removal(id));
        if let (Some(_), Some(nonce)) = (removal, self.nonce(node)) {
            let after = Nanos::try_from(FINAL_STOP_TIMEOUT.as_nanos()).unwrap_or(Nanos::MAX);
            self.schedule_sidecar(node, after, NodeEvent::Removed(nonce));
        }
    }

    /// Leaves the cluster, if allowed, once PostgreSQL's stop timeout has passed.
    pub(crate) fn try_leave_cluster(&mut self, node: usize) {
        let disk = &self.nodes[node].disk;
        let membership = self.effective_membership(node);
        let sets = membership.iter().flat_map(|membership| &membership.sets);
        if disk
            .raft_id
            .is_some_and(|id| may_leave(&disk.state, id, sets))
        {
            self.leave_cluster(node);
        } else {
            self.count("removed member keeps its vote for the others");
            self.schedule_leave_if_removed(node);
        }
    }

    /// Discards the member's store; the next process asks to join.
    fn leave_cluster(&mut self, node: usize) {
        self.crash(node, false);
        self.discard_store(node);
        let after = self.random_delay(200, 600);
        self.schedule_sidecar(node, after, NodeEvent::SidecarStarts);
    }

    fn discard_store(&mut self, node: usize) {
        self.count("removed member leaves its store");
        self.reset_store(node);
        self.nodes[node].disk.raft_id = None;
        self.trace(Some(node), || "leaves its store: it was removed".to_owned());
        self.transcribe(node, || {
            "its Raft store is moved aside: it was taken out of the cluster".to_owned()
        });
    }

    /// A started member asks all members that it reaches whether it was taken out; it may get no
    /// answer.
    pub(crate) fn is_removed_at_start(&mut self, node: usize) -> bool {
        let removed = self.is_removal_reported(node) && !self.fault_chance(40);
        if removed {
            self.discard_store(node);
        }
        removed
    }

    /// Asks the peers whether this member was removed while it was away, since the Raft group no
    /// longer contacts it.
    pub(crate) fn poll_removal(&mut self, node: usize) -> bool {
        let sidecar = self.nodes[node].sidecar.as_ref();
        let led = sidecar.is_none_or(|sidecar| sidecar.raft.view.quorum);
        let removed = !led && self.is_removal_reported(node);
        if removed {
            self.count("removed member hears of its removal");
            self.leave_cluster(node);
        }
        removed
    }

    fn is_removal_reported(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        let mut others = self.reached_by(node).filter(|other| *other != node);
        others.any(|other| {
            let state = &self.nodes[other].disk.state;
            let membership = self.effective_membership(other);
            let sets = membership.iter().flat_map(|membership| &membership.sets);
            let left = n.disk.raft_id.is_some_and(|id| may_leave(state, id, sets));
            left && !state.members.contains_key(&n.name)
        })
    }

    /// Handles a join request from a non-member. One that was removed only for a long absence is
    /// admitted automatically.
    pub(super) fn join_as_new_member(&mut self, node: usize, leader: usize) {
        let name = self.nodes[node].name.clone();
        let state = &self.nodes[leader].disk.state;
        let (level, knows) = (state.level, self.nodes[node].supported_level);
        if knows < level {
            self.refuse_outdated_start(node);
            return;
        }
        if !state.admitted.contains(&name) {
            let mut removed = state.removed.iter();
            if removed.any(|removed| removed.name == name && removed.may_return) {
                let operation = Operation {
                    by: name.to_string(),
                    at: String::new(),
                    change: Change::Admit(name),
                };
                self.propose(leader, Command::Operation(operation));
            }
            return;
        }
        let Some(mut member) = self.initial_members().remove(&name) else {
            return;
        };
        member.raft_id = self.next_raft_id(leader);
        self.count("removed member asks for a place");
        let command = Command::PutMember {
            name,
            replaces: None,
            member,
            knows: knows.min(level),
        };
        self.propose(leader, command);
    }
}
