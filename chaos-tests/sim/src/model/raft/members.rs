//! Members and their stores: which members the cluster has, which of them lost their store, and how
//! these return.

use std::collections::{BTreeMap, BTreeSet};

use pgha_core::membership::has_pending_voters;
use pgha_core::{Addresses, Command, Member, MemberName, RaftId, StoreId};

use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::raft::membership::Membership;
use crate::mutant::Mutant;

impl World {
    /// Asks to join the Raft group, retrying until the member is admitted.
    pub(crate) fn request_join(&mut self, node: usize) {
        let again = self.random_delay(300, 700);
        self.schedule_sidecar(node, again, NodeEvent::SidecarStarts);
        let leader = self.raft.leader;
        let Some(leader) = leader.filter(|l| self.has_quorum(*l) && self.is_linked(node, *l))
        else {
            return;
        };
        let name = self.nodes[node].name.clone();
        let store = StoreId::from(self.nodes[node].disk.store.clone());
        let state = &self.nodes[leader].disk.state;
        let Some(known) = state.members.get(&name).cloned() else {
            return self.join_as_new_member(node, leader);
        };
        let ruled_out = state.is_ruled_out(&known);
        if known.store_id == store {
            self.count("wiped member taken back");
            let generation = self.nodes[leader].disk.generation;
            let disk = &mut self.nodes[node].disk;
            disk.raft_id = Some(known.raft_id);
            disk.generation = generation;
            return;
        }
        if ruled_out {
            self.count("ruled out member asks for a place");
        }
        let member = Member {
            raft_id: self.next_raft_id(leader),
            store_id: store,
            ..known.clone()
        };
        let level = self.nodes[leader].disk.state.level;
        let knows = self.nodes[node].supported_level;
        if knows < level {
            self.refuse_outdated_start(node);
            return;
        }
        let command = Command::PutMember {
            name,
            replaces: Some(known.raft_id),
            member,
            knows: knows.min(level),
        };
        self.propose(leader, command);
    }

    /// A Raft id above all that the leader knows, since ids are never reused.
    pub(super) fn next_raft_id(&self, leader: usize) -> RaftId {
        let state = &self.nodes[leader].disk.state;
        let ids = state.members.values().map(|member| member.raft_id);
        let removed = state.removed.iter().map(|removed| removed.raft_id);
        let used = self.effective_membership(leader).into_iter();
        let used = used.flat_map(|membership| membership.nodes.keys().copied());
        let highest = ids.chain(removed).chain(used).map(|id| id.0).max();
        RaftId(highest.unwrap_or(0) + 1)
    }

    /// Wipes a Raft store with all its votes and grants. Only one is lost at a time: more would
    /// need an operator, and some disk must keep what a quorum stored.
    pub(crate) fn wipe_store(&mut self, node: usize) {
        if !self.is_membership_complete() || self.nodes.len() < 3 || !self.nodes[node].up {
            return;
        }
        self.crash(node, true);
        self.count("store wiped");
        self.reset_store(node);
        if !self.is_mutant(Mutant::OldIdVotes) {
            self.nodes[node].disk.raft_id = None;
        }
        self.transcribe(node, || "its Raft store is gone".to_owned());
    }

    /// Whether every member is in the group with its current store and generation, and the set of
    /// voters is final.
    pub(crate) fn is_membership_complete(&self) -> bool {
        (0..self.nodes.len()).all(|node| {
            let disk = &self.nodes[node].disk;
            let belongs = disk
                .raft_id
                .zip(self.effective_membership(node))
                .is_some_and(|(id, m)| m.nodes.contains_key(&id) && self.votes_are_settled(m));
            belongs && disk.generation == self.raft.generation
        })
    }

    /// Whether no change of voters is pending.
    pub(crate) fn votes_are_settled(&self, membership: &Membership) -> bool {
        let [voters] = &membership.sets[..] else {
            return false;
        };
        let members = self.truth.members.values().map(|member| member.raft_id);
        let members: BTreeSet<RaftId> = members.collect();
        voters.is_subset(&members) && !has_pending_voters(&self.truth, voters, |_| true)
    }

    /// Replaces the node's Raft store with an empty one.
    pub(super) fn reset_store(&mut self, node: usize) {
        let store = format!("s{}", self.fresh_id());
        let disk = &mut self.nodes[node].disk;
        disk.adopted = pgha_core::Epoch::NONE;
        disk.holder_position = None;
        disk.term = 0;
        disk.stored = 0;
        disk.applied = 0;
        disk.state = pgha_core::ClusterState::default();
        disk.tail = None;
        disk.store = store;
    }

    /// The initial member record of each node.
    pub(crate) fn initial_members(&self) -> BTreeMap<MemberName, Member> {
        let members = self.nodes.iter().enumerate().map(|(index, node)| {
            let addresses = Addresses {
                postgres: format!("{}:5433", node.name),
                ..Addresses::default()
            };
            let store = StoreId::from(node.disk.store.clone());
            let id = RaftId(index as u64 + 1);
            let mut member = Member::new(node.kind, id, store, addresses);
            member.priority = 100 + u32::try_from(index % 2).unwrap_or(0);
            (node.name.clone(), member)
        });
        members.collect()
    }
}
