//! The subscriber's shadow instance: applies the primary's commits, and produces the cutover proof
//! once the primary has stopped.
//!
//! It replicates by position from whichever member is primary. A real subscriber would fail for
//! lack of its slots on another member; here only the core's rules keep it from such a primary.

use pgha_core::journal::Cause;
use pgha_core::major_upgrade::{ComparisonResult, CutoverProof, ShadowState, Upgrade};
use pgha_core::{Lsn, Phase, SystemIdentifier, TimelineId};
use rand::RngExt;

use super::{Shadow, ShadowWork, caught_up_state};
use crate::model::World;
use crate::model::observation::Observation;
use crate::model::wal::{DataDirectory, Record, RecordKind};

/// Commits have a different size under the other version, so positions never match across versions.
const COMMIT_BYTES: u64 = 80;

impl ShadowWork {
    /// Whether the shadow instance is running and applying commits.
    pub(super) fn is_running(&self) -> bool {
        matches!(self.state, ShadowState::Following | ShadowState::Ready(_))
    }
}

impl World {
    pub(super) fn step_subscriber(
        &mut self,
        node: usize,
        upgrade: &Upgrade,
        work: &mut ShadowWork,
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
        if self.applied_until(node, upgrade.index).is_none() {
            work.verdict = None;
            return self.build_subscriber(node, upgrade, work);
        }
        if upgrade.in_place && self.shadow_identifier(node) != state.system_identifier {
            // It was converted without a cutover, and is no longer a standby.
            return ShadowState::Failed;
        }
        if let Some(revoke) = revoke {
            return self.prove_cutover(node, upgrade, work, revoke);
        }
        let max_records = self.rng.random_range(1..40);
        let has_all = self
            .publisher(node)
            .is_some_and(|from| self.replicate_to_shadow(node, from, max_records));
        if work.is_running() {
            self.compare_shadow(node, upgrade, work);
        }
        match has_all || work.is_running() {
            true => caught_up_state(&self.nodes[node].disk.state),
            false => ShadowState::Building,
        }
    }

    /// Answers a comparison request. This takes several steps, during which the shadow keeps
    /// replicating.
    fn compare_shadow(&mut self, node: usize, upgrade: &Upgrade, work: &mut ShadowWork) {
        let request = upgrade.comparison.map(|it| it.index);
        let answered = work.verdict.as_ref().map(|it| it.request);
        if let Some(request) = request.filter(|_| request != answered && !self.fault_chance(70)) {
            let shadow = self.nodes[node].disk.shadow.as_ref();
            let equal = shadow.is_some_and(|it| !it.differs);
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
    pub(super) fn applied_until(&self, node: usize, index: u64) -> Option<Lsn> {
        let (of, until) = self.nodes[node].disk.shadow.as_ref()?.applied?;
        (of == index).then_some(until)
    }

    /// The primary by the state of `node`, if it answers.
    fn publisher(&self, node: usize) -> Option<usize> {
        let primary = &self.nodes[node].disk.state.primary()?.node;
        self.index_of(primary)
            .filter(|_| self.is_reachable_primary(node, primary))
    }

    fn build_subscriber(
        &mut self,
        node: usize,
        upgrade: &Upgrade,
        work: &mut ShadowWork,
    ) -> ShadowState {
        let differs = self.fault_chance(15) && !upgrade.in_place;
        if let Some(former) = &upgrade.former {
            let is_former = |shadow: &&mut Shadow| {
                shadow.data.system_identifier == former.system_identifier
                    && shadow.data.timeline() == former.lineage.head
                    && shadow.data.end() >= former.end
            };
            let Some(shadow) = self.nodes[node].disk.shadow.as_mut().filter(is_former) else {
                return ShadowState::Failed;
            };
            shadow.applied = Some((upgrade.index, former.since));
            shadow.differs = differs;
            return ShadowState::Building;
        }
        self.delete_shadow(node);
        let source = self.publisher(node);
        let Some(from) = source.filter(|_| self.poll_work(work, 100, 1200)) else {
            return ShadowState::Building;
        };
        if self.fault_chance(self.profile.job_fails_percent) {
            return ShadowState::Failed;
        }
        let Some(copy) = self.nodes[from]
            .disk
            .data
            .as_ref()
            .map(DataDirectory::base_backup)
        else {
            return ShadowState::Building;
        };
        let applied = Some((upgrade.index, copy.end()));
        let data = match upgrade.in_place {
            true => copy,
            false => self.convert(&copy),
        };
        self.nodes[node].disk.shadow = Some(Shadow {
            data,
            applied,
            differs,
        });
        ShadowState::Building
    }

    /// What `pg_upgrade` makes: the same commits under a new system identifier, on the first
    /// timeline.
    fn convert(&mut self, from: &DataDirectory) -> DataDirectory {
        let identifier = SystemIdentifier(self.rng.random());
        let mut data = DataDirectory::initialized(identifier, self.fresh_id());
        apply_commits(&mut data, &from.wal);
        data
    }

    /// Applies a limited number of records from the primary `from` to the shadow. Returns true if
    /// it has all flushed WAL.
    fn replicate_to_shadow(&mut self, node: usize, from: usize, max_records: usize) -> bool {
        let (shadow, source) = (&self.nodes[node].disk.shadow, &self.nodes[from].disk.data);
        let (Some((index, until)), Some(source)) =
            (shadow.as_ref().and_then(|it| it.applied), source)
        else {
            return false;
        };
        let flushed = &source.wal[..source.flushed_count()];
        let due = &flushed[flushed.partition_point(|record| record.end <= until)..];
        let (has_all, taken) = (
            due.len() <= max_records,
            due[..due.len().min(max_records)].to_vec(),
        );
        let physical = source.system_identifier;
        self.observe(Observation::ShadowChanged(node, "runs"));
        if let (Some(shadow), Some(last)) = (&mut self.nodes[node].disk.shadow, taken.last()) {
            shadow.applied = Some((index, last.end));
            if shadow.data.system_identifier == physical {
                shadow.data.flushed = last.end;
                shadow.data.wal.extend(taken);
            } else {
                apply_commits(&mut shadow.data, &taken);
            }
        }
        has_all
    }

    /// Sends the remaining WAL to the shadows when the primary `from` shuts down cleanly.
    pub(crate) fn drain_to_shadows(&mut self, from: usize) {
        for node in 0..self.nodes.len() {
            let work = self.nodes[node].sidecar.as_ref();
            let work = work.and_then(|sidecar| sidecar.shadow.as_ref());
            let takes = work.is_some_and(ShadowWork::is_running)
                && (self.nodes[node].disk.shadow.as_ref())
                    .is_some_and(|shadow| shadow.applied.is_some())
                && self.nodes[node].sidecar_runs()
                && self.publisher(node) == Some(from);
            if takes && !self.fault_chance(10) {
                self.replicate_to_shadow(node, from, usize::MAX);
            }
        }
    }

    fn prove_cutover(
        &mut self,
        node: usize,
        upgrade: &Upgrade,
        work: &mut ShadowWork,
        revoke: u64,
    ) -> ShadowState {
        let n = &self.nodes[node];
        let last_report = n
            .sidecar
            .as_ref()
            .and_then(|sidecar| sidecar.last_report.as_ref());
        let position = last_report.and_then(|(report, _)| report.wal_position.as_ref());
        let position = position.filter(|it| it.index == revoke && !it.former_primary);
        let (Some(position), Some(own)) = (position, &n.disk.data) else {
            return work.state;
        };
        let has: (TimelineId, Lsn) = (position.position.timeline, position.position.end);
        let until = self.applied_until(node, upgrade.index).unwrap_or_default();
        let is_missing = |record: &Record| record.end > until && record.end <= has.1;
        if own.wal.iter().any(|it| is_missing(it) && it.is_commit()) {
            self.count("twin not sealed");
            return ShadowState::Unproven(revoke);
        }
        let longest = if upgrade.in_place { 4000 } else { 80 };
        let shadow = self.poll_work(work, 10, longest);
        let shadow = self.nodes[node].disk.shadow.take_if(|_| shadow);
        let Some(mut shadow) = shadow else {
            return work.state;
        };
        if upgrade.in_place {
            shadow.data = self.convert(&shadow.data);
        }
        let (data, origin) = (&mut shadow.data, self.fresh_id());
        data.stop_cleanly(origin);
        let proof = CutoverProof {
            revoke,
            has,
            system_identifier: data.system_identifier,
            end: (data.timeline(), data.end()),
        };
        self.nodes[node].disk.shadow = Some(shadow);
        self.drain_to_followers(node, upgrade.index);
        ShadowState::Proven(proof)
    }
}

/// Appends the commits among `records` as new records.
fn apply_commits(data: &mut DataDirectory, records: &[Record]) {
    for record in records.iter().filter(|record| record.is_commit()) {
        data.append(
            COMMIT_BYTES,
            data.timeline(),
            RecordKind::Write,
            record.origin,
        );
    }
}
