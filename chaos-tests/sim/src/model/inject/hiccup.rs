//! Faults that a cluster has to ride out.

use std::time::Duration;

use pgha_core::Command;
use pgha_core::command::Revoke;
use pgha_core::journal::Cause;

use crate::faults::fault::{Fault, Heal};
use crate::model::World;

impl World {
    /// The whole network is down, or all nodes are paused.
    pub(super) fn inject_shared_outage(&mut self, fault: Fault) {
        if self.profile.keeps_sessions() && !self.is_serving() {
            // Back-to-back outages would add up to more than a primary tolerates.
            return;
        }
        let longest = if self.chance(70) { 2500 } else { 20_000 };
        let until = self.now + self.random_delay(100, longest);
        for node in 0..self.nodes.len() {
            if fault == Fault::NetworkDown {
                for other in (0..self.nodes.len()).filter(|other| *other != node) {
                    self.cut[node][other] = true;
                    self.heal_at(until, Heal::Link(node, other));
                }
            } else if self.nodes[node].up {
                self.nodes[node].frozen = true;
                self.heal_at(until, Heal::Node(node));
            }
        }
    }

    /// Whether nothing is broken, and the primary of the newest epoch admits clients.
    fn is_serving(&self) -> bool {
        let record = self.truth.primary().filter(|record| record.opened);
        let primary = record.and_then(|record| self.index_of(&record.node));
        self.heals.is_empty() && primary.is_some_and(|node| self.accepts_writes(node))
    }

    /// Whether the epoch is older than its lease. No leader can have decided its expiry sooner.
    fn could_have_expired(&self, node: usize) -> bool {
        let (n, lease) = (
            &self.nodes[node],
            Duration::from_millis(self.truth.settings.lease_ms),
        );
        n.sidecar
            .as_ref()
            .is_some_and(|it| n.now(self.now) >= it.noticed.since().phase + lease)
    }

    /// The Raft leader commits a Revoke for a silence that is long over, as it does with the entry
    /// of a deposed leader.
    pub(crate) fn revoke_late(&mut self) {
        let leader = self
            .raft
            .leader
            .filter(|leader| self.nodes[*leader].sidecar_runs());
        // A synchronous primary that loses its lease before its first commit is replaced (P22).
        let is_unproven = self.truth.guaranteed_sets().is_some()
            && self.truth.journal.last().is_some_and(|it| it.awaits_writes);
        let is_hiccup =
            |leader: &usize| self.is_serving() && !is_unproven && self.could_have_expired(*leader);
        let Some(leader) = leader.filter(|it| !self.profile.keeps_sessions() || is_hiccup(it))
        else {
            return;
        };
        let revoke = Revoke {
            expected: self.truth.epoch,
            cause: Cause::Expired {
                reporters: vec![self.nodes[leader].name.clone()],
                why: None,
            },
            leader: self.nodes[leader].name.clone(),
            at: String::new(),
            steps: Vec::new(),
        };
        self.count_fault(Fault::RevokeLate);
        self.propose(leader, Command::Revoke(revoke));
    }
}
