//! One member that stays broken after all other faults have healed, or whose agent hangs while its
//! other threads keep running. The healthy majority must still have a primary, and pgha must back
//! off its retries for the broken member (P10).

use std::time::Duration;

use pgha_core::decide::StopMode;
use pgha_core::free_space::FreeSpace;
use pgha_core::{Epoch, Fitness, MemberKind, MemberName};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::faults::fault::Trouble;
use crate::model::World;
use crate::model::event::{Event, Layer, Message, NodeEvent};
use crate::model::wal::DataDirectory;
use crate::mutant::Mutant;
use crate::time::{MS, Nanos, SECOND};

/// How long the final crash waits at most for another member to have complete data.
const BLOW_MAX: Nanos = 60 * SECOND;

/// Longer than a primary stays without its reserve.
const ROOM_LASTS: Nanos = 14 * SECOND;

/// The member that stays broken.
#[derive(Clone, Debug)]
pub struct Minority {
    /// Which node it is.
    pub node: usize,
    /// What is wrong with it.
    pub trouble: Trouble,
    /// The other end of the link.
    pub other: usize,
    /// When the other faults healed.
    pub since: Nanos,
    /// When the primary's PostgreSQL dies once more: before that the cluster does not need the
    /// broken part.
    blow: Nanos,
    /// The epoch at that time.
    pub epoch: Epoch,
    /// Events that the agent will handle once it runs again.
    pub(super) waiting: Vec<Event>,
}

impl World {
    /// Injects the permanent fault once all others have healed. `writes_yet` marks nodes whose data
    /// is about to change because their disk had stalled.
    pub(crate) fn stays_broken(&mut self, writes_yet: &[bool]) {
        let Some(trouble) = self.profile.trouble else {
            return;
        };
        // During a cutover, the data with which another member could take over is about to be
        // replaced.
        if self.nodes.len() < 3
            || !self.everybody_votes()
            || self.truth.cutover_in_progress().is_some()
        {
            return;
        }
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0xB0B0);
        let node = loop {
            let node = rng.random_range(0..self.nodes.len());
            let votes_only = matches!(trouble, Trouble::Agent | Trouble::Link);
            if votes_only || self.nodes[node].kind == MemberKind::Data {
                break node;
            }
        };
        let other = (node + rng.random_range(1..self.nodes.len())) % self.nodes.len();
        // An unaffected member must be able to take over.
        let concerned = |n: usize| n == node || (trouble == Trouble::Link && n == other);
        let takes_over = |n: usize| !concerned(n) && !writes_yet[n] && self.can_prove_itself(n);
        if !(0..self.nodes.len()).any(takes_over) {
            return;
        }
        let blow = self.now + rng.random_range(1000..12_000) * MS;
        self.minority = Some(Minority {
            node,
            trouble,
            other,
            since: self.now,
            blow,
            epoch: self.truth.epoch,
            waiting: Vec::new(),
        });
        self.count(&format!("stays broken {trouble:?}"));
        self.trace(Some(node), || format!("stays broken: {trouble:?}"));
        if trouble == Trouble::Link {
            self.cut[node][other] = true;
        }
        let serves = self.truth.primary().map(|record| &record.node);
        if trouble == Trouble::Copies && serves != Some(&self.nodes[node].name) {
            self.wipe(node, false);
        }
        self.queue.push(blow, Event::LastBlow);
    }

    /// Whether `node` has data provably within the cluster's history, and will not lose it to a
    /// primary that is about to open or to be chosen without it.
    fn can_prove_itself(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        let undecided = match self.truth.primary() {
            Some(record) => !record.opened,
            None => n.sidecar.is_none(),
        };
        if undecided || n.removal {
            return false;
        }
        self.is_known_on_line(node)
    }

    fn has_whole_data(&self, node: usize) -> bool {
        !self.nodes[node].disk.marker && self.is_known_on_line(node)
    }

    /// Whether the data of `node` is provably within the cluster's history.
    fn is_known_on_line(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        let position = n.disk.data.as_ref().map(DataDirectory::position);
        let fitness = position.map(|position| self.truth.fitness(&n.name, &position));
        self.is_on_line(node) && fitness == Some(Fitness::OnHistory)
    }

    /// Crashes the primary's PostgreSQL once more. Waits while all other members are replacing
    /// their data, since only the broken member would have any and the cluster could not recover.
    pub(crate) fn last_blow(&mut self) {
        if let Some(Minority {
            node, blow, since, ..
        }) = self.minority
            && blow < since + BLOW_MAX
            && !(0..self.nodes.len()).any(|n| n != node && self.has_whole_data(n))
        {
            let later = self.now + SECOND;
            if let Some(minority) = &mut self.minority {
                minority.blow = later;
            }
            return self.queue.push(later, Event::LastBlow);
        }
        let primary = self.truth.primary().map(|record| record.node.clone());
        let primary = primary.and_then(|name| self.index_of(&name));
        let minority = self.minority.as_ref();
        let starts = minority.filter(|m| m.trouble == Trouble::Starts);
        let starts = starts.map(|m| m.node);
        for node in primary.into_iter().chain(starts) {
            self.signal(node, StopMode::Kill, "killed by somebody");
        }
    }

    /// When the recovery timeout starts, once all but the permanent fault have healed.
    pub(crate) fn recovers_since(&self) -> Option<Nanos> {
        let blow = self.minority.as_ref().map_or(0, |minority| minority.blow);
        self.healed.map(|healed| healed.max(blow))
    }

    /// The member that an operator picks after learning that the broken one fails to serve.
    pub(crate) fn best_of_the_others(&self) -> Option<MemberName> {
        let broken = self.minority.as_ref()?.node;
        let others = (0..self.nodes.len()).filter(|n| *n != broken && self.is_known_on_line(*n));
        let end = |node: &usize| self.nodes[*node].disk.data.as_ref().map(DataDirectory::end);
        let best = others.max_by_key(end)?;
        Some(self.nodes[best].name.clone())
    }

    /// The free space on the disks of `node`. It depends only on the seed and the time, so that the
    /// rest of the run stays the same.
    pub(crate) fn room(&self, node: usize) -> FreeSpace {
        if !self.profile.full_disks || self.healed.is_some() {
            return self.nodes[node].room;
        }
        let spell = (self.now + node as u64 * 3 * SECOND) / ROOM_LASTS;
        let mut rng = StdRng::seed_from_u64(self.seed ^ (spell << 40) ^ ((node as u64) << 56));
        match rng.random_range(0..10) {
            _ if spell == 0 => FreeSpace::Enough,
            0..5 => FreeSpace::Enough,
            5..8 => FreeSpace::Full,
            _ => FreeSpace::Exhausted,
        }
    }

    /// Whether `node` can write the WAL that a new primary begins with.
    pub(crate) fn can_lead(&self, node: usize) -> bool {
        !self.has(node, Trouble::Promotions) && self.room(node) != FreeSpace::Exhausted
    }

    /// Whether `node` has this permanent fault.
    pub(crate) fn has(&self, node: usize, trouble: Trouble) -> bool {
        let minority = self.minority.as_ref();
        minority.is_some_and(|m| m.node == node && m.trouble == trouble)
    }

    /// Heals the permanent fault, once the run has shown that the cluster works without that
    /// member.
    pub(crate) fn last_is_mended(&mut self) {
        let Some(minority) = self.minority.take() else {
            return;
        };
        self.trace(Some(minority.node), || "is mended too".to_owned());
        self.cut[minority.node][minority.other] = false;
        for event in minority.waiting {
            self.queue.push(self.now, event);
        }
        self.healed = Some(self.now);
    }
}

/// `agent_stall_ms`: after this time the other members expect nothing but votes of this member.
const AGENT_STALL: Duration = Duration::from_secs(3);

impl World {
    /// Defers events that only the agent's loop handles until the agent runs again.
    pub(crate) fn waits_for_agent(&mut self, node: usize, what: &NodeEvent) -> bool {
        let of_agent = matches!(
            what,
            NodeEvent::Wake(..)
                | NodeEvent::Decide(_)
                | NodeEvent::TreeEmpty(..)
                | NodeEvent::Examined(_)
                | NodeEvent::Started(_)
                | NodeEvent::Orders(..)
                | NodeEvent::StartRefused(_)
                | NodeEvent::AssumeRefused(_)
                | NodeEvent::Assumed(..)
                | NodeEvent::DataRemoved(_)
                | NodeEvent::LeftRecovery(_)
                | NodeEvent::Proposed(..)
                | NodeEvent::LeftoversGone(_)
        );
        let stands = self.has(node, Trouble::Agent) && of_agent;
        if let Some(minority) = self.minority.as_mut().filter(|_| stands) {
            let (layer, what) = (Layer::Sidecar, what.clone());
            minority.waiting.push(Event::Node { node, layer, what });
        }
        stands
    }

    /// Transfers Raft leadership away from a leader whose agent hangs, as the daemon does. That
    /// leader would never replace a member.
    pub(crate) fn stalled_leader_leaves(&mut self, leader: usize) {
        let stays = self.is(Mutant::StalledLeaderStays);
        let stalls = self.agent_stalls(leader) || self.lacks_agent(leader);
        if stays || !stalls || !self.chance(5) {
            return;
        }
        let next = (0..self.nodes.len()).find(|node| *node != leader && self.may_lead(*node));
        if let Some(next) = next {
            self.count("stalled raft leader replaced");
            self.elect(next);
        }
    }

    /// Whether the heartbeat of the agent of `node` is stale.
    pub(crate) fn agent_stalls(&self, node: usize) -> bool {
        let since = self.minority.as_ref().map_or(0, |minority| minority.since);
        self.has(node, Trouble::Agent) && Duration::from_nanos(self.now - since) > AGENT_STALL
    }

    /// Repeats the agent's last report for as long as the agent may only be slow.
    pub(crate) fn repeats_report(&mut self, node: usize) {
        if self.agent_stalls(node) {
            return;
        }
        let sidecar = self.nodes[node].sidecar.as_ref();
        let told = sidecar.and_then(|sidecar| sidecar.told.clone());
        if let Some((report, _)) = told {
            self.broadcast(node, &Message::Report(self.now, Box::new(report)));
        }
    }
}
