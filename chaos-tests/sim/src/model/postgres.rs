//! The model PostgreSQL: a process tree over a data directory. On a stalled disk it answers
//! queries, and all that has to reach the disk waits.

use std::collections::BTreeMap;

use pgha_core::decide::{JobKind, StopMode, Tree};
use pgha_core::{Epoch, Lsn};

use crate::faults::fault::{Heal, PermanentFault};
use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::job::CANCELLED_STEP;
use crate::model::links::Port;
use crate::model::observation::Observation;
use crate::model::tree::Postgres;
use crate::model::wal::RecordKind;
use crate::mutant::Mutant;
use crate::time::{MS, Nanos, SECOND};

/// With these, the fast shutdown of a large server outlasts its timeout.
const SESSION_EXIT: Nanos = 10 * MS;
/// The exit of a stopped backend that is killed.
const SESSION_KILL: Nanos = MS;
const RECONNECTING_SESSIONS: u32 = 700;

impl World {
    /// Starts the tree.
    pub fn launch(&mut self, node: usize, tree: &Tree, command_epoch: Epoch) {
        let id = self.fresh_id();
        let primary = matches!(tree, Tree::Primary { .. });
        self.observe(Observation::Launched { node, primary });
        let n = &mut self.nodes[node];
        let Some(data) = &mut n.disk.data else {
            return;
        };
        let recovers = !data.clean;
        data.clean = false;
        data.was_primary = primary;
        let (pinned, writable, epoch) = match tree {
            Tree::Standby { pinned, .. } => (pinned.is_some(), false, None),
            Tree::Primary { epoch, .. } => (false, true, Some(*epoch)),
            Tree::Unknown | Tree::Empty => return,
        };
        n.postgres = Some(Postgres {
            id,
            epoch,
            pinned,
            target: data.newest_history,
            ready: false,
            recovering: false,
            writable,
            recovery_end: None,
            waiting_commits: BTreeMap::new(),
            stopping: None,
            hung: false,
            hangs_in_shutdown: false,
            replayed: None,
            blocks_at_fork: false,
            ignores_probes: false,
            ignores_reloads: self.profile.ignores_reloads && id.is_multiple_of(3),
            has_stuck_receiver: self.profile.ignores_reloads && id % 3 == 1,
            has_incomplete_record: self.profile.ignores_reloads
                && id % 3 == 2
                && data.newest_history == data.timeline(),
            idle_sessions: if self.profile.is_large { 1000 } else { 0 },
            shuts_down_until: 0,
            flush_sample: None,
            postmaster_dead: false,
            receiver: None,
            waits: n.disk.standby_names.waits(),
            standby_names: n.disk.standby_names.clone(),
            senders: BTreeMap::new(),
            external_flush_lsn: Lsn::ZERO,
            command_epoch,
            deadlines: None,
            next_check_at: 0,
            suspended: None,
        });
        let broken = self.has_permanent_fault(node, PermanentFault::Starts)
            || (primary && !self.can_become_primary(node));
        if broken || self.fault_chance(self.profile.start_fails_percent) {
            let delay = self.random_delay(10, 200);
            let why = "it does not start".to_owned();
            let exit = NodeEvent::PostgresExits(id, StopMode::Kill, why);
            return self.schedule_tree(node, delay, exit);
        }
        let delay = if recovers {
            self.random_delay(40, 400)
        } else {
            self.random_delay(20, 120)
        };
        self.schedule_tree(node, delay, NodeEvent::PostgresReady(id));
    }

    /// PostgreSQL accepts connections. A primary has written the checkpoint that ends its recovery.
    pub fn on_postgres_ready(&mut self, node: usize, id: u64) {
        let origin = self.fresh_id();
        let n = &mut self.nodes[node];
        let Some(postgres) = n.postgres.as_mut().filter(|p| p.id == id) else {
            return;
        };
        if let Some(data) = &mut n.disk.data {
            if data.end() < data.consistent_at {
                postgres.recovering = true;
                return;
            }
            data.rewound = None;
            data.never_replayed = false;
        }
        postgres.recovering = false;
        postgres.ready = true;
        if postgres.writable
            && let Some(data) = &mut n.disk.data
        {
            let timeline = data.timeline();
            postgres.recovery_end = Some(data.recovery_end());
            data.append(128, timeline, RecordKind::Background, origin);
            data.control_timeline = timeline;
            data.redo = data.end();
        }
        self.trace(Some(node), || "PostgreSQL is ready".to_owned());
        self.observe(Observation::Ready(node));
        self.on_wal_written(node);
        self.probe_soon(node);
    }

    /// Sends a signal to the tree.
    pub fn signal(&mut self, node: usize, mode: StopMode, why: &str) {
        let n = &mut self.nodes[node];
        let Some(postgres) = &mut n.postgres else {
            return;
        };
        postgres.stopping = Some(mode);
        let (id, epoch) = (postgres.id, postgres.epoch);
        let hung = postgres.hung || (postgres.has_stuck_receiver && postgres.receiver.is_some());
        let busy_for = match mode {
            StopMode::Fast if postgres.writable && !hung => {
                Nanos::from(postgres.idle_sessions) * SESSION_EXIT
            }
            StopMode::Fast | StopMode::Immediate | StopMode::Kill => 0,
        };
        postgres.shuts_down_until = self.now + busy_for;
        let secret = n.guard.secret.filter(|(of, _)| Some(*of) == epoch);
        if let (Some((epoch, secret)), true) = (secret, self.is_mutant(Mutant::ReleasedEarly)) {
            self.release_by_guard(node, epoch, secret, why);
        }
        let delay = match mode {
            StopMode::Kill => self.random_delay(3, 60),
            StopMode::Fast | StopMode::Immediate if hung => return,
            StopMode::Immediate if self.fault_chance(4) => self.random_delay(1000, 3000),
            StopMode::Immediate => self.random_delay(8, 40),
            StopMode::Fast if self.fault_chance(8) => {
                if let Some(postgres) = &mut self.nodes[node].postgres {
                    postgres.hangs_in_shutdown = true;
                }
                self.random_delay(2000, 9000)
            }
            StopMode::Fast => self.random_delay(20, 200),
        };
        let exit = NodeEvent::PostgresExits(id, mode, why.to_owned());
        self.schedule_tree(node, busy_for + delay, exit);
    }

    /// Terminates the idle sessions, except for those that reconnect at once.
    pub(crate) fn disconnect_idle(&mut self, node: usize) {
        if let Some(postgres) = &mut self.nodes[node].postgres {
            postgres.idle_sessions = postgres.idle_sessions.min(RECONNECTING_SESSIONS);
        }
    }

    /// No process of the tree will run again.
    pub fn on_postgres_exit(&mut self, node: usize, id: u64, mode: StopMode, why: &str) {
        let matches = self.nodes[node]
            .postgres
            .as_ref()
            .is_some_and(|p| p.id == id);
        if !matches {
            return;
        }
        if mode == StopMode::Fast {
            self.shut_down(node);
        }
        let only_postmaster = self.is_mutant(Mutant::PostmasterOnly) && mode == StopMode::Kill;
        let n = &mut self.nodes[node];
        let ended = n.postgres.take();
        let crashed = ended.as_ref();
        if let Some(crashed) = crashed.filter(|it| mode == StopMode::Kill && it.epoch.is_some()) {
            n.exiting_until = self.now + Nanos::from(crashed.idle_sessions) * SESSION_KILL;
        }
        let (epoch, kill_at) =
            ended.map_or((None, None), |p| (p.epoch, p.deadlines.map(|at| at.kill)));
        if let (Some(epoch), true) = (epoch, only_postmaster) {
            n.straggler = Some((epoch, self.now + 2 * SECOND));
        }
        self.trace(Some(node), || format!("PostgreSQL is gone ({why})"));
        self.transcribe(node, || format!("PostgreSQL is gone: {why}"));
        self.on_tree_exit(node, epoch, kill_at, why);
    }

    /// A fast stop: the shutdown checkpoint is written and sent before the walsenders end.
    fn shut_down(&mut self, node: usize) {
        let origin = self.fresh_id();
        let n = &mut self.nodes[node];
        let Some(postgres) = n.postgres.as_ref().filter(|p| p.ready && p.writable) else {
            return;
        };
        let id = postgres.id;
        let Some(data) = &mut n.disk.data else { return };
        data.stop_cleanly(origin);
        self.on_wal_written(node);
        self.drain_to_shadows(node);
        for other in 0..self.nodes.len() {
            let attached = self.nodes[other].postgres_runs()
                && self.nodes[other].postgres.as_ref().is_some_and(|p| {
                    let receiver = p.receiver.as_ref();
                    receiver.is_some_and(|r| r.from == node && r.attached == Some(id))
                });
            if attached && self.connects(other, node, Port::Postgres) && !self.fault_chance(10) {
                self.copy_wal(other, node, usize::MAX);
            }
        }
    }

    /// PostgreSQL leaves recovery on the timeline that was assigned, if it can.
    pub fn finish_promotion(&mut self, node: usize, id: u64, job: u64) {
        let origin = self.fresh_id();
        let reused = self.is_mutant(Mutant::TimelineUnassigned);
        let n = &mut self.nodes[node];
        let (Some(postgres), Some(data)) = (&mut n.postgres, &mut n.disk.data) else {
            return;
        };
        if postgres.id != id || !postgres.ready || postgres.writable {
            return;
        }
        if postgres.hung {
            return self.schedule_tree(node, 100 * MS, NodeEvent::PostgresPromotes(id, job));
        }
        let epoch = postgres.epoch.unwrap_or_default();
        let forks = &n.disk.state.lineage.forks;
        let Some((timeline, _)) = forks.iter().find(|(_, fork)| fork.epoch == epoch) else {
            return;
        };
        let own = data.newest_history.next();
        let assigned = if reused { own } else { own.max(*timeline) };
        let history_ahead = data.newest_history > data.timeline() && !postgres.pinned;
        let end = data.end();
        postgres.writable = true;
        postgres.recovery_end = Some(data.recovery_end());
        postgres.receiver = None;
        // Promotion terminates the queries that block replay.
        postgres.replayed = None;
        postgres.blocks_at_fork = false;
        data.was_primary = true;
        data.append(96, assigned, RecordKind::EndOfRecovery, origin);
        data.newest_history = assigned;
        self.observe(Observation::Promoted {
            node,
            end,
            history_ahead,
        });
        let nonce = self.nonce(node).unwrap_or_default();
        let delay = self.random_delay(3, 30);
        self.schedule_sidecar(node, delay, NodeEvent::Job(nonce, job, 2));
        self.on_wal_written(node);
    }
}

impl World {
    /// Whether this cannot complete before the disk accepts writes again. A process that is
    /// killed meanwhile does nothing more, even if the kernel still lists it.
    pub(crate) fn waits_for_disk(&self, node: usize, what: &NodeEvent) -> bool {
        self.nodes[node].data_disk_stalls
            && match what {
                // Recovery ends with a checkpoint, a promotion with a record, an orderly stop with
                // both.
                NodeEvent::PostgresReady(_)
                | NodeEvent::PostgresPromotes(..)
                | NodeEvent::PostgresExits(_, StopMode::Fast, _)
                | NodeEvent::PromotedManually
                | NodeEvent::Stream(_) => true,
                NodeEvent::Job(_, _, step) => {
                    *step != CANCELLED_STEP && self.job_writes(node, *step)
                }
                _ => false,
            }
    }

    fn job_writes(&self, node: usize, step: u8) -> bool {
        let sidecar = self.nodes[node].sidecar.as_ref();
        let job = sidecar.and_then(|sidecar| sidecar.job.as_ref());
        job.is_some_and(|job| match job.kind {
            JobKind::Initialize
            | JobKind::Exchange
            | JobKind::InstallRestore
            | JobKind::RevertRestore
            | JobKind::Clone { .. }
            | JobKind::Rewind { .. }
            | JobKind::Checkpoint { .. } => true,
            // Only the fork id row waits for the disk; the wait for the promotion has its own
            // timeout.
            JobKind::Promote { .. } => step == 2,
            JobKind::CountCommits | JobKind::DetachAndReadEnd => false,
        })
    }

    /// Ends the stall and requeues the events that waited for the disk.
    pub(crate) fn resume_data_disk(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        n.data_disk_stalls = false;
        n.health.test_pending_since = None;
        for event in std::mem::take(&mut n.waiting_for_disk) {
            self.queue.push(self.now, event);
        }
    }
    /// The disk accepts no writes for a random time in this range.
    pub(crate) fn stall_data_disk_for(&mut self, node: usize, from_ms: u64, to_ms: u64) {
        self.stall_data_disk(node);
        self.heal_in(from_ms, to_ms, Heal::DataDisk(node));
    }

    /// Stalls the primary's disk for longer than is tolerated.
    pub(crate) fn hang_primary_disk(&mut self) {
        let primary = self.truth.primary().map(|record| record.node.clone());
        if let Some(primary) = primary.and_then(|name| self.index_of(&name)) {
            self.stall_data_disk_for(primary, 12_000, 60_000);
        }
    }

    /// Crashes the primary and hangs its crash recovery in I/O that the sidecar's test write does
    /// not detect.
    pub(crate) fn stall_crash_recovery(&mut self) {
        let primary = self.truth.primary().map(|record| record.node.clone());
        if let Some(primary) = primary.and_then(|name| self.index_of(&name)) {
            // With WAL that no replica has, the election prefers a restart.
            let (origin, n) = (self.fresh_id(), &mut self.nodes[primary]);
            if n.is_writable()
                && let Some(data) = &mut n.disk.data
            {
                data.insert(64, data.timeline(), RecordKind::Background, origin);
                data.flush_to(data.end());
            }
            self.stall_data_disk_for(primary, 130_000, 190_000);
            self.nodes[primary].health.test_pending_since = None;
            self.signal(primary, StopMode::Kill, "killed by somebody");
        }
    }
}
