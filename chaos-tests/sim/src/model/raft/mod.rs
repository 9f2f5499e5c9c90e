//! A model of Raft's guarantees. There is one log; a leader with a quorum can extend it, and any
//! member's state machine may lag. A membership is a log entry and takes effect once stored,
//! committed or not.

mod apply;
mod election;
mod members;
mod membership;
mod proposals;
mod recovery;
mod removed;

use std::collections::BTreeSet;

use pgha_core::{Command, Generation, RaftId};

pub use apply::ViewInputs;
pub use membership::{Membership, UncommittedMembership};

use crate::model::World;
use crate::model::event::{Event, Message};
use crate::model::links::{Port, Traffic};
use crate::mutant::Mutant;
use crate::time::{MS, Nanos};

const TICK: Nanos = 50 * MS;

/// An entry of the log.
#[expect(clippy::large_enum_variant, reason = "nearly every entry is a command")]
#[derive(Clone, Debug)]
pub enum Entry {
    /// Changes the replicated state.
    Command(Command),
    /// Changes who votes.
    Voters(Membership),
}

/// The true state of the group, whether or not any member knows it.
#[derive(Debug, Default)]
pub struct Raft {
    /// Every committed entry.
    pub log: Vec<Entry>,
    /// The committed memberships, each with its log index.
    memberships: Vec<(usize, Membership)>,
    /// The newest term.
    pub term: u64,
    /// The generation of the cluster.
    pub generation: Generation,
    /// Its leader.
    pub leader: Option<usize>,
    /// Since when this leader has been unable to lead.
    leaderless_since: Option<Nanos>,
    election_timeout: Nanos,
    /// Entries that may have reached a member, but no quorum, and the term of their leader.
    uncommitted: Vec<(u64, Command)>,
    /// The term of the newest entry stored by a quorum. Entries of earlier terms can no longer
    /// commit.
    settled_term: u64,
    /// The target of a leadership transfer.
    pub transfer: Option<usize>,
    heartbeat_due: bool,
}

impl Raft {
    /// The newest committed membership.
    pub fn newest_membership(&self) -> Option<&Membership> {
        self.memberships.last().map(|(_, membership)| membership)
    }
}

impl World {
    /// Drives elections, leadership transfers and heartbeats.
    pub fn raft_tick(&mut self) {
        self.queue.push(self.now + TICK, Event::RaftTick);
        match self.raft.leader {
            Some(leader) if self.has_quorum(leader) => {
                self.raft.leaderless_since = None;
                self.reconcile_membership(leader);
                self.replace_stalled_leader(leader);
            }
            Some(_) | None => self.tick_election(),
        }
        if let Some(target) = self.raft.transfer.take()
            && Some(target) != self.raft.leader
            && self.can_win_election(target)
        {
            self.elect(target);
        }
        self.raft.heartbeat_due = !self.raft.heartbeat_due;
        for node in 0..self.nodes.len() {
            if self.nodes[node].sidecar_runs() {
                if self.raft.heartbeat_due && !self.nodes[node].disk_hangs {
                    self.send_heartbeats(node);
                }
                self.refresh_view(node);
            }
        }
    }

    /// Whether `node` reaches a majority, by its own membership, that answers.
    pub fn has_quorum(&self, node: usize) -> bool {
        let runs = self.nodes[node].sidecar_runs();
        let reached = self.ids(self.reached_by(node));
        runs && self
            .effective_membership(node)
            .is_some_and(|membership| membership.quorums().reached(|id| reached.contains(&id)))
    }

    fn reached_by(&self, node: usize) -> impl Iterator<Item = usize> {
        (0..self.nodes.len())
            .filter(move |other| {
                self.nodes[*other].sidecar_runs() && self.connects(node, *other, Port::Raft)
            })
            .filter(move |other| self.stall_of((node, *other, Traffic::Log)) == 0)
            .filter(move |other| !self.nodes[node].disk_hangs && !self.nodes[*other].disk_hangs)
            .filter(move |other| self.same_generation(node, *other))
    }

    fn ids(&self, nodes: impl Iterator<Item = usize>) -> BTreeSet<RaftId> {
        nodes
            .filter_map(|node| self.nodes[node].disk.raft_id)
            .collect()
    }

    /// Adds an entry that a quorum stores. Other members within reach may receive it later.
    fn append(&mut self, leader: usize, entry: Entry) {
        let length = self.raft.log.len() + 1;
        let (needed, mut others) = (self.quorum_nodes(leader, &entry), Vec::new());
        if let Entry::Voters(membership) = &entry {
            self.raft.memberships.push((length, membership.clone()));
        }
        self.raft.log.push(entry);
        for node in self.reached_by(leader).collect::<Vec<_>>() {
            if needed.contains(&node) {
                self.store(node, length);
            } else if self
                .effective_membership(leader)
                .is_some_and(|m| m.contains(node))
            {
                others.push(node);
            }
        }
        for node in others {
            if !self.nodes[node].disk_stalls && !self.fault_chance(30) {
                self.store(node, length);
            }
        }
        if let Some(sidecar) = &mut self.nodes[leader].sidecar {
            sidecar.raft.committed = length;
        }
        self.on_committed(length);
    }

    /// The disk of `node` holds this many entries, and no uncommitted one.
    fn store(&mut self, node: usize, length: usize) {
        let before = self.effective_membership(node).cloned();
        let disk = &mut self.nodes[node].disk;
        disk.stored = disk.stored.max(length);
        disk.tail = None;
        self.on_membership_stored(node, before.as_ref());
    }

    fn send_heartbeats(&mut self, node: usize) {
        let now = self.nodes[node].now(self.now);
        let term = self.nodes[node].disk.term;
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        let Some((leader, at)) = &mut sidecar.raft.leader else {
            return;
        };
        if *leader != node {
            return;
        }
        *at = now;
        let beat = Message::Heartbeat {
            term,
            committed: sidecar.raft.committed,
            fresh: sidecar.raft.view.quorum,
        };
        let members = self
            .effective_membership(node)
            .map(|membership| membership.others(node));
        for to in members.unwrap_or_default() {
            self.send(node, to, &beat);
        }
    }

    /// A heartbeat of a leader arrives.
    pub fn on_heartbeat(
        &mut self,
        node: usize,
        from: usize,
        term: u64,
        committed: usize,
        fresh: bool,
    ) {
        let now = self.nodes[node].now(self.now);
        let stalls = self.nodes[node].disk_stalls;
        let disk = &mut self.nodes[node].disk;
        let Some(id) = disk.raft_id.filter(|_| term >= disk.term) else {
            return;
        };
        disk.term = term;
        let stale = disk.tail.as_ref().is_some_and(|tail| tail.term < term);
        if stale || (committed > disk.stored && !stalls) {
            let length = disk.stored.max(if stalls { 0 } else { committed });
            self.store(node, length);
        }
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        sidecar.raft.leader = Some((from, now));
        sidecar.raft.committed = sidecar.raft.committed.max(committed);
        sidecar.raft.has_commit_index |= fresh;
        self.send(node, from, &Message::HeartbeatAck { term, by: id });
        self.apply_soon(node);
        self.refresh_view(node);
    }

    /// A follower answered.
    pub fn on_heartbeat_ack(&mut self, node: usize, by: RaftId, term: u64) {
        let now = self.nodes[node].now(self.now);
        if term != self.nodes[node].disk.term {
            return;
        }
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.raft.answers.insert(by, now);
        }
        self.refresh_view(node);
    }

    /// The node loses power, and with it everything that was not flushed.
    pub(crate) fn lose_power(&mut self, node: usize) {
        let data = self.nodes[node].disk.data.as_mut();
        if data.is_some_and(crate::model::wal::DataDirectory::lose_unflushed) {
            self.count("unflushed WAL lost with the power");
        }
        if self.is_mutant(Mutant::AppendNotFlushed) {
            let lost = usize::try_from(self.random_delay(1, 3) / MS).unwrap_or(1);
            let disk = &mut self.nodes[node].disk;
            disk.stored = disk.stored.saturating_sub(lost).max(1);
            disk.applied = disk.applied.min(disk.stored);
            disk.tail = None;
        }
    }
}
