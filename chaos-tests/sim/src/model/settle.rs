//! The job that stops a member's WAL receiver and reads its final WAL position.

use pgha_core::decide::JobDone;

use crate::model::World;
use crate::model::reader::REPLAY_BLOCKED;
use crate::mutant::Mutant;
use crate::time::SECOND;

/// How long a job tries to open a session.
const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// The step in which the job gives up on a WAL receiver.
pub(super) const STUCK_RECEIVER_STEP: u8 = 4;
/// The outcome name for a standby that did not detach from its primary.
pub(crate) const RELOAD_IGNORED: &str = "a standby clings to its primary";

impl World {
    pub(super) fn stop_receiver(&mut self, node: usize, job: u64) {
        let believed = self.is_mutant(Mutant::AdoptedBelieved);
        let n = &self.nodes[node];
        let has_upstream = n
            .sidecar
            .as_ref()
            .is_some_and(|s| s.local.run.upstream.is_some());
        if has_upstream && n.postgres.as_ref().is_some_and(|p| p.ignores_reloads) {
            self.count(RELOAD_IGNORED);
            return self.job_failed(node, "PostgreSQL takes no other settings");
        }
        if n.postgres
            .as_ref()
            .is_some_and(|p| p.has_stuck_receiver && p.receiver.is_some())
        {
            return self.schedule_job_step(node, job, STUCK_RECEIVER_STEP, SECOND);
        }
        let runs = self.is_mutant(Mutant::ReceiverRuns) || (believed && !has_upstream);
        let n = &mut self.nodes[node];
        if let Some(postgres) = &mut n.postgres
            && !runs
        {
            postgres.receiver = None;
        }
        let after = self.random_delay(2, 60);
        self.schedule_job_step(node, job, 2, after);
        self.mark_dirty(node);
    }

    /// The job has waited for the WAL receiver in vain.
    pub(super) fn give_up_on_receiver(&mut self, node: usize) {
        if let Some(sidecar) = &mut self.nodes[node].sidecar {
            sidecar.local.record_stuck_receiver();
        }
        self.count("WAL receiver does not stop");
        self.job_failed(node, "the WAL receiver did not stop");
    }

    pub(super) fn settle(&mut self, node: usize, job: u64, step: u8) {
        let believed = self.is_mutant(Mutant::ForkIdsBelieved);
        let hidden = self.is_mutant(Mutant::TailHidden);
        let ignores_unreplayed = self.is_mutant(Mutant::UnreplayedJudged);
        if !self.nodes[node].postgres_runs() {
            let n = &self.nodes[node];
            let now = n.now(self.now);
            let begun = n.sidecar.as_ref().and_then(|s| s.local.job.as_ref());
            let begun = begun.map_or(now, |job| job.since);
            let replays = n.postgres.as_ref().is_some_and(|p| p.recovering);
            if replays && now.since(begun) > CONNECT_TIMEOUT {
                return self.job_failed(node, "it is not consistent yet");
            }
            let after = self.random_delay(20, 60);
            return self.schedule_job_step(node, job, 2, after);
        }
        if step == 2
            && let Some(waits) = self.catch_up_delay(node)
        {
            return self.schedule_job_step(node, job, 3, waits);
        }
        let n = &self.nodes[node];
        let Some(data) = &n.disk.data else {
            return self.job_failed(node, "there is no data");
        };
        let newest_history = Some(data.newest_history);
        let held = n.postgres.as_ref().and_then(|p| p.replayed);
        let held = held.filter(|records| *records < data.wal.len());
        let mut position = held.map_or_else(|| data.position(), |to| data.position_replayed(to));
        let unreplayed = held
            .filter(|_| !ignores_unreplayed)
            .map(|_| n.now(self.now));
        let lineage = &n.disk.state.lineage;
        let own = lineage.path_to(position.timeline).unwrap_or_default();
        for (timeline, _) in own.iter().filter(|_| believed) {
            if let Some(fork) = lineage.forks.get(timeline) {
                position.fork_ids.insert(*timeline, fork.fork_id.clone());
            }
        }
        let children = lineage
            .forks
            .values()
            .filter(|f| f.parent == position.timeline);
        if let Some(left) = children.map(|f| f.fork_lsn).min().filter(|_| hidden) {
            position.end = position.end.min(left);
        }
        let rows = position.fork_ids.len();
        let settled = JobDone::Settled {
            position,
            newest_history,
            unreplayed,
            is_standby: !n.is_writable(),
        };
        if held.is_some() {
            self.count(REPLAY_BLOCKED);
        }
        self.job_done(node, settled);
        let local = self.nodes[node].sidecar.as_ref().map(|it| &it.local);
        let known = local.and_then(|it| it.wal.settled.as_ref());
        if known.is_some_and(|it| it.fork_ids.len() > rows) {
            self.count("timeline switch proven by its stream");
        }
        self.probe_now(node);
    }
}
