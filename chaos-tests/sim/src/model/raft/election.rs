//! Elections of the Raft leader: each voter votes by the log that it has stored.

use std::collections::BTreeMap;

use pgha_core::RaftId;
use rand::RngExt;

use super::{Entry, Membership};
use crate::model::World;
use crate::model::observation::Observation;

impl World {
    pub(super) fn tick_election(&mut self) {
        let Some(since) = self.raft.leaderless_since else {
            self.raft.leaderless_since = Some(self.now);
            self.raft.election_timeout = self.random_delay(300, 900);
            return;
        };
        if self.now < since + self.raft.election_timeout {
            return;
        }
        let fit: Vec<usize> = (0..self.nodes.len())
            .filter(|node| self.can_win_election(*node))
            .collect();
        if !fit.is_empty() {
            let pick = self.rng.random_range(0..fit.len());
            self.elect(fit[pick]);
        }
    }

    /// Whether a majority that `node` reaches has nothing that `node` lacks, and would vote for it
    /// (Raft, 5.4.1).
    pub(crate) fn can_win_election(&self, node: usize) -> bool {
        let disk = &self.nodes[node].disk;
        let (Some(id), Some(membership)) = (disk.raft_id, self.effective_membership(node)) else {
            return false;
        };
        let stored = disk.stored;
        let voters = self.reached_by(node);
        let voters = voters.filter(|other| self.nodes[*other].disk.stored <= stored);
        let votes = self.ids(voters);
        let votes_itself = membership.sets.iter().any(|set| set.contains(&id));
        self.nodes[node].sidecar_runs()
            && votes_itself
            && membership.quorums().reached(|id| votes.contains(&id))
    }

    /// Whether a majority that the leader reaches could store the next entry now, by its own
    /// membership.
    pub(super) fn has_stored_quorum(&self, leader: usize) -> bool {
        let able = self.reached_by(leader);
        let able = self.ids(able.filter(|node| !self.nodes[*node].disk_stalls));
        self.nodes[leader].sidecar_runs()
            && self
                .effective_membership(leader)
                .is_some_and(|m| m.quorums().reached(|id| able.contains(&id)))
    }

    /// A minimal quorum of nodes for `entry`, starting with the leader.
    pub(super) fn quorum_nodes(&mut self, leader: usize, entry: &Entry) -> Vec<usize> {
        let membership = match entry {
            Entry::Voters(membership) => Some(membership),
            Entry::Command(_) => self.effective_membership(leader),
        };
        let quorums = membership.map(Membership::quorums).unwrap_or_default();
        let able = self.reached_by(leader);
        let mut able: Vec<usize> = able
            .filter(|node| *node != leader && !self.nodes[*node].disk_stalls)
            .collect();
        let mut needed = vec![leader];
        while !able.is_empty() {
            let ids = self.ids(needed.iter().copied());
            if quorums.reached(|id| ids.contains(&id)) {
                break;
            }
            let pick = self.rng.random_range(0..able.len());
            needed.push(able.swap_remove(pick));
        }
        needed
    }

    /// `node` wins the next term.
    pub fn elect(&mut self, node: usize) {
        self.observe(Observation::Elected(node));
        self.raft.term += 1;
        self.raft.leader = Some(node);
        self.raft.leaderless_since = None;
        let term = self.raft.term;
        self.nodes[node].disk.term = term;
        self.trace(Some(node), || format!("leads term {term}"));
        let now = self.nodes[node].now(self.now);
        // Its own newest membership stays, and is committed before anything else.
        if let Some(tail) = &mut self.nodes[node].disk.tail {
            tail.term = term;
        }
        // The new leader may have received entries that an earlier leader sent to some members,
        // and commits them then.
        for (_, command) in std::mem::take(&mut self.raft.uncommitted) {
            if self.nodes[node].disk.tail.is_none()
                && self.has_stored_quorum(node)
                && self.chance(50)
            {
                self.append(node, Entry::Command(command));
                self.count("late commit");
            }
        }
        let reached = self.reached_by(node);
        let answered: BTreeMap<RaftId, _> =
            self.ids(reached).into_iter().map(|id| (id, now)).collect();
        let committed = self.raft.log.len();
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.raft.leader = Some((node, now));
            sidecar.raft.answers = answered;
            sidecar.raft.committed = committed;
            sidecar.raft.has_commit_index = true;
        }
        self.send_heartbeats(node);
        self.apply_soon(node);
        self.mark_dirty(node);
    }
    /// Another member becomes Raft leader, if it may lead.
    pub(crate) fn move_leadership(&mut self, node: usize) {
        if self.raft.leader != Some(node) && self.can_win_election(node) {
            self.elect(node);
        }
    }

    /// Kills the Raft leader's sidecar or node, unless it is the primary or the primary already
    /// lacks another grant.
    pub(crate) fn kill_leader(&mut self) {
        let (Some(leader), Some(record)) = (self.raft.leader, self.truth.primary()) else {
            return;
        };
        let mut sidecars = self.nodes.iter().map(|node| node.sidecar.as_ref());
        let supported = sidecars.all(|s| s.is_some_and(|s| s.grantor.has_promised(record.epoch)));
        if self.nodes[leader].name != record.node && supported {
            let whole = self.chance(50);
            self.crash(leader, whole);
        }
    }
}
