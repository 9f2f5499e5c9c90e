//! The voters of the Raft group. A member that lost its store comes back under a new Raft id,
//! which replaces the old one by a joint membership.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pgha_core::lease::Quorums;
use pgha_core::membership::{Group, MembershipStep, Presence, absence_timeout, next_change};
use pgha_core::{MemberName, RaftId};

use super::Entry;
use crate::faults::profile::Mode;
use crate::model::World;
use crate::model::links::Port;
use crate::model::observation::Observation;
use crate::mutant::Mutant;

/// One membership of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// A unique id among all memberships, committed or not.
    pub id: u64,
    /// The sets of voters; two while it is joint.
    pub sets: Vec<BTreeSet<RaftId>>,
    /// The Raft ids of all members in it, learners included, and their nodes.
    pub nodes: BTreeMap<RaftId, usize>,
}

/// A membership that is stored after all that is committed, and may never be committed itself.
#[derive(Clone, Debug)]
pub struct UncommittedMembership {
    /// The term of the leader that sent it last.
    pub term: u64,
    /// The membership.
    pub membership: Membership,
}

impl Membership {
    /// The sets of voters that have to agree.
    pub fn quorums(&self) -> Quorums {
        Quorums::new(self.sets.iter().cloned())
    }

    /// Whether any Raft id of this node belongs to it.
    pub fn contains(&self, node: usize) -> bool {
        self.nodes.values().any(|of| *of == node)
    }

    /// The membership's nodes other than `node`.
    pub fn others(&self, node: usize) -> BTreeSet<usize> {
        self.nodes
            .values()
            .copied()
            .filter(|n| *n != node)
            .collect()
    }

    fn is_voter(&self, id: RaftId) -> bool {
        self.sets.iter().any(|set| set.contains(&id))
    }
}

impl World {
    /// The last membership committed within this length of the log.
    pub(super) fn membership_at(&self, length: usize) -> Option<&Membership> {
        let all = &self.raft.memberships;
        let index = all.partition_point(|(end, _)| *end <= length);
        Some(&all.get(index.checked_sub(1)?)?.1)
    }

    /// The newest membership that `node` has stored: it counts, committed or not (Raft, section 6).
    pub fn effective_membership(&self, node: usize) -> Option<&Membership> {
        let disk = &self.nodes[node].disk;
        let tail = disk.tail.as_ref().map(|tail| &tail.membership);
        tail.or_else(|| self.membership_at(disk.stored))
    }

    /// The voters that a holder on `node` has to ask: those of the membership that it has applied
    /// and of its newest one. If these differ, also those of the one before the newest, which is
    /// committed for certain.
    pub fn electorate(&self, node: usize) -> Quorums {
        if self.is_mutant(Mutant::QuorumOfOne) {
            let me = self.nodes[node].disk.raft_id;
            return Quorums::new([me.into_iter().collect()]);
        }
        let disk = &self.nodes[node].disk;
        let newest = self.effective_membership(node);
        let stored = self.raft.memberships.iter().rev();
        let mut stored = stored.filter(|(end, _)| *end <= disk.stored);
        let before = if disk.tail.is_some() {
            stored.next()
        } else {
            stored.nth(1)
        };
        let sets = |membership: Option<&'_ Membership>| -> Vec<BTreeSet<RaftId>> {
            membership.map_or_else(Vec::new, |membership| membership.sets.clone())
        };
        Quorums::for_holder(
            self.is_settled(node),
            &sets(before.map(|(_, membership)| membership)),
            &sets(self.membership_at(disk.applied)),
            &sets(newest),
        )
    }

    /// Whether `node` has applied the newest membership that it has stored.
    fn is_settled(&self, node: usize) -> bool {
        let applied = self.membership_at(self.nodes[node].disk.applied);
        applied.is_some() && self.effective_membership(node) == applied
    }

    /// The lease's threads learn of a change before any other member learns that it is stored.
    pub(super) fn on_membership_stored(&mut self, node: usize, before: Option<&Membership>) {
        if self.effective_membership(node) == before {
            return;
        }
        self.count("membership stored");
        self.update_lease_membership(node);
    }

    /// The grantor and the holder of `node` use the membership that the node has stored.
    pub fn update_lease_membership(&mut self, node: usize) {
        if !self.is_mutant(Mutant::AlonePermanently) {
            self.bound_deadlines(node);
        }
        let now = self.nodes[node].now(self.now);
        let newest = self
            .effective_membership(node)
            .map(|membership| membership.id);
        let quorums = self.electorate(node);
        let settled = self.is_settled(node);
        let n = &mut self.nodes[node];
        let wait = n.disk.state.settings.start_wait();
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        if let Some(newest) = newest {
            sidecar.grantor.set_membership(newest, now, wait);
            if let Some(holder) = &mut sidecar.holder {
                holder.set_membership(newest, quorums, now);
            }
        }
        if settled {
            sidecar.grantor.set_settled(n.disk.epoch_before_membership);
        }
        self.move_deadlines(node);
        self.refresh_view(node);
    }

    /// Creates the initial membership.
    pub(crate) fn form(&mut self) {
        let nodes: BTreeMap<RaftId, usize> = (0..self.nodes.len())
            .map(|node| (RaftId(node as u64 + 1), node))
            .collect();
        for (id, node) in &nodes {
            self.nodes[*node].disk.raft_id = Some(*id);
        }
        let voters = if self.profile.begins_alone {
            1
        } else {
            nodes.len()
        };
        let membership = Membership {
            id: self.fresh_id(),
            sets: vec![nodes.keys().copied().take(voters).collect()],
            nodes,
        };
        self.raft.memberships.push((1, membership.clone()));
        self.raft.log.push(Entry::Voters(membership));
    }

    /// Advances the membership by one step on the Raft leader.
    pub(super) fn reconcile_membership(&mut self, leader: usize) {
        if let Some(tail) = self.nodes[leader].disk.tail.clone() {
            return self.replicate_membership(leader, &tail.membership);
        }
        // The first member serves alone for a while, with a lease that never expires.
        if self.profile.begins_alone && self.now < 4 * crate::time::SECOND {
            return;
        }
        if let Some(next) = self.next_membership(leader) {
            let before = self.effective_membership(leader).cloned();
            let disk = &mut self.nodes[leader].disk;
            let term = disk.term;
            disk.tail = Some(UncommittedMembership {
                term,
                membership: next,
            });
            self.on_membership_stored(leader, before.as_ref());
        }
    }

    /// Sends the leader's newest membership to all members that it reaches, and commits it with a
    /// quorum.
    fn replicate_membership(&mut self, leader: usize, membership: &Membership) {
        if self.has_stored_quorum(leader) {
            self.nodes[leader].disk.tail = None;
            let joint = membership.sets.len() > 1;
            let what = if joint { "joint" } else { "settled" };
            self.count(&format!("membership {what}"));
            self.append(leader, Entry::Voters(membership.clone()));
            self.send_heartbeats(leader);
            self.apply_soon(leader);
            return;
        }
        let term = self.nodes[leader].disk.term;
        let length = self.nodes[leader].disk.stored;
        for node in self.reached_by(leader).collect::<Vec<_>>() {
            let disk = &self.nodes[node].disk;
            let next = node != leader && disk.stored == length && disk.term <= term;
            if next && membership.contains(node) && !self.nodes[node].disk_stalls && self.chance(50)
            {
                let before = self.effective_membership(node).cloned();
                let membership = membership.clone();
                self.nodes[node].disk.tail = Some(UncommittedMembership { term, membership });
                self.on_membership_stored(node, before.as_ref());
            }
        }
    }

    /// Whether a learner has granted the primary's lease; true if there is no primary.
    fn supports_primary(&self, leader: usize, learner: usize) -> bool {
        let Some(record) = self.nodes[leader].disk.state.primary() else {
            return true;
        };
        let sidecar = self.nodes[learner].sidecar.as_ref();
        sidecar.is_some_and(|s| s.grantor.has_promised(record.epoch))
    }

    /// The membership after the next step, which the rules of the core choose.
    fn next_membership(&mut self, leader: usize) -> Option<Membership> {
        let mut next = self.effective_membership(leader)?.clone();
        if next.sets.len() > 1 {
            // As in openraft, an omitted voter is removed unless the step makes it a learner.
            next.sets.remove(0);
            let state = &self.nodes[leader].disk.state;
            let ids: BTreeSet<RaftId> = state.members.values().map(|m| m.raft_id).collect();
            let settled = next.clone();
            next.nodes
                .retain(|id, _| settled.is_voter(*id) || ids.contains(id));
        } else {
            let seen = self.presences(leader, &next)?;
            let step = self.next_step(leader, &next, &seen)?;
            let is_replacement = matches!(step, MembershipStep::Replace { .. });
            next = self.membership_after(step, next)?;
            if let ([before, after], false) = (&next.sets[..], is_replacement) {
                self.observe(Observation::VotesMoved(leader, [before, after], &seen));
            }
        }
        next.id = self.fresh_id();
        Some(next)
    }

    fn presences(
        &mut self,
        leader: usize,
        current: &Membership,
    ) -> Option<BTreeMap<RaftId, Presence>> {
        let mut seen = BTreeMap::new();
        for (id, node) in &current.nodes {
            let has_log = self.nodes[*node].disk.stored >= self.raft.log.len();
            let own = self.nodes[*node].disk.raft_id == Some(*id);
            // In a group of two voters the primary needs the vote of the second one at once.
            // Outside of scripts the Raft leader stops waiting at some time, as the daemon's does.
            let supported = self.supports_primary(leader, *node);
            let awaits_grant = !supported && (self.transcript.is_some() || !self.chance(1));
            let answers =
                self.nodes[*node].sidecar_runs() && self.connects(leader, *node, Port::Raft);
            let mut presence = Presence {
                ready: own && has_log && !awaits_grant,
                gone: self.transcript.is_none() && !answers && self.chance(1),
                answers_for: (answers && own).then_some(Duration::MAX),
            };
            // Random runs are too short for the real timeouts.
            if (self.transcript.is_some() || self.profile.mode != Mode::Safety)
                && let Some(peer) = self.nodes[leader]
                    .sidecar
                    .as_ref()?
                    .peers
                    .get(&self.nodes[*node].name)
            {
                let now = self.nodes[leader].now(self.now);
                let n = &self.nodes[leader];
                let peers = &n.sidecar.as_ref()?.peers;
                let answers = |name: &_| peers.get(name).is_some_and(|it| it.is_alive(now));
                presence.gone = now.since(peer.at)
                    > absence_timeout(&n.disk.state, current.sets.first()?, *id, answers);
                presence.answers_for = peer.answers_for(now);
            }
            seen.insert(*id, presence);
        }
        Some(seen)
    }

    fn next_step(
        &self,
        leader: usize,
        current: &Membership,
        seen: &BTreeMap<RaftId, Presence>,
    ) -> Option<MembershipStep> {
        let names = current.nodes.iter();
        let names: BTreeMap<RaftId, MemberName> = names
            .map(|(id, node)| (*id, self.nodes[*node].name.clone()))
            .collect();
        let disk = &self.nodes[leader].disk;
        let group = Group {
            leader: disk.raft_id?,
            voters: current.sets.first()?,
            names: &names,
            caught_up: disk.applied >= self.raft.log.len(),
        };
        let presence = |id| seen.get(&id).copied().unwrap_or_default();
        next_change(&disk.state, &group, presence, None).map(|(_, step)| step)
    }

    /// The membership that a step leads to, joint where voters change; `None` while a newcomer
    /// lacks the log.
    fn membership_after(
        &mut self,
        step: MembershipStep,
        mut next: Membership,
    ) -> Option<Membership> {
        let mut voters = next.sets.first()?.clone();
        let lacks_log =
            |world: &Self, node: usize| world.nodes[node].disk.stored < world.raft.log.len();
        match step {
            MembershipStep::AddLearner(id) | MembershipStep::Replace { new: id, .. }
                if !next.nodes.contains_key(&id) =>
            {
                next.nodes.insert(id, self.node_of(id)?);
                return Some(next);
            }
            MembershipStep::AddLearner(_) => return None,
            MembershipStep::Replace { old, new } => {
                if lacks_log(self, *next.nodes.get(&new)?) {
                    return None;
                }
                if !voters.remove(&old) {
                    next.nodes.remove(&old);
                    return Some(next);
                }
                voters.insert(new);
            }
            MembershipStep::Promote(id) => {
                voters.insert(id);
            }
            MembershipStep::Swap { out, into } => {
                voters.remove(&out);
                voters.insert(into);
            }
            MembershipStep::Demote(id) => {
                voters.remove(&id);
            }
            MembershipStep::SetVoters(ids) => {
                self.count("votes spread over sites");
                voters = ids;
            }
            MembershipStep::Remove(id) => {
                if !voters.remove(&id) {
                    next.nodes.remove(&id);
                    return Some(next);
                }
            }
        }
        next.sets.push(voters);
        Some(next)
    }

    fn node_of(&self, id: RaftId) -> Option<usize> {
        let state = &self.nodes[self.raft.leader?].disk.state;
        let (name, _) = state
            .members
            .iter()
            .find(|(_, member)| member.raft_id == id)?;
        self.index_of(name)
    }
}
