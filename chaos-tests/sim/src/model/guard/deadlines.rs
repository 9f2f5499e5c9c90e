//! The guard suspends, resumes and kills the tree of a primary at the deadlines that its sidecar
//! set, by its own clock.

use pgha_core::decide::StopMode;
use pgha_core::lease::{TreeDeadlines, TreeVerdict};
use pgha_core::{Epoch, Mono};

use crate::model::World;
use crate::model::event::NodeEvent;
use crate::mutant::Mutant;
use crate::time::{MS, Nanos};

/// How soon the guard of a suspended tree sees a new deadline.
const POLL_INTERVAL: Nanos = 10 * MS;

impl World {
    /// Writes the deadlines of `epoch` to the guard's shared memory; they do not apply to a tree of
    /// another epoch. Returns whether the gate may stay open until then.
    pub fn set_guard_deadlines(
        &mut self,
        node: usize,
        epoch: Epoch,
        deadlines: TreeDeadlines,
    ) -> bool {
        let n = &mut self.nodes[node];
        if !n.has_guard() {
            return true;
        }
        n.guard.board = Some((epoch, deadlines));
        let is_live = epoch > n.guard.ended;
        if let Some(postgres) = n.postgres.as_mut().filter(|p| p.epoch == Some(epoch)) {
            postgres.deadlines = Some(deadlines);
            let at = match postgres.suspended {
                Some(_) => self.now + POLL_INTERVAL,
                None => n.clock.real_time_at(deadlines.suspend),
            };
            if deadlines.suspend != Mono::NEVER || postgres.suspended.is_some() {
                self.schedule_guard_check(node, at);
            }
        }
        is_live
    }

    /// Schedules a deadline check by the guard, unless an earlier one is pending.
    fn schedule_guard_check(&mut self, node: usize, at: Nanos) {
        let Some(postgres) = &mut self.nodes[node].postgres else {
            return;
        };
        if postgres.next_check_at <= self.now || at < postgres.next_check_at {
            postgres.next_check_at = at;
            let id = postgres.id;
            self.schedule_tree(node, at.saturating_sub(self.now), NodeEvent::GuardWakes(id));
        }
    }

    /// Checks the deadlines against the guard's own clock.
    pub fn check_guard_deadlines(&mut self, node: usize, id: u64) {
        let now = self.nodes[node].now(self.now);
        let sleeps = self.is_mutant(Mutant::GuardSleeps);
        let kills = self.is_mutant(Mutant::KilledAtTheLapse);
        let n = &mut self.nodes[node];
        if !n.guard.alive || sleeps {
            return;
        }
        if n.guard.frozen {
            return n.guard.waiting.push(NodeEvent::GuardWakes(id));
        }
        let Some(postgres) = n.postgres.as_mut().filter(|p| p.id == id) else {
            return;
        };
        let is_killed = postgres.stopping == Some(StopMode::Kill);
        let Some(deadlines) = postgres.deadlines.filter(|_| !is_killed) else {
            return;
        };
        let next = match deadlines.verdict(now, None) {
            TreeVerdict::Run => {
                self.resume(node);
                deadlines.suspend
            }
            TreeVerdict::Suspend if !kills => {
                self.suspend(node);
                deadlines.expire
            }
            TreeVerdict::Suspend | TreeVerdict::Expired | TreeVerdict::Escaped => {
                self.count("guard kills at its deadline");
                return self.signal(node, StopMode::Kill, "the lease ended");
            }
        };
        if next != Mono::NEVER {
            self.schedule_guard_check(node, self.nodes[node].clock.real_time_at(next));
        }
    }

    fn suspend(&mut self, node: usize) {
        let postgres = self.nodes[node].postgres.as_mut();
        if let Some(postgres) = postgres.filter(|p| p.suspended.is_none()) {
            postgres.suspended = Some(Vec::new());
            self.count("PostgreSQL suspended");
            self.transcribe(node, || "PostgreSQL is suspended".to_owned());
        }
    }

    fn resume(&mut self, node: usize) {
        let postgres = self.nodes[node].postgres.as_mut();
        let Some(waiting) = postgres.and_then(|p| p.suspended.take()) else {
            return;
        };
        self.count("PostgreSQL resumed");
        self.transcribe(node, || "PostgreSQL is resumed".to_owned());
        for what in waiting {
            self.schedule_tree(node, 0, what);
        }
        self.probe_soon(node);
    }

    /// Defers an event of a suspended PostgreSQL until it resumes. Returns whether it was deferred.
    pub(crate) fn defer_if_suspended(&mut self, node: usize, what: &NodeEvent) -> bool {
        let needs_postgres = matches!(
            what,
            NodeEvent::PostgresReady(_)
                | NodeEvent::PostgresPromotes(..)
                | NodeEvent::PostgresExits(_, StopMode::Fast | StopMode::Immediate, _)
                | NodeEvent::SenderReloads(..)
                | NodeEvent::CheckpointerReloads(_)
        );
        let postgres = self.nodes[node]
            .postgres
            .as_mut()
            .filter(|_| needs_postgres);
        let waiting = postgres.and_then(|p| p.suspended.as_mut());
        waiting.map(|waiting| waiting.push(what.clone())).is_some()
    }
}
