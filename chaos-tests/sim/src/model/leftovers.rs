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
const FAST: Duration = Duration::from_secs(10);
/// How long an immediate shutdown may take before the leftover PostgreSQL is killed.
const IMMEDIATE: Duration = Duration::from_secs(3);
/// The additional time after which a guard that has not exited is killed.
const GUARD_LEAVES: Duration = Duration::from_secs(7);

/// A Raft leader without an agent transfers leadership after this time.
const LEADS_MAX: Duration = Duration::from_secs(1);

/// A sidecar's wait for leftover processes to exit.
#[derive(Clone, Copy, Debug)]
pub struct Claim {
    id: u64,
    /// When it was started.
    since: Mono,
}

impl World {
    /// Starts a new sidecar process.
    pub fn sidecar_starts(&mut self, node: usize) {
        let n = &self.nodes[node];
        if n.sidecar.is_some() || n.claim.is_some() {
            return;
        }
        self.another_program(node);
        if self.is_outdated_at_start(node) {
            return;
        }
        let n = &self.nodes[node];
        let since = n.now(self.now);
        if n.postgres.is_none() || (self.may_adopt(node) && self.chance(60)) {
            return self.takes_part(node, since);
        }
        let id = self.fresh_id();
        self.nodes[node].claim = Some(Claim { id, since });
        self.count("sidecar waits for what is left over");
        if self.nodes[node].disk.raft_id.is_some() {
            self.takes_part(node, since);
        }
        self.claims(node, id);
    }

    /// Whether a new sidecar can adopt the running standby. If in doubt, it stops it.
    pub(crate) fn may_adopt(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        let is_whole = |data: &DataDirectory| data.rewound.is_none() && !n.disk.marker;
        let runs_on = |postgres: &Postgres| {
            let answers = postgres.ready && !postgres.hung && !postgres.deaf;
            let is_standby = postgres.epoch.is_none() && !postgres.writable && !postgres.pinned;
            answers && is_standby && postgres.stopping.is_none() && !postgres.headless
        };
        n.disk.raft_id.is_some()
            && n.guard_runs()
            && n.guard.seen <= n.disk.adopted
            && n.disk.data.as_ref().is_some_and(is_whole)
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
    pub(crate) fn claims(&mut self, node: usize, id: u64) {
        let n = &mut self.nodes[node];
        let Some(claim) = n.claim.filter(|claim| claim.id == id) else {
            return;
        };
        let Some(postgres) = &n.postgres else {
            n.claim = None;
            return match self.nonce(node) {
                Some(nonce) => self.sidecar_in(node, 0, NodeEvent::LeftoversGone(nonce)),
                None => self.takes_part(node, claim.since),
            };
        };
        let waited = n.clock.read(self.now).since(claim.since);
        let stuck = n.guard.alive && n.guard.frozen;
        let mode = if stuck {
            (waited >= FAST + IMMEDIATE + GUARD_LEAVES).then_some(StopMode::Kill)
        } else if !n.guard.alive || waited >= FAST + IMMEDIATE {
            Some(StopMode::Kill)
        } else if waited >= FAST {
            Some(StopMode::Immediate)
        } else {
            Some(StopMode::Fast)
        };
        let harder = mode.filter(|mode| postgres.stopping.is_none_or(|before| before < *mode));
        if let Some(mode) = harder {
            if stuck {
                n.guard = Guard::default();
            }
            self.signal(node, mode, "left over");
        }
        self.sidecar_in(node, 10 * MS, NodeEvent::Claims(id));
    }

    /// Whether `node` has been without an agent for too long to lead.
    pub(crate) fn lacks_agent(&self, node: usize) -> bool {
        let n = &self.nodes[node];
        let lacks = |claim: Claim| n.now(self.now).since(claim.since) > LEADS_MAX;
        n.claim.is_some_and(lacks)
    }
}
