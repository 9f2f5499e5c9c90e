//! Checks major upgrades (P14) against the actual contents of the data directories.

use std::collections::BTreeMap;

use pgha_core::report::{MemberReport, ReadStatus};
use pgha_core::{ClusterState, Epoch, Lsn, SystemIdentifier, invariant};

use crate::checkers::Checkers;
use crate::model::World;
use crate::model::wal::{DataDirectory, Record};

/// The end of WAL of each member's shadow instance at its last report. A disk may be lost between
/// that report and the cutover.
pub(super) type ShadowEnds = BTreeMap<(SystemIdentifier, usize), Lsn>;

impl Checkers {
    pub(super) fn note_shadow(&mut self, world: &World, node: usize) {
        if let Some(shadow) = &world.nodes[node].disk.shadow {
            let data = &shadow.data;
            self.shadows
                .insert((data.system_identifier, node), data.end());
        }
    }

    /// Checks a cutover to the shadow instances, and remaps each write to its position in the new
    /// data for the other checkers.
    pub(super) fn check_cutover(&mut self, world: &World, before: &ClusterState) {
        let Some(upgrade) = &before.upgrade else {
            return;
        };
        self.count(match (&upgrade.former, upgrade.in_place) {
            (Some(_), _) => "version changed back",
            (None, true) => "version changed in place",
            (None, false) => "version changed",
        });
        self.check_former_losses(world, &before.lineage);
        let wal = world.proven_shadow().map_or(&[][..], |data| &data.wal);
        let kept = self.writes.iter().filter(|write| write.lost_in.is_none());
        let kept = kept.map(|write| write.origin);
        let checked = invariant::check_each_commit_once(world.truth.epoch, kept, commits(wal));
        self.check(world, checked);
        let mut shadows = world.nodes.iter().filter_map(|it| it.disk.shadow.as_ref());
        let differed = shadows.any(|it| {
            it.differs && Some(it.data.system_identifier) == world.truth.system_identifier
        });
        self.check(world, invariant::check_versions_equal(before, differed));
        // A Raft leader uses the state of its own shadow instance before reporting it, and may
        // crash in between.
        for node in 0..world.nodes.len() {
            self.note_shadow(world, node);
        }
        let complete = self.shadows.iter().filter(|((data, _), end)| {
            Some(*data) == world.truth.system_identifier && Some(**end) >= world.truth.cutover_end
        });
        self.check(
            world,
            invariant::check_replica_kept(before, complete.count()),
        );
        let indexes: BTreeMap<u64, usize> = wal.iter().map(|it| it.origin).zip(0..).collect();
        let stopped = before.granted_epoch();
        for write in self.writes.iter_mut().filter(|it| it.lost_in.is_none()) {
            if let Some(index) = indexes.get(&write.origin) {
                write.remap(*index, &wal[*index], stopped);
            }
        }
    }

    /// Checks that `data` has all commits from before the cutover when a gate opens on it. A
    /// failover may lose only later ones.
    pub(super) fn check_migrated_writes(
        &mut self,
        world: &World,
        data: &DataDirectory,
        epoch: Epoch,
    ) {
        let due = self.writes.iter().filter(|write| {
            write.is_migrated
                && write.lost_in.is_none()
                && !self.is_accepted(world, &write.missing_in(epoch))
        });
        let due: Vec<u64> = due.map(|write| write.origin).collect();
        if !due.is_empty() {
            let checked = invariant::check_each_commit_once(epoch, due, commits(&data.wal));
            self.check(world, checked);
        }
    }

    /// Checks that a member's report does not offer the data from before the cutover.
    pub(super) fn check_offered(&mut self, world: &World, node: usize, report: &MemberReport) {
        let n = &world.nodes[node];
        let Some(data) = &n.disk.data else { return };
        let admits = report.reading.is_some_and(|it| it != ReadStatus::Refused);
        let offers = [
            (report.wal_position.is_some(), "answers an election"),
            (admits, "admits readers"),
        ];
        for (_, does) in offers.into_iter().filter(|(offers, _)| *offers) {
            let data = data.system_identifier;
            let checked = invariant::check_retired_data_unused(&n.name, does, &n.disk.state, data);
            self.check(world, checked);
        }
    }

    /// Checks that `node` may delete its shadow instance, or run it as the subscriber.
    pub(super) fn check_shadow(&mut self, world: &World, node: usize, does: &'static str) {
        let n = &world.nodes[node];
        let Some(shadow) = &n.disk.shadow else { return };
        let data = n.disk.data.as_ref().map(|data| data.system_identifier);
        let shadow = shadow.data.system_identifier;
        let checked = invariant::check_shadow_preserved(&n.name, does, &world.truth, data, shadow);
        self.check(world, checked);
    }
}

fn commits(wal: &[Record]) -> impl Iterator<Item = u64> {
    let commits = wal.iter().filter(|record| record.is_commit());
    commits.map(|record| record.origin)
}
