//! Restores, diverged members that wait, and a backup repository that is ahead of the cluster.

use std::collections::BTreeMap;

use pgha_core::MemberKind;
use pgha_core::decide::JobDone;
use pgha_core::discarded::DiscardedWal;
use pgha_core::journal::Restore;
use pgha_core::lineage::WalRange;
use pgha_core::operation::{Change, Update};
use rand::RngExt;

use super::records::track;
use crate::model::World;
use crate::model::wal::DataDirectory;

impl World {
    pub(crate) fn request_restore_step(&mut self, node: usize) {
        let Some(leader) = self.recording_leader() else {
            return;
        };
        match self.rng.random_range(0..8) {
            // Only a primary that archives proposes this.
            0 if self.truth.last_primary.is_none() => {}
            0 => self.propose_operation(Change::SkipToTimeline(
                self.truth.lineage.highest.next().next(),
            )),
            1 => {
                if let Some(change) = self.divergence_setting("wait") {
                    self.propose_operation(change);
                }
            }
            2 => self.cancel_operation(leader),
            _ => {
                let is_primary = self.history.is_written_by(node) && self.chance(80);
                self.accept_restore(leader, (node + usize::from(is_primary)) % self.nodes.len());
            }
        }
    }

    pub(super) fn divergence_setting(&self, value: &str) -> Option<Change> {
        let set = BTreeMap::from([("on_divergence".to_owned(), value.to_owned())]);
        let settings = &self.truth.settings;
        let changed = settings.changed(&set, &[]).ok()?;
        let change = settings.change_to(&changed, self.truth.level).ok()?;
        Some(Change::Settings(Box::new(change)))
    }

    /// The primary's data as of a random commit.
    fn point_in_time(&mut self) -> Option<DataDirectory> {
        let primary = self
            .index_of(&self.truth.primary()?.node)
            .filter(|it| self.is_in_history(*it))?;
        let mut data = self.nodes[primary].disk.data.as_ref()?.base_backup();
        let before = self.rng.random_range(0..data.wal.len());
        let last = data.wal[..before]
            .iter()
            .rposition(|record| record.is_commit())?;
        data.wal.truncate(last + 1);
        let (timeline, end) = (data.timeline(), data.end());
        Some(DataDirectory {
            flushed: end,
            redo: end,
            consistent_at: end,
            kept_from: end,
            control_timeline: timeline,
            newest_history: timeline,
            was_primary: false,
            never_replayed: false,
            is_restored: true,
            ..data
        })
    }

    fn accept_restore(&mut self, leader: usize, node: usize) {
        let n = &self.nodes[node];
        let is_busy = [&self.truth, &n.disk.state]
            .iter()
            .any(|it| it.operations.restore().is_some())
            || n.disk.data.as_ref().is_some_and(|it| it.is_restored);
        if n.kind != MemberKind::Data || !n.sidecar_runs() || is_busy {
            return;
        }
        let Some(data) = self.point_in_time() else {
            return;
        };
        let record = self.requested().restore(&Restore {
            member: self.nodes[node].name.clone(),
            target: data.end().to_string(),
            timeline: data.timeline(),
            lsn: data.end(),
            abandons: self.truth.lineage.head,
        });
        self.nodes[node].disk.aside = Some(data);
        self.propose(leader, track(Update::start(record, None)));
    }

    pub(crate) fn swap_restored(&mut self, node: usize, installs: bool) {
        // Reverts are rare, so each fails once.
        let is_first_try = self.nodes[node]
            .sidecar
            .as_ref()
            .is_some_and(|it| it.local.faults.job.is_none());
        let fails = self.fault_chance(20) || (!installs && is_first_try);
        let disk = &mut self.nodes[node].disk;
        let restored = if installs { &disk.aside } else { &disk.data };
        if fails || !restored.as_ref().is_some_and(|it| it.is_restored) {
            return self.job_failed(node, "the directories could not be swapped");
        }
        std::mem::swap(&mut disk.data, &mut disk.aside);
        self.job_done(node, JobDone::Exchanged(None));
    }

    /// The WAL that the member would save, and the commits in it.
    pub(crate) fn wal_to_save(&self, node: usize) -> (Vec<WalRange>, u64) {
        let n = &self.nodes[node];
        let ranges = n
            .sidecar
            .as_ref()
            .map(|it| it.local.diverged_wal(&n.disk.state))
            .unwrap_or_default();
        let commits = n
            .disk
            .data
            .iter()
            .flat_map(|data| &data.wal)
            .filter(|record| {
                record.is_commit()
                    && ranges.iter().any(|it| {
                        it.timeline == record.timeline
                            && it.from < record.end
                            && record.end <= it.to
                    })
            });
        let commits = commits.count() as u64;
        (ranges, commits)
    }

    pub(crate) fn count_commits(&mut self, node: usize) {
        let (ranges, commits) = self.wal_to_save(node);
        self.job_done(node, JobDone::Counted(ranges, Some(commits)));
    }

    pub(crate) fn report_discarded_wal(&mut self, node: usize) {
        let (ranges, commits) = self.wal_to_save(node);
        let member = self.nodes[node].name.clone();
        let is_new = !self
            .truth
            .discarded
            .iter()
            .any(|it| it.member == member && it.ranges == ranges);
        if self.profile.recoveries && commits > 0 && is_new && self.recording_leader().is_some() {
            self.propose_operation(Change::WalDiscarded(Box::new(DiscardedWal {
                member,
                epoch: self.truth.epoch,
                at: String::new(),
                ranges,
                commits: Some(commits),
                path: None,
                problem: None,
            })));
        }
    }
}
