//! Operators start, cancel, roll back or accept a major upgrade.

use pgha_core::major_upgrade::{AcceptedDifferences, RowCheck, Stage, UpgradeStep};
use pgha_core::operation::Change;
use pgha_core::{MemberKind, MemberName};
use rand::RngExt;

use crate::model::World;
use crate::model::event::Event;

/// The major version with which every cluster begins.
const FIRST_MAJOR: u32 = 15;

impl World {
    /// Requests a step that suits the upgrade's stage. For a new upgrade, `node` is the subscriber.
    pub(crate) fn request_upgrade_step(&mut self, node: usize) {
        let roll = self.rng.random_range(0..100);
        let step = match &self.truth.upgrade {
            None if self.nodes[node].kind == MemberKind::Witness => return,
            None => self.begin_upgrade_step(self.nodes[node].name.clone(), roll < 25),
            Some(upgrade) => {
                let (index, why) = (upgrade.index, "an operator ordered it".to_owned());
                match roll {
                    25.. if upgrade.deferred => UpgradeStep::Proceed { index },
                    0..5 => UpgradeStep::Accept { index },
                    5..10 => UpgradeStep::End { index, why },
                    10..25 => UpgradeStep::Stay { index, why },
                    25..40 => UpgradeStep::Rollback {
                        index,
                        rows: Some(RowCheck::SKIP),
                        accepted: AcceptedDifferences::default(),
                    },
                    40..75 => UpgradeStep::Rollback {
                        index,
                        rows: Some(RowCheck::DEFAULT),
                        accepted: AcceptedDifferences::default(),
                    },
                    _ => return,
                }
            }
        };
        self.propose_operation(Change::Upgrade(step));
    }

    /// The step that starts an upgrade to the next major version.
    pub(crate) fn begin_upgrade_step(&self, subscriber: MemberName, in_place: bool) -> UpgradeStep {
        let from = self.truth.major.unwrap_or(FIRST_MAJOR);
        UpgradeStep::Begin {
            epoch: self.truth.epoch,
            from,
            to: from + 1,
            subscriber,
            in_place,
            rows: (!in_place).then_some(RowCheck::DEFAULT),
            rehearsal: false,
            deferred: self.transcript.is_none() && self.seed % 5 == 1,
            accepted: AcceptedDifferences::default(),
        }
    }

    /// The change by which an operator accepts the serving version after the last fault. An upgrade
    /// in progress must finish on its own, unless it waits for a permanently broken member, or for
    /// the operator's request to cut over.
    pub(super) fn upgrade_acceptance(&self) -> Option<Change> {
        let upgrade = self.truth.upgrade.as_ref().filter(|it| it.is_live())?;
        let (index, why) = (upgrade.index, "an operator accepted it".to_owned());
        let is_due = upgrade.stage == Stage::Switched || self.broken_member.is_some();
        let step = match is_due {
            true => UpgradeStep::End { index, why },
            false if upgrade.deferred => UpgradeStep::Proceed { index },
            false => return None,
        };
        Some(Change::Upgrade(step))
    }

    /// May inject an extra fault, since a cutover is too short for planned faults to hit it.
    pub(crate) fn inject_cutover_fault(&mut self) {
        if self.fault_chance(35) {
            let kinds = &self.profile.kinds;
            let fault = kinds[self.rng.random_range(0..kinds.len())];
            let at = self.now + self.random_delay(0, 600);
            self.queue.push(at, Event::Fault(fault));
        }
    }
}
