//! Checks what operations report against what happened on the members (P17).

use std::collections::BTreeMap;

use pgha_core::decide::Action;
use pgha_core::invariant::{Effects, Violation, check_no_conflict, check_step_effect};
use pgha_core::operation::{Attempt, Record, Transition, Update};
use pgha_core::{ClusterState, Epoch, MemberName, OperationId};

use crate::checkers::Checkers;
use crate::model::World;

pub(super) type EffectsByOperation = BTreeMap<(OperationId, MemberName), Effects>;

impl Checkers {
    pub(super) fn note_effect(&mut self, world: &World, node: usize, note: fn(&mut Effects)) {
        for record in world.truth.operations.running() {
            let key = (record.id.clone(), world.nodes[node].name.clone());
            note(self.effects.entry(key).or_default());
        }
    }

    pub(super) fn note_start(&mut self, world: &World, node: usize, action: &Action) {
        if matches!(
            action,
            Action::StartStandby { .. } | Action::StartAttached(_) | Action::StartPrimary(_)
        ) {
            self.note_effect(world, node, |it| it.restarted = true);
        }
    }

    pub(super) fn check_update(&mut self, world: &World, update: &Update, before: &ClusterState) {
        self.check(world, check_no_conflict(&world.truth.operations));
        let Some(record) = world.truth.operations.get(&update.id) else {
            return;
        };
        if let Some(outcome) = &record.outcome {
            self.count(&format!("outcome of {}: {}", record.kind, outcome.kind));
        }
        self.check_restore_outcome(world, record);
        let Transition::Finish(_, epoch) = update.transition else {
            return;
        };
        let effects = |name: &MemberName| Effects {
            runs: world
                .index_of(name)
                .is_some_and(|node| world.nodes[node].postgres.is_some()),
            ..self
                .effects
                .get(&(record.id.clone(), name.clone()))
                .copied()
                .unwrap_or_default()
        };
        self.check(world, check_step_effect(record, effects));
        if let Some((record, epoch)) = before.operations.get(&update.id).zip(epoch) {
            self.check_slots_kept(world, record, epoch);
        }
    }

    /// After a switchover that is done, the new primary has the slots, and has created none.
    fn check_slots_kept(&mut self, world: &World, record: &Record, epoch: Epoch) {
        let Some(Attempt::Handover { slots, .. }) =
            record.attempt.as_ref().filter(|_| !record.allow_slot_loss)
        else {
            return;
        };
        let primary = world.truth.primary().filter(|it| it.epoch == epoch);
        let node = primary.and_then(|it| Some(&world.nodes[world.index_of(&it.node)?]));
        let sidecar = node.and_then(|it| it.sidecar.as_ref());
        let data = node.and_then(|it| it.disk.data.as_ref());
        for slot in slots {
            self.count("switchover with a slot");
            if sidecar.is_some_and(|it| it.local.run.slots_made.contains_key(slot))
                || data.is_some_and(|it| !it.declared.contains_key(slot))
            {
                self.fail(
                    world,
                    Violation::FalseOutcome {
                        operation: record.title.clone(),
                        what: format!("lost slot {slot}"),
                    },
                );
            }
        }
    }
}
