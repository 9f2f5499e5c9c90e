//! One member that stays broken after all other faults have healed, or whose agent hangs while its
//! other threads keep running. The healthy majority must still have a primary, and pgha must back
//! off its retries for the broken member (P10).

use std::time::Duration;

use pgha_core::decide::StopMode;
use pgha_core::free_space::FreeSpace;
use pgha_core::{Epoch, Fitness, MemberKind, MemberName};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::faults::fault::PermanentFault;
use crate::model::World;
use crate::model::event::{Event, Layer, Message, NodeEvent};
use crate::model::wal::DataDirectory;
use crate::mutant::Mutant;
use crate::time::{MS, Nanos, SECOND};

/// How long the final crash waits at most for another member to have complete data.
const FINAL_CRASH_DELAY_MAX: Nanos = 60 * SECOND;

/// Longer than a primary stays without its reserve.
const FREE_SPACE_PERIOD: Nanos = 14 * SECOND;

/// The member that stays broken.
#[derive(Clone, Debug)]
pub struct BrokenMember {
    /// Which node it is.
    pub node: usize,
    /// What is wrong with it.
    pub fault: PermanentFault,
    /// The other end of the link.
    pub other: usize,
    /// When the other faults healed.
    pub since: Nanos,
    /// When the primary's PostgreSQL dies once more: before that the cluster does not need the
    /// broken part.
    final_crash_at: Nanos,
    /// The epoch at that time.
    pub epoch: Epoch,
    /// Events that the agent will handle once it runs again.
    pub(super) waiting: Vec<Event>,
}

impl World {
    /// Injects the permanent fault once all others have healed. `has_pending_writes` marks nodes
    /// whose data is about to change because their disk had stalled.
    pub(crate) fn inject_permanent_fault(&mut self, has_pending_writes: &[bool]) {
        let Some(fault) = self.profile.permanent_fault else {
            return;
        };
        // During a cutover, the data with which another member could take over is about to be
        // replaced.
        if self.nodes.len() < 3
            || !self.is_membership_complete()
            || self.truth.cutover_in_progress().is_some()
        {
            return;
        }
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0xB0B0);
        let node = loop {
            let node = rng.random_range(0..self.nodes.len());
            let votes_only = matches!(fault, PermanentFault::Agent | PermanentFault::Link);
            if votes_only || self.nodes[node].kind == MemberKind::Data {
                break node;
            }
        };
        let other = (node + rng.random_range(1..self.nodes.len())) % self.nodes.len();
        // An unaffected member must be able to take over.
        let concerned = |n: usize| n == node || (fault == PermanentFault::Link && n == other);
        let takes_over =
            |n: usize| !concerned(n) && !has_pending_writes[n] && self.can_take_over(n);
        if !(0..self.nodes.len()).any(takes_over) {
            return;
        }
        let final_crash_at = self.now + rng.random_range(1000..12_000) * MS;
        self.broken_member = Some(BrokenMember {
            node,
            fault,
            other,
            since: self.now,
            final_crash_at,
            epoch: self.truth.epoch,
            waiting: Vec::new(),
        });
        self.count(&format!("stays broken {fault:?}"));
        self.trace(Some(node), || format!("stays broken: {fault:?}"));
        if fault == PermanentFault::Link {
            self.cut[node][other] = true;
        }
        let serves = self.truth.primary().map(|record| &record.node);
        if fault == PermanentFault::Copies && serves != Some(&self.nodes[node].name) {
            self.wipe(node, false);
        }
        self.queue.push(final_crash_at, Event::FinalCrash);
    }

    /// Whether `node` has data provably within the cluster's history, and will not lose it to a
    /// primary that is about to open or to be chosen without it.
    fn can_take_over(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        let undecided = match self.truth.primary() {
            Some(record) => !record.opened,
            None => n.sidecar.is_none(),
        };
        // A canceled restore is about to be swapped back for data that may have diverged.
        let is_restored = n.disk.data.as_ref().is_some_and(|it| it.is_restored);
        if undecided || n.wipe_pending || is_restored {
            return false;
        }
        self.is_proven_in_history(node)
    }

    fn has_complete_data(&self, node: usize) -> bool {
        !self.nodes[node].disk.marker && self.is_proven_in_history(node)
    }

    /// Whether the data of `node` is provably within the cluster's history.
    fn is_proven_in_history(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        let position = n.disk.data.as_ref().map(DataDirectory::position);
        let fitness = position.map(|position| self.truth.fitness(&n.name, &position));
        self.is_in_history(node) && fitness == Some(Fitness::OnHistory)
    }

    /// Crashes the primary's PostgreSQL once more. Waits while all other members are replacing
    /// their data, since only the broken member would have any and the cluster could not recover.
    pub(crate) fn inject_final_crash(&mut self) {
        if let Some(BrokenMember {
            node,
            final_crash_at,
            since,
            ..
        }) = self.broken_member
            && final_crash_at < since + FINAL_CRASH_DELAY_MAX
            && !(0..self.nodes.len()).any(|n| n != node && self.has_complete_data(n))
        {
            let later = self.now + SECOND;
            if let Some(broken_member) = &mut self.broken_member {
                broken_member.final_crash_at = later;
            }
            return self.queue.push(later, Event::FinalCrash);
        }
        let primary = self.truth.primary().map(|record| record.node.clone());
        let primary = primary.and_then(|name| self.index_of(&name));
        let broken_member = self.broken_member.as_ref();
        let starts = broken_member.filter(|m| m.fault == PermanentFault::Starts);
        let starts = starts.map(|m| m.node);
        for node in primary.into_iter().chain(starts) {
            self.signal(node, StopMode::Kill, "killed by somebody");
        }
    }

    /// When the recovery timeout starts, once all but the permanent fault have healed.
    pub(crate) fn recovery_start(&self) -> Option<Nanos> {
        let final_crash_at = self
            .broken_member
            .as_ref()
            .map_or(0, |broken_member| broken_member.final_crash_at);
        self.healed.map(|healed| healed.max(final_crash_at))
    }

    /// The member that an operator picks after learning that the broken one fails to serve.
    pub(crate) fn best_healthy_member(&self) -> Option<MemberName> {
        let broken = self.broken_member.as_ref()?.node;
        let others =
            (0..self.nodes.len()).filter(|n| *n != broken && self.is_proven_in_history(*n));
        let end = |node: &usize| self.nodes[*node].disk.data.as_ref().map(DataDirectory::end);
        let best = others.max_by_key(end)?;
        Some(self.nodes[best].name.clone())
    }

    /// The free space on the disks of `node`. It depends only on the seed and the time, so that the
    /// rest of the run stays the same.
    pub(crate) fn free_space(&self, node: usize) -> FreeSpace {
        if !self.profile.full_disks || self.healed.is_some() {
            return self.nodes[node].free_space;
        }
        let period = (self.now + node as u64 * 3 * SECOND) / FREE_SPACE_PERIOD;
        let mut rng = StdRng::seed_from_u64(self.seed ^ (period << 40) ^ ((node as u64) << 56));
        match rng.random_range(0..10) {
            _ if period == 0 => FreeSpace::Enough,
            0..5 => FreeSpace::Enough,
            5..8 => FreeSpace::Full,
            _ => FreeSpace::Exhausted,
        }
    }

    /// Whether `node` can write the WAL that a new primary begins with.
    pub(crate) fn can_become_primary(&self, node: usize) -> bool {
        !self.has_permanent_fault(node, PermanentFault::Promotions)
            && self.free_space(node) != FreeSpace::Exhausted
    }

    /// Whether `node` has this permanent fault.
    pub(crate) fn has_permanent_fault(&self, node: usize, fault: PermanentFault) -> bool {
        let broken_member = self.broken_member.as_ref();
        broken_member.is_some_and(|m| m.node == node && m.fault == fault)
    }

    /// Heals the permanent fault, once the run has shown that the cluster works without that
    /// member.
    pub(crate) fn heal_permanent_fault(&mut self) {
        let Some(broken_member) = self.broken_member.take() else {
            return;
        };
        self.trace(Some(broken_member.node), || "is mended too".to_owned());
        self.cut[broken_member.node][broken_member.other] = false;
        for event in broken_member.waiting {
            self.queue.push(self.now, event);
        }
        self.healed = Some(self.now);
    }
}

/// `agent_stall_ms`: after this time the other members expect nothing but votes of this member.
const AGENT_STALL_TIMEOUT: Duration = Duration::from_secs(3);

impl World {
    /// Defers events that only the agent's loop handles until the agent runs again.
    pub(crate) fn defer_if_agent_hung(&mut self, node: usize, what: &NodeEvent) -> bool {
        let of_agent = matches!(
            what,
            NodeEvent::Wake(..)
                | NodeEvent::Decide(_)
                | NodeEvent::TreeEmpty(..)
                | NodeEvent::ProcessesExited(_)
                | NodeEvent::Examined(_)
                | NodeEvent::Started(_)
                | NodeEvent::SendCommand(..)
                | NodeEvent::StartRefused(_)
                | NodeEvent::AssumeRefused(_)
                | NodeEvent::Assumed(..)
                | NodeEvent::DataRemoved(_)
                | NodeEvent::LeftRecovery(_)
                | NodeEvent::Proposed(..)
                | NodeEvent::LeftoversGone(_)
        );
        let is_deferred = self.has_permanent_fault(node, PermanentFault::Agent) && of_agent;
        if let Some(broken_member) = self.broken_member.as_mut().filter(|_| is_deferred) {
            let (layer, what) = (Layer::Sidecar, what.clone());
            broken_member
                .waiting
                .push(Event::Node { node, layer, what });
        }
        is_deferred
    }

    /// Transfers Raft leadership away from a leader whose agent hangs, as the daemon does. That
    /// leader would never replace a member.
    pub(crate) fn replace_stalled_leader(&mut self, leader: usize) {
        let stays = self.is_mutant(Mutant::StalledLeaderStays);
        let stalls = self.is_agent_stalled(leader) || self.lacks_agent(leader);
        if stays || !stalls || !self.chance(5) {
            return;
        }
        let next =
            (0..self.nodes.len()).find(|node| *node != leader && self.can_win_election(*node));
        if let Some(next) = next {
            self.count("stalled raft leader replaced");
            self.elect(next);
        }
    }

    /// Whether the heartbeat of the agent of `node` is stale.
    pub(crate) fn is_agent_stalled(&self, node: usize) -> bool {
        let since = self
            .broken_member
            .as_ref()
            .map_or(0, |broken_member| broken_member.since);
        self.has_permanent_fault(node, PermanentFault::Agent)
            && Duration::from_nanos(self.now - since) > AGENT_STALL_TIMEOUT
    }

    /// Repeats the agent's last report for as long as the agent may only be slow.
    pub(crate) fn repeat_report(&mut self, node: usize) {
        if self.is_agent_stalled(node) {
            return;
        }
        let sidecar = self.nodes[node].sidecar.as_ref();
        let last_report = sidecar.and_then(|sidecar| sidecar.last_report.clone());
        if let Some((report, _)) = last_report {
            self.broadcast(
                node,
                &Message::Report(self.now, self.nodes[node].now(self.now), Box::new(report)),
            );
        }
    }
}
