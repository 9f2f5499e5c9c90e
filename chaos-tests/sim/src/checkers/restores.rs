//! Checks that discarded commits are saved (P18), that a restore is all or nothing (P19), and that no
//! promotion uses a timeline that the backup repository has taken (P20).

use pgha_core::command::Primary;
use pgha_core::decide::{Action, JobKind};
use pgha_core::operation::{Maintenance, OutcomeKind, Record, Step};
use pgha_core::settings::OnDivergence;
use pgha_core::{Epoch, MemberName, StartKind};

use crate::checkers::Checkers;
use crate::checkers::failure::Failure;
use crate::model::World;

impl Checkers {
    fn fail_recovery(&mut self, world: &World, member: &MemberName, does: &'static str) {
        self.fail(
            world,
            Failure::Recovery {
                member: member.to_string(),
                does,
            },
        );
    }

    pub(super) fn check_data_use(&mut self, world: &World, node: usize, action: &Action) {
        let n = &world.nodes[node];
        let replaces = matches!(
            action,
            Action::Begin(JobKind::Clone { .. } | JobKind::Rewind { .. })
        );
        let follows = matches!(action, Action::Follow(_) | Action::StartAttached(_));
        if (replaces || follows) && n.disk.data.as_ref().is_some_and(|it| it.is_restored) {
            self.fail_recovery(
                world,
                &n.name,
                "lets restored data follow another member (P19)",
            );
        }
        if replaces {
            self.check_discard(world, node);
        }
    }

    fn check_discard(&mut self, world: &World, node: usize) {
        let (n, state) = (&world.nodes[node], &world.nodes[node].disk.state);
        let (Some(data), Some(sidecar)) = (&n.disk.data, &n.sidecar) else {
            return;
        };
        let is_comparable = state.lineage == world.truth.lineage
            && Some(data.system_identifier) == world.truth.system_identifier
            && world.truth.primary().is_some_and(|it| it.opened);
        // An earlier job has saved the WAL of data that it left unfinished.
        if !is_comparable || n.disk.marker || data.rewound.is_some() {
            return;
        }
        let history = world.history.records();
        let own = data
            .wal
            .iter()
            .enumerate()
            .filter(|(at, it)| it.is_commit() && history.get(*at) != Some(&it.chain));
        let only_here = own.count() as u64;
        if only_here == 0 {
            return;
        }
        self.count("commits discarded");
        if world.wal_to_save(node).1 < only_here {
            self.fail_recovery(world, &n.name, "discards commits without saving them (P18)");
        }
        let has_consent = sidecar.local.requests.wants(Maintenance::Reinit)
            || state
                .journal
                .iter()
                .any(|it| it.completed_restore().is_some());
        if state.settings.on_divergence == OnDivergence::Wait && !has_consent {
            self.fail_recovery(
                world,
                &n.name,
                "discards commits without waiting for an operator (P18)",
            );
        }
    }

    /// After a restore that is done, the primary has none of the abandoned WAL.
    pub(super) fn check_restore_outcome(&mut self, world: &World, record: &Record) {
        let is_done = record
            .outcome
            .as_ref()
            .is_some_and(|it| it.kind == OutcomeKind::Done);
        let Some(Step::PromoteRestore(restore)) = record.steps.last().filter(|_| is_done) else {
            return;
        };
        let primary = (0..world.nodes.len()).find(|node| world.history.is_written_by(*node));
        let data = primary.and_then(|node| world.nodes[node].disk.data.as_ref());
        if data.is_some_and(|it| it.switch_point(restore.timeline) != Some(restore.lsn)) {
            self.fail_recovery(
                world,
                &restore.member,
                "has not forked at the target of a restore that is done (P19)",
            );
        }
    }

    pub(super) fn check_restore_opening(&mut self, world: &World, epoch: Epoch) {
        let entry = world.truth.journal.iter().find(|it| it.epoch == epoch);
        if let Some(restore) = entry.and_then(|it| it.completed_restore())
            && world.truth.operations.restore().is_none()
        {
            self.fail_recovery(
                world,
                &restore.member,
                "serves the data of a restore that has failed (P19)",
            );
        }
    }

    pub(super) fn check_timeline_free(&mut self, world: &World, primary: &Primary) {
        if primary.kind == StartKind::Promotion && world.truth.is_timeline_taken(primary.timeline) {
            self.fail_recovery(
                world,
                &primary.node,
                "is promoted to a timeline of another history (P20)",
            );
        }
    }
}
