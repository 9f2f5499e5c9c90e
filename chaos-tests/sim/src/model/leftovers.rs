//! Processes left by an earlier sidecar. A new sidecar adopts a running standby, or stops the
//! processes before its agent runs, and votes and grants meanwhile. If it is not a member yet, it
//! accepts connections but does not answer.

use std::time::Duration;

use pgha_core::Mono;
use pgha_core::decide::StopMode;

use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::tree::{Guard, Postgres};
use crate::model::wal::DataDirectory;
use crate::time::MS;

/// The leftover PostgreSQL has this long for an orderly stop.
const FAST_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an immediate shutdown may take before the leftover PostgreSQL is killed.
const IMMEDIATE_STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The additional time after which a guard that has not exited is killed.
const GUARD_EXIT_TIMEOUT: Duration = Duration::from_secs(7);

/// A Raft leader without an agent transfers leadership after this time.
const STEP_DOWN_DELAY: Duration = Duration::from_secs(1);

/// A sidecar's wait for leftover processes to exit.
#[derive(Clone, Copy, Debug)]
pub struct Cleanup {
    id: u64,
    /// When it was started.
    since: Mono,
}

impl World {
    /// Starts a new sidecar process.
    pub fn start_sidecar(&mut self, node: usize) {
        let n = &self.nodes[node];
        if n.sidecar.is_some() || n.cleanup.is_some() {
            return;
        }
        self.maybe_replace_binary(node);
        if self.is_outdated_at_start(node) {
            return;
        }
        let n = &self.nodes[node];
        let since = n.now(self.now);
        if n.postgres.is_none() || (self.may_adopt(node) && self.chance(60)) {
            return self.init_sidecar(node, since);
        }
        let id = self.fresh_id();
        self.nodes[node].cleanup = Some(Cleanup { id, since });
        self.count("sidecar waits for what is left over");
        if self.nodes[node].disk.raft_id.is_some() {
            self.init_sidecar(node, since);
        }
        self.poll_leftovers(node, id);
    }

    /// Whether a new sidecar can adopt the running standby. If in doubt, it stops it.
    pub(crate) fn may_adopt(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        let is_complete = |data: &DataDirectory| data.rewound.is_none() && !n.disk.marker;
        let runs_on = |postgres: &Postgres| {
            let answers = postgres.ready && !postgres.hung && !postgres.ignores_probes;
            let is_standby = postgres.epoch.is_none() && !postgres.writable && !postgres.pinned;
            answers && is_standby && postgres.stopping.is_none() && !postgres.postmaster_dead
        };
        n.disk.raft_id.is_some()
            && n.guard_runs()
            && n.guard.highest_epoch <= n.disk.adopted
            && n.disk.data.as_ref().is_some_and(is_complete)
            && n.postgres.as_ref().is_some_and(runs_on)
    }

    /// The new sidecar takes over the existing guard. All it knows of the standby is that it runs.
    pub(crate) fn adopt_standby(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        let since = n.clock.read(self.now);
        let Some(sidecar) = &mut n.sidecar else {
            return;
        };
        sidecar.guard = Some(n.guard.id);
        n.guard.board = None;
        sidecar.local.adopt_standby(since);
        self.count("standby adopted");
        self.examine(node);
        self.probe_soon(node);
    }

    /// Polls for leftover processes, escalating the stop mode over time.
    pub(crate) fn poll_leftovers(&mut self, node: usize, id: u64) {
        let n = &mut self.nodes[node];
        let Some(cleanup) = n.cleanup.filter(|cleanup| cleanup.id == id) else {
            return;
        };
        let Some(postgres) = &n.postgres else {
            n.cleanup = None;
            return match self.nonce(node) {
                Some(nonce) => self.schedule_sidecar(node, 0, NodeEvent::LeftoversGone(nonce)),
                None => self.init_sidecar(node, cleanup.since),
            };
        };
        let waited = n.clock.read(self.now).since(cleanup.since);
        let stuck = n.guard.alive && n.guard.frozen;
        let mode = if stuck {
            (waited >= FAST_STOP_TIMEOUT + IMMEDIATE_STOP_TIMEOUT + GUARD_EXIT_TIMEOUT)
                .then_some(StopMode::Kill)
        } else if !n.guard.alive || waited >= FAST_STOP_TIMEOUT + IMMEDIATE_STOP_TIMEOUT {
            Some(StopMode::Kill)
        } else if waited >= FAST_STOP_TIMEOUT {
            Some(StopMode::Immediate)
        } else {
            Some(StopMode::Fast)
        };
        let escalated = mode.filter(|mode| postgres.stopping.is_none_or(|before| before < *mode));
        if let Some(mode) = escalated {
            if stuck {
                n.guard = Guard::default();
            }
            self.signal(node, mode, "left over");
        }
        self.schedule_sidecar(node, 10 * MS, NodeEvent::PollLeftovers(id));
    }

    /// Whether `node` has been without an agent for too long to lead.
    pub(crate) fn lacks_agent(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        let lacks = |cleanup: Cleanup| n.now(self.now).since(cleanup.since) > STEP_DOWN_DELAY;
        n.cleanup.is_some_and(lacks)
    }
}
