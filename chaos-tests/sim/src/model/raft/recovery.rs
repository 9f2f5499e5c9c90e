//! Quorum recovery: most members are lost, an operator continues with a survivor, and the others
//! return (P9).
//!
//! The survivor has every committed entry, so one log serves both generations without truncation.
//! The operator also ensures that no two members of the old generation run at once, apart from
//! those running at the recovery, so they never form a quorum.

use std::collections::{BTreeMap, BTreeSet};

use pgha_core::command::Recover;
use pgha_core::{Command, Fitness, Generation, MemberKind, Phase};
use rand::RngExt;

use super::{Entry, Membership};
use crate::faults::fault::Heal;
use crate::model::World;
use crate::model::event::{Event, NodeEvent};
use crate::mutant::Mutant;
use crate::time::MS;

/// How often the operator repeats a recovery that is refused.
const TRIES_MAX: u32 = 40;

impl World {
    /// Powers off most voters until an operator has recovered the cluster without them. Happens
    /// once per run.
    pub(crate) fn lose_quorum(&mut self) {
        let count = self.nodes.len();
        let fit: Vec<usize> = (0..count).filter(|node| self.may_survive(*node)).collect();
        if count < 3
            || fit.is_empty()
            || !self.is_membership_complete()
            || !self.history.has_begun()
        {
            return;
        }
        let survivor = fit[self.rng.random_range(0..fit.len())];
        let mut others: Vec<usize> = (0..count).filter(|node| *node != survivor).collect();
        while others.len() > count / 2 + 1 {
            let spared = self.rng.random_range(0..others.len());
            others.swap_remove(spared);
        }
        for other in others {
            self.crash(other, true);
            self.nodes[other].lost = true;
        }
        let after = self.random_delay(300, 6000);
        let event = Event::Recover(survivor, TRIES_MAX);
        self.queue.push(self.now + after, event);
    }

    fn may_survive(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        n.kind == MemberKind::Data && n.up && n.disk.stored == self.raft.log.len()
    }

    /// Requests the recovery, and retries while a temporary obstacle remains.
    pub(crate) fn request_recovery(&mut self, node: usize, tries: u32) {
        if !self.nodes.iter().any(|n| n.lost) {
            return;
        }
        match self.recover_quorum(node) {
            Ok(()) => {
                for other in 0..self.nodes.len() {
                    if std::mem::take(&mut self.nodes[other].lost) {
                        self.heal_in(500, 9000, Heal::Boot(other));
                    }
                }
            }
            Err(_) if tries > 0 => {
                let again = Event::Recover(node, tries - 1);
                self.queue.push(self.now + 500 * MS, again);
            }
            Err(_) => {}
        }
    }

    /// `quorum recover` on this member. Returns the obstacle, or completes the recovery in one
    /// write of the store, after which a new process runs.
    pub(crate) fn recover_quorum(&mut self, node: usize) -> Result<(), String> {
        if let Some(obstacle) = self.recovery_obstacle(node) {
            return Err(obstacle);
        }
        let reported_lsn = self.last_reported_lsn(node);
        // The disk may hold an entry that an earlier leader sent to some members. It counts
        // then: no other member is left that could know better.
        for (_, command) in std::mem::take(&mut self.raft.uncommitted) {
            if self.nodes[node].disk.tail.is_none() && self.chance(50) {
                self.append_locally(node, Entry::Command(command));
            }
        }
        let adopted = self.nodes[node].disk.adopted;
        let recover = Recover {
            by: String::new(),
            generation: self.truth.generation.next(),
            epoch: self.truth.epoch.max(adopted).next(),
            survivor: self.nodes[node].name.clone(),
            reported_flush: reported_lsn,
            at: String::new(),
        };
        let (generation, epoch) = (recover.generation, recover.epoch);
        let command = Command::Recover(recover);
        let fits = self.truth.clone().apply(u64::MAX, &command);
        fits.map_err(|refusal| refusal.to_string())?;
        self.crash(node, false);
        let alone = self.sole_membership(node);
        let disk = &mut self.nodes[node].disk;
        disk.tail = None;
        self.raft
            .memberships
            .push((self.raft.log.len() + 1, alone.clone()));
        self.append_locally(node, Entry::Voters(alone));
        self.append_locally(node, Entry::Command(command));
        self.raft.term += 1;
        self.raft.leader = None;
        self.raft.generation = generation;
        let disk = &mut self.nodes[node].disk;
        disk.term = self.raft.term;
        disk.generation = generation;
        disk.adopted = disk.adopted.max(epoch);
        self.count("quorum recovered");
        let after = self.random_delay(300, 600);
        self.schedule_sidecar(node, after, NodeEvent::SidecarStarts);
        Ok(())
    }

    /// Appends an entry to this member's log only.
    fn append_locally(&mut self, node: usize, entry: Entry) {
        self.raft.log.push(entry);
        let length = self.raft.log.len();
        self.nodes[node].disk.stored = length;
        self.on_committed(length);
    }

    fn sole_membership(&mut self, node: usize) -> Membership {
        let me = self.nodes[node].disk.raft_id.unwrap_or_default();
        Membership {
            id: self.fresh_id(),
            sets: vec![BTreeSet::from([me])],
            nodes: BTreeMap::from([(me, node)]),
        }
    }

    /// How far the WAL of the last primary went, by its last report to this member.
    fn last_reported_lsn(&self, node: usize) -> Option<pgha_core::Lsn> {
        let n = &self.nodes[node];
        let record = match &n.disk.state.phase {
            Phase::Primary(record) => record,
            Phase::Revoked(revoked) => revoked.previous.as_ref()?,
            Phase::Empty | Phase::Bootstrap { .. } => return None,
        };
        n.sidecar.as_ref()?.grantor.flush_lsn(record.epoch)
    }

    fn recovery_obstacle(&self, node: usize) -> Option<String> {
        let n = &self.nodes[node];
        let Some(sidecar) = n.sidecar.as_ref().filter(|_| n.sidecar_runs()) else {
            return Some("it does not answer".to_owned());
        };
        if sidecar.raft.view.quorum || self.has_quorum(node) {
            return Some("a quorum answers: there is nothing to recover".to_owned());
        }
        if !self.may_survive(node) {
            return Some("it lacks what was committed".to_owned());
        }
        let Some(data) = n.disk.data.as_ref().filter(|_| !n.disk.marker) else {
            return Some("it has no data of this cluster".to_owned());
        };
        if Some(data.system_identifier) != self.truth.system_identifier {
            return Some("it has no data of this cluster".to_owned());
        }
        match n.disk.state.fitness(&n.name, &data.position()) {
            Fitness::OnHistory | Fitness::Diverged { .. } => None,
            Fitness::Unfit { why } => Some(why),
        }
    }

    /// Whether this node has to stay off, because another one of the old generation runs.
    pub(crate) fn is_kept_off(&self, node: usize) -> bool {
        let is_old = |node: usize| self.nodes[node].disk.generation < self.raft.generation;
        let others = (0..self.nodes.len()).filter(|other| *other != node);
        let mut others = others.filter(|other| self.nodes[*other].up);
        let kept = is_old(node) && others.any(is_old);
        self.nodes[node].lost || (kept && !self.is_mutant(Mutant::OldGenerationVotes))
    }

    /// Whether these two members accept each other's calls: every call carries the generation.
    pub(super) fn same_generation(&self, a: usize, b: usize) -> bool {
        self.nodes[a].disk.generation == self.nodes[b].disk.generation
            || self.is_mutant(Mutant::OldGenerationVotes)
    }

    /// A started member asks all members that it reaches for the generation before it uses its
    /// store. Returns whether the member is ruled out; it may get no answer.
    pub(crate) fn is_ruled_out_at_start(&mut self, node: usize) -> bool {
        if self.is_mutant(Mutant::OldGenerationVotes) {
            return false;
        }
        let newest = (0..self.nodes.len())
            .filter(|other| self.nodes[*other].sidecar_runs() && self.is_linked(node, *other))
            .map(|other| self.nodes[other].disk.generation)
            .max();
        let newer = newest.filter(|newest| *newest > self.nodes[node].disk.generation);
        let Some(newer) = newer.filter(|_| !self.fault_chance(40)) else {
            return false;
        };
        self.count("store ruled out at a start");
        self.rule_store_out(node, newer);
        true
    }

    /// Handles a newer generation seen in a call or a refusal: closes the gate, moves the store
    /// aside and restarts the sidecar. The guard empties a primary's tree.
    pub(crate) fn on_newer_generation(&mut self, node: usize, newer: Generation) {
        if newer <= self.nodes[node].disk.generation || self.nodes[node].sidecar.is_none() {
            return;
        }
        self.count("store ruled out while it was used");
        self.crash(node, false);
        self.rule_store_out(node, newer);
        let after = self.random_delay(200, 600);
        self.schedule_sidecar(node, after, NodeEvent::SidecarStarts);
    }

    fn rule_store_out(&mut self, node: usize, newer: Generation) {
        self.reset_store(node);
        let disk = &mut self.nodes[node].disk;
        disk.raft_id = None;
        disk.generation = newer;
        self.trace(Some(node), || format!("is ruled out by generation {newer}"));
        self.transcribe(node, || {
            format!("its Raft store is moved aside: generation {newer} goes on without it")
        });
    }
}
