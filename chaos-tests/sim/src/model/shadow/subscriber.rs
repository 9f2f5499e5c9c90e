//! The subscriber's shadow instance: applies the primary's commits, and produces the cutover proof
//! once the primary has stopped.
//!
//! It replicates by position from whichever member is primary. A real subscriber would fail for
//! lack of its slots on another member; here only the core's rules keep it from such a primary.

use pgha_core::journal::Cause;
use pgha_core::major_upgrade::{ComparisonResult, CutoverProof, ShadowState, Upgrade};
use pgha_core::{Lsn, Phase, SystemIdentifier, TimelineId};
use rand::Rng;

use super::{Twin, TwinWork, keeps_up};
use crate::model::World;
use crate::model::observation::Observation;
use crate::model::wal::{DataDirectory, Record, RecordKind};

/// Commits have a different size under the other version, so positions never match across versions.
const COMMIT_BYTES: u64 = 80;

impl TwinWork {
    /// Whether the shadow instance is running and applying commits.
    pub(super) fn runs(&self) -> bool {
        matches!(self.state, ShadowState::Following | ShadowState::Ready(_))
    }
}

impl World {
    pub(super) fn lead_works(
        &mut self,
        node: usize,
        upgrade: &Upgrade,
        work: &mut TwinWork,
    ) -> ShadowState {
        let state = &self.nodes[node].disk.state;
        let revoke = match (&state.phase, work.state) {
            (_, ShadowState::Failed)
            | (Phase::Revoked(_), ShadowState::Proven(_) | ShadowState::Unproven(_)) => {
                return work.state;
            }
            (Phase::Revoked(revoked), _) if revoked.cause == Cause::Switchover => {
                state.cutover_in_progress().map(|_| revoked.index)
            }
            _ => None,
        };
        if self.fed_until(node, upgrade.index).is_none() {
            work.verdict = None;
            return self.builds_lead(node, upgrade, work);
        }
        if upgrade.in_place && self.twin_identifier(node) != state.system_identifier {
            // It was converted without a cutover, and is no longer a standby.
            return ShadowState::Failed;
        }
        if let Some(revoke) = revoke {
            return self.seals(node, upgrade, work, revoke);
        }
        let most = self.rng.random_range(1..40);
        let has_all = self
            .feeding(node)
            .is_some_and(|from| self.feed(node, from, most));
        if work.runs() {
            self.compare_twin(node, upgrade, work);
        }
        match has_all || work.runs() {
            true => keeps_up(&self.nodes[node].disk.state),
            false => ShadowState::Building,
        }
    }

    /// Answers a comparison request. This takes several steps, during which the shadow keeps
    /// replicating.
    fn compare_twin(&mut self, node: usize, upgrade: &Upgrade, work: &mut TwinWork) {
        let request = upgrade.comparison.map(|it| it.index);
        let answered = work.verdict.as_ref().map(|it| it.request);
        if let Some(request) = request.filter(|_| request != answered && !self.fault_chance(70)) {
            let twin = self.nodes[node].disk.twin.as_ref();
            let equal = twin.is_some_and(|it| !it.differs);
            self.count(if equal {
                "twin is equal"
            } else {
                "twin differs"
            });
            let text = String::new();
            work.verdict = Some(ComparisonResult {
                request,
                equal,
                text,
            });
        }
    }

    /// How far the shadow has applied the primary's commits, if it replicates for this upgrade.
    pub(super) fn fed_until(&self, node: usize, index: u64) -> Option<Lsn> {
        let (of, until) = self.nodes[node].disk.twin.as_ref()?.fed?;
        (of == index).then_some(until)
    }

    /// The primary by the state of `node`, if it answers.
    fn feeding(&self, node: usize) -> Option<usize> {
        let primary = &self.nodes[node].disk.state.primary()?.node;
        self.index_of(primary)
            .filter(|_| self.answers_as_primary(node, primary))
    }

    fn builds_lead(&mut self, node: usize, upgrade: &Upgrade, work: &mut TwinWork) -> ShadowState {
        let differs = self.fault_chance(15);
        if let Some(former) = &upgrade.former {
            let is_former = |twin: &&mut Twin| {
                twin.data.system_identifier == former.system_identifier
                    && twin.data.timeline() == former.lineage.head
                    && twin.data.end() >= former.end
            };
            let Some(twin) = self.nodes[node].disk.twin.as_mut().filter(is_former) else {
                return ShadowState::Failed;
            };
            twin.fed = Some((upgrade.index, former.since));
            twin.differs = differs;
            return ShadowState::Building;
        }
        self.delete_twin(node);
        let source = self.feeding(node);
        let Some(from) = source.filter(|_| self.has_worked(work, 100, 1200)) else {
            return ShadowState::Building;
        };
        if self.fault_chance(self.profile.job_fails_percent) {
            return ShadowState::Failed;
        }
        let Some(copy) = self.nodes[from].disk.data.as_ref().map(DataDirectory::copy) else {
            return ShadowState::Building;
        };
        let fed = Some((upgrade.index, copy.end()));
        let data = match upgrade.in_place {
            true => copy,
            false => self.converted(&copy),
        };
        self.nodes[node].disk.twin = Some(Twin { data, fed, differs });
        ShadowState::Building
    }

    /// What `pg_upgrade` makes: the same commits under a new system identifier, on the first
    /// timeline.
    fn converted(&mut self, from: &DataDirectory) -> DataDirectory {
        let identifier = SystemIdentifier(self.rng.random());
        let mut data = DataDirectory::initialized(identifier, self.fresh_id());
        take_commits(&mut data, &from.wal);
        data
    }

    /// Applies a limited number of records from the primary `from` to the shadow. Returns true if
    /// it has all flushed WAL.
    fn feed(&mut self, node: usize, from: usize, most: usize) -> bool {
        let (twin, source) = (&self.nodes[node].disk.twin, &self.nodes[from].disk.data);
        let (Some((index, until)), Some(source)) = (twin.as_ref().and_then(|it| it.fed), source)
        else {
            return false;
        };
        let flushed = &source.wal[..source.flushed_count()];
        let due = &flushed[flushed.partition_point(|record| record.end <= until)..];
        let (has_all, taken) = (due.len() <= most, due[..due.len().min(most)].to_vec());
        let physical = source.system_identifier;
        self.observe(Observation::TwinChanged(node, "runs"));
        if let (Some(twin), Some(last)) = (&mut self.nodes[node].disk.twin, taken.last()) {
            twin.fed = Some((index, last.end));
            if twin.data.system_identifier == physical {
                twin.data.flushed = last.end;
                twin.data.wal.extend(taken);
            } else {
                take_commits(&mut twin.data, &taken);
            }
        }
        has_all
    }

    /// Sends the remaining WAL to the shadows when the primary `from` shuts down cleanly.
    pub(crate) fn feeds_the_rest(&mut self, from: usize) {
        for node in 0..self.nodes.len() {
            let work = self.nodes[node].sidecar.as_ref();
            let work = work.and_then(|sidecar| sidecar.twin.as_ref());
            let takes = work.is_some_and(TwinWork::runs)
                && (self.nodes[node].disk.twin.as_ref()).is_some_and(|twin| twin.fed.is_some())
                && self.nodes[node].sidecar_runs()
                && self.feeding(node) == Some(from);
            if takes && !self.fault_chance(10) {
                self.feed(node, from, usize::MAX);
            }
        }
    }

    fn seals(
        &mut self,
        node: usize,
        upgrade: &Upgrade,
        work: &mut TwinWork,
        revoke: u64,
    ) -> ShadowState {
        let n = &self.nodes[node];
        let told = n.sidecar.as_ref().and_then(|sidecar| sidecar.told.as_ref());
        let standing = told.and_then(|(report, _)| report.wal_position.as_ref());
        let standing = standing.filter(|it| it.index == revoke && !it.former_primary);
        let (Some(standing), Some(own)) = (standing, &n.disk.data) else {
            return work.state;
        };
        let has: (TimelineId, Lsn) = (standing.position.timeline, standing.position.end);
        let until = self.fed_until(node, upgrade.index).unwrap_or_default();
        let is_missing = |record: &Record| record.end > until && record.end <= has.1;
        if own.wal.iter().any(|it| is_missing(it) && it.is_commit()) {
            self.count("twin not sealed");
            return ShadowState::Unproven(revoke);
        }
        let longest = if upgrade.in_place { 4000 } else { 80 };
        let twin = self.has_worked(work, 10, longest);
        let twin = self.nodes[node].disk.twin.take_if(|_| twin);
        let Some(mut twin) = twin else {
            return work.state;
        };
        if upgrade.in_place {
            twin.data = self.converted(&twin.data);
        }
        let (data, origin) = (&mut twin.data, self.fresh_id());
        data.stop_cleanly(origin);
        let seal = CutoverProof {
            revoke,
            has,
            system_identifier: data.system_identifier,
            end: (data.timeline(), data.end()),
        };
        self.nodes[node].disk.twin = Some(twin);
        self.sends_the_rest(node, upgrade.index);
        ShadowState::Proven(seal)
    }
}

/// Appends the commits among `records` as new records.
fn take_commits(data: &mut DataDirectory, records: &[Record]) {
    for record in records.iter().filter(|record| record.is_commit()) {
        data.append(
            COMMIT_BYTES,
            data.timeline(),
            RecordKind::Write,
            record.origin,
        );
    }
}
