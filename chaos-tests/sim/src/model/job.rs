//! Background jobs of a member. One runs at a time, in steps between which anything may fail.

use std::sync::Arc;

use pgha_core::command::Opened;
use pgha_core::decide::{JobDone, JobKind, slot_name};
use pgha_core::{Epoch, Lsn, Phase, SystemIdentifier};
use rand::RngExt;

use crate::kinds::Kind;
use crate::model::World;
use crate::model::event::NodeEvent;
use crate::model::settle::STUCK_RECEIVER_STEP;
use crate::model::sidecar::RunningJob;
use crate::model::wal::{DataDirectory, RecordKind};
use crate::time::{Nanos, SECOND};

/// `max_slot_wal_keep_size` of the model.
const SLOT_BYTES_MAX: u64 = 16 << 10;

/// The step in which a cancelled job has ended.
pub(crate) const CANCELLED_STEP: u8 = 9;

impl World {
    /// Prepares a job by first writing the marker that P8 requires.
    pub fn prepare_job(&mut self, node: usize, kind: &JobKind) {
        match kind {
            JobKind::Initialize => self.set_marker(node),
            // Nothing is touched before the source has answered.
            JobKind::Clone { from, .. } if self.is_reachable(node, from) => {
                self.nodes[node].disk.cloning = !self.nodes[node].disk.marker;
                self.set_marker(node);
            }
            JobKind::Rewind { from, .. } if self.is_reachable_primary(node, from) => {
                self.set_marker(node);
            }
            _ => {}
        }
    }

    /// In a third of the random runs, and for a re-clone in place, clones read the repository.
    fn choose_repository(&mut self, node: usize, kind: &JobKind) {
        let has_repository = self.transcript.is_none() && self.seed % 3 == 1;
        let n = &mut self.nodes[node];
        let (JobKind::Clone { from, .. }, Some(sidecar)) = (kind, &mut n.sidecar) else {
            return;
        };
        let (local, state) = (&mut sidecar.local, &n.disk.state);
        let in_place = local.reinits_in_place(state);
        let restores =
            in_place || has_repository && local.may_clone_from_repository(state, &n.name, from);
        if let Some(job) = local
            .job
            .as_mut()
            .filter(|_| restores && n.disk.marker && state.source.is_none())
        {
            job.from_repository = true;
            // A failure leaves no old data to return to.
            n.disk.cloning &= !in_place;
            self.count(if in_place {
                "clone in place"
            } else {
                "clone from the repository"
            });
        }
    }

    /// Marks the data as being modified. While the job runs, the sidecar learns about the data only
    /// from the job.
    fn set_marker(&mut self, node: usize) {
        self.nodes[node].disk.marker = true;
    }

    pub(crate) fn clear_marker_and_finish(&mut self, node: usize, done: JobDone) {
        self.nodes[node].disk.marker = false;
        self.nodes[node].disk.cloning = false;
        self.job_done(node, done);
    }

    /// Handles a failed clone whose sidecar is still alive.
    pub(crate) fn on_clone_failed(&mut self, node: usize) {
        let disk = &mut self.nodes[node].disk;
        if std::mem::take(&mut disk.cloning) {
            disk.marker = false;
        }
    }

    /// The next step of a job that still runs.
    pub fn job_step(&mut self, node: usize, job: u64, step: u8) {
        let sidecar = self.nodes[node].sidecar.as_ref();
        let Some(running) = sidecar.and_then(|s| s.job.as_ref()).filter(|j| j.id == job) else {
            return;
        };
        let (kind, unassigned) = (running.kind.clone(), running.unassigned);
        let job_seen = sidecar.and_then(|s| s.local.job.as_ref());
        if job_seen.is_some_and(|seen| seen.cancelled) {
            if step == CANCELLED_STEP {
                self.on_clone_failed(node);
                self.job_failed(node, "it was cancelled");
            }
            return;
        }
        let from_repository = job_seen.is_some_and(|seen| seen.from_repository);
        match (kind, step) {
            (JobKind::Initialize, _) => self.initialize(node),
            (JobKind::DetachAndReadEnd, 1) => self.stop_receiver(node, job),
            (JobKind::DetachAndReadEnd, STUCK_RECEIVER_STEP) => self.give_up_on_receiver(node),
            (JobKind::DetachAndReadEnd, _) => self.settle(node, job, step),
            (JobKind::Promote { .. }, 1) => self.promote(node, job),
            (JobKind::Promote { epoch }, 2) => self.store_fork_id(node, epoch),
            (JobKind::Promote { .. }, _) => self.job_failed(node, "it is not on its timeline"),
            // It ends with the WAL of whichever member is the primary by then.
            (JobKind::Clone { .. }, _) if from_repository => {
                match self.nodes[node].disk.state.primary().filter(|it| it.opened) {
                    Some(record) => self.clone_from(node, &record.node.clone()),
                    None => self.schedule_job_step(node, job, 1, SECOND),
                }
            }
            (JobKind::Clone { from, .. }, _) => self.clone_from(node, &from),
            (JobKind::Rewind { from, epoch }, _) => self.rewind_to(node, &from, epoch, unassigned),
            (JobKind::CountCommits, _) => self.count_commits(node),
            (JobKind::InstallRestore, _) => self.swap_restored(node, true),
            (JobKind::RevertRestore, _) => self.swap_restored(node, false),
            (JobKind::Exchange, _) => self.swap_data_directories(node),
            (JobKind::Checkpoint { handover }, _) => self.checkpoint(node, handover),
        }
    }

    fn initialize(&mut self, node: usize) {
        if self.fault_chance(self.profile.job_fails_percent) {
            return self.job_failed(node, "initdb failed");
        }
        let identifier = SystemIdentifier(self.rng.random());
        let origin = self.fresh_id();
        let fresh = DataDirectory::initialized(identifier, origin);
        self.nodes[node].disk.data = Some(fresh);
        self.nodes[node].disk.initialized = true;
        self.clear_marker_and_finish(node, JobDone::Initialized);
    }

    pub(super) fn schedule_job_step(&mut self, node: usize, job: u64, step: u8, after: Nanos) {
        let nonce = self.nonce(node).unwrap_or_default();
        self.schedule_sidecar(node, after, NodeEvent::Job(nonce, job, step));
    }

    fn promote(&mut self, node: usize, job: u64) {
        let n = &self.nodes[node];
        let Phase::Primary(record) = &n.disk.state.phase else {
            return self.job_failed(node, "the epoch ended");
        };
        let others = n.disk.state.data_members().filter(|(m, _)| **m != n.name);
        let slots: Vec<String> = others.map(|(m, _)| slot_name(record.timeline, m)).collect();
        let id = n.postgres.as_ref().map_or(0, |p| p.id);
        if !self.create_promotion_slots(node, &slots) {
            return self.job_failed(node, "there is no room for slots");
        }
        let n = &mut self.nodes[node];
        if let (Some(data), Some(sidecar)) = (&mut n.disk.data, &n.sidecar) {
            data.drop_unsafe_copies(&sidecar.local.slots.copies);
        }
        if !self.can_become_primary(node) || self.fault_chance(self.profile.job_fails_percent) {
            self.count("promotion failed");
            return self.job_failed(node, "the promotion failed");
        }
        let backlog = self.nodes[node].health.backlog;
        self.nodes[node].health.replays_until = self.now + backlog;
        let after = backlog + self.random_delay(40, 450);
        self.schedule_tree(node, after, NodeEvent::PostgresPromotes(id, job));
        // The wait for `pg_promote` has a timeout.
        self.schedule_job_step(node, job, 8, backlog + 30 * SECOND);
    }

    fn store_fork_id(&mut self, node: usize, epoch: Epoch) {
        let origin = self.fresh_id();
        let now = self.nodes[node].now(self.now);
        let n = &mut self.nodes[node];
        let Some(data) = &mut n.disk.data else {
            return;
        };
        let Some((timeline, fork)) = n
            .disk
            .state
            .lineage
            .forks
            .iter()
            .find(|(_, fork)| fork.epoch == epoch)
        else {
            return self.job_failed(node, "the epoch has no timeline");
        };
        if data.timeline() != *timeline {
            return self.job_failed(node, "PostgreSQL chose another timeline");
        }
        let start = data.wal.iter().position(|r| r.timeline == *timeline);
        let fork_lsn = start
            .and_then(|index| data.wal[..index].last())
            .map(|record| record.end);
        let row = RecordKind::ForkRow(Arc::new(fork.fork_id.clone()));
        data.append(192, *timeline, row, origin);
        if std::mem::take(&mut data.is_restored) {
            // pgha never reads the previous data again.
            (n.destroyed_at, n.wal_held_open) = (Some(self.now), false);
        }
        let opened = Opened {
            epoch,
            timeline: *timeline,
            fork_lsn,
            fork_row_lsn: Some(data.end()),
            history: Some(format!("the history of timeline {timeline}")),
            history_prefix: 0,
            steps: Vec::new(),
        };
        self.count("promotion done");
        self.on_wal_written(node);
        self.job_done(node, JobDone::Promoted(opened, now));
        self.probe_now(node);
    }

    fn checkpoint(&mut self, node: usize, handover: Option<u64>) {
        if !self.nodes[node].is_writable() {
            return self.job_failed(node, "PostgreSQL does not answer");
        }
        let origin = self.fresh_id();
        let n = &mut self.nodes[node];
        let Some(data) = &mut n.disk.data else {
            return;
        };
        let timeline = data.timeline();
        data.append(112, timeline, RecordKind::Background, origin);
        data.control_timeline = timeline;
        data.redo = data.end();
        if self.profile.removes_wal {
            // Retain what the slots need, up to the limit.
            let declared = data.declared.values().map(|slot| slot.from);
            let least = data.slots.values().copied().chain(declared).min();
            let most = Lsn(data.end().0.saturating_sub(SLOT_BYTES_MAX));
            let kept = least.unwrap_or_else(|| data.end()).max(most);
            data.kept_from = data.kept_from.max(kept);
        }
        self.on_wal_written(node);
        self.job_done(node, JobDone::Checkpointed(handover));
        self.probe_now(node);
    }
}

impl World {
    pub(crate) fn begin_job(&mut self, node: usize, kind: JobKind) {
        let id = self.fresh_id();
        let now = self.nodes[node].now(self.now);
        let unassigned = self.unassigned_timeline(node);
        if matches!(kind, JobKind::Clone { .. } | JobKind::Rewind { .. }) {
            self.report_discarded_wal(node);
        }
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        if sidecar.local.job.is_some() || sidecar.local.run.starting {
            return;
        }
        let nonce = sidecar.me.nonce;
        sidecar.follow_sequence += 1;
        sidecar.local.begin_job(kind.clone(), now);
        sidecar.job = Some(RunningJob {
            id,
            kind: kind.clone(),
            unassigned,
        });
        self.prepare_job(node, &kind);
        self.choose_repository(node, &kind);
        let delay = self.job_duration(&kind);
        self.schedule_sidecar(node, delay, NodeEvent::Job(nonce, id, 1));
        self.mark_dirty(node);
    }

    fn job_duration(&mut self, kind: &JobKind) -> Nanos {
        match kind {
            JobKind::Initialize => self.random_delay(200, 1500),
            JobKind::DetachAndReadEnd if self.fault_chance(10) => self.random_delay(100, 2500),
            JobKind::DetachAndReadEnd => self.random_delay(2, 25),
            // The shadow instance may be slow to stop.
            JobKind::Exchange if self.seed.is_multiple_of(3) => self.random_delay(1, 1500),
            JobKind::Promote { .. } | JobKind::Exchange => self.random_delay(1, 5),
            JobKind::Clone { .. } | JobKind::CountCommits => self.random_delay(300, 3000),
            JobKind::Rewind { .. } => self.random_delay(100, 1500),
            JobKind::InstallRestore | JobKind::RevertRestore | JobKind::Checkpoint { .. } => {
                self.random_delay(20, 400)
            }
        }
    }

    pub(crate) fn cancel_job(&mut self, node: usize) {
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        if !sidecar.local.cancel_job() {
            return;
        }
        let nonce = sidecar.me.nonce;
        let replacing = sidecar.local.data_replacement_job().is_some();
        match sidecar.job.as_ref().map(|job| job.id).filter(|_| replacing) {
            // The job waits for the killed process to exit.
            Some(id) => {
                let ends = self.random_delay(1, 300);
                self.schedule_sidecar(node, ends, NodeEvent::Job(nonce, id, CANCELLED_STEP));
            }
            None => {
                sidecar.job = None;
                self.examine(node);
            }
        }
        self.mark_dirty(node);
    }

    /// The running job is done.
    pub fn job_done(&mut self, node: usize, done: JobDone) {
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.job = None;
            sidecar.local.finish_job(done);
        }
        self.examine(node);
        self.mark_dirty(node);
    }

    /// The running job failed.
    pub fn job_failed(&mut self, node: usize, detail: &str) {
        let now = self.nodes[node].now(self.now);
        let Some(sidecar) = &mut self.nodes[node].sidecar else {
            return;
        };
        sidecar.job = None;
        let Some(job) = &sidecar.local.job else {
            return;
        };
        let name = job.kind.kind();
        sidecar.local.fail_job(detail.to_owned(), now);
        self.count(&format!("job failed {name}"));
        self.trace(Some(node), || format!("{name} failed: {detail}"));
        self.examine(node);
        self.mark_dirty(node);
    }
}
