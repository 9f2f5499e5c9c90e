//! The job that stops a member's WAL receiver and reads its final WAL position.

use pgha_core::decide::JobDone;

use crate::model::World;
use crate::model::reader::HELD;
use crate::mutant::Mutant;

/// How long a job tries to open a session.
const CONNECT_MAX: std::time::Duration = std::time::Duration::from_secs(2);

/// The outcome name for a standby that did not detach from its primary.
pub(crate) const CLINGS: &str = "a standby clings to its primary";

impl World {
    pub(super) fn cut_receiver(&mut self, node: usize, job: u64) {
        let believed = self.is(Mutant::AdoptedBelieved);
        let n = &self.nodes[node];
        let points = n
            .sidecar
            .as_ref()
            .is_some_and(|s| s.local.upstream.is_some());
        if points && n.postgres.as_ref().is_some_and(|p| p.clings) {
            self.count(CLINGS);
            return self.job_failed(node, "PostgreSQL takes no other settings");
        }
        let runs = self.is(Mutant::ReceiverRuns) || (believed && !points);
        let n = &mut self.nodes[node];
        if let Some(postgres) = &mut n.postgres
            && !runs
        {
            postgres.receiver = None;
        }
        let after = self.span(2, 60);
        self.again(node, job, 2, after);
        self.dirty(node);
    }

    pub(super) fn settle(&mut self, node: usize, job: u64, step: u8) {
        let believed = self.is(Mutant::ForkIdsBelieved);
        let hidden = self.is(Mutant::TailHidden);
        let judged = self.is(Mutant::UnreplayedJudged);
        if !self.nodes[node].postgres_runs() {
            let n = &self.nodes[node];
            let now = n.now(self.now);
            let begun = n.sidecar.as_ref().and_then(|s| s.local.job.as_ref());
            let begun = begun.map_or(now, |job| job.since);
            let replays = n.postgres.as_ref().is_some_and(|p| p.recovering);
            if replays && now.since(begun) > CONNECT_MAX {
                return self.job_failed(node, "it is not consistent yet");
            }
            let after = self.span(20, 60);
            return self.again(node, job, 2, after);
        }
        if step == 2
            && let Some(waits) = self.catches_up(node)
        {
            return self.again(node, job, 3, waits);
        }
        let n = &self.nodes[node];
        let Some(data) = &n.disk.data else {
            return self.job_failed(node, "there is no data");
        };
        let newest_history = Some(data.newest_history);
        let held = n.postgres.as_ref().and_then(|p| p.replayed);
        let held = held.filter(|records| *records < data.wal.len());
        let mut position = held.map_or_else(|| data.position(), |to| data.position_replayed(to));
        let unreplayed = held.filter(|_| !judged).map(|_| n.now(self.now));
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
        let settled = JobDone::Settled {
            position,
            newest_history,
            unreplayed,
        };
        if held.is_some() {
            self.count(HELD);
        }
        self.job_done(node, settled);
        self.probe_now(node);
    }
}
