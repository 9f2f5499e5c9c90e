//! Applies the steps of a major upgrade (cutover, rollback), and derives each member's task from
//! the state.

use super::refusal::{Applied, Refusal};
use super::{ClusterState, Phase, Revoked};
use crate::command::Primary;
use crate::journal::{self, Cause, JournalEntry};
use crate::lineage::Lineage;
use crate::major_upgrade::{
    ComparisonRequest, CutoverProof, FormerData, IN_PLACE_TIMEOUT_MS, LostRollback, ShadowTask,
    Stage, Upgrade, UpgradeStep,
};
use crate::operation::{Change, Operation};
use crate::{Epoch, Level, MemberName, SystemIdentifier};

impl ClusterState {
    /// What the member `name` may do with its shadow (P14). `data` is the system identifier of its
    /// own data.
    ///
    /// A state that is still being replayed does not describe the directories. It is older than
    /// `adopted`, the highest epoch on the member's disk. A new Raft store has no such epoch, so
    /// `caught_up` ([`crate::decide::RaftFacts::caught_up`]) is checked too.
    pub fn shadow_task(
        &self,
        name: &MemberName,
        data: Option<SystemIdentifier>,
        adopted: Epoch,
        caught_up: bool,
    ) -> ShadowTask {
        let is_replayed = adopted > self.epoch || !caught_up;
        let has_primary = matches!(self.phase, Phase::Primary(_));
        if is_replayed || data.is_none() || data != self.system_identifier || !has_primary {
            return ShadowTask::Wait;
        }
        match self
            .upgrade
            .as_ref()
            .filter(|upgrade| upgrade.has_shadows())
        {
            Some(upgrade) if upgrade.subscriber == *name => ShadowTask::Subscriber,
            Some(upgrade) if !upgrade.rehearsal => ShadowTask::Follow,
            _ => ShadowTask::Remove,
        }
    }

    /// The major upgrade, if the primary is stopping or has stopped for its cutover.
    pub fn cutover_in_progress(&self) -> Option<&Upgrade> {
        let upgrade = self.upgrade.as_ref();
        upgrade.filter(|upgrade| upgrade.stage == Stage::Switching)
    }

    /// How long new connections wait for a primary, in milliseconds.
    pub fn hold_ms(&self) -> u64 {
        let converts = |upgrade: &Upgrade| upgrade.in_place && upgrade.is_live();
        match self.upgrade.as_ref().is_some_and(converts) {
            true => self.settings.proxy_hold_ms.max(IN_PLACE_TIMEOUT_MS),
            false => self.settings.proxy_hold_ms,
        }
    }
}

impl ClusterState {
    pub(super) fn upgrade_step(
        &mut self,
        at: u64,
        operation: &Operation,
        step: &UpgradeStep,
    ) -> Applied {
        let request = |rows| ComparisonRequest { index: at, rows };
        let next = match step {
            UpgradeStep::Begin {
                epoch,
                from,
                to,
                subscriber,
                in_place,
                rows,
                rehearsal,
                deferred,
                accepted,
            } => {
                self.expect_epoch(*epoch)?;
                self.expect_data_member(subscriber)?;
                let is_free = self.upgrade.is_none() && self.source.is_none();
                let record = self.primary().filter(|record| record.opened && is_free);
                let record = record.ok_or_else(|| self.out_of_phase("start a major upgrade"))?;
                Upgrade {
                    index: at,
                    serves: *from,
                    other: *to,
                    primary: record.node.clone(),
                    subscriber: subscriber.clone(),
                    in_place: *in_place,
                    stage: Stage::Preparing,
                    tries: 0,
                    former: None,
                    comparison: rows.map(request),
                    rehearsal: *rehearsal,
                    deferred: *deferred,
                    accepted: accepted.clone(),
                }
            }
            UpgradeStep::Proceed { index } => {
                let upgrade = self.expect_upgrade(*index, |it| it.deferred && it.is_live())?;
                Upgrade {
                    deferred: false,
                    comparison: upgrade.comparison.map(|it| request(it.rows)),
                    ..upgrade
                }
            }
            UpgradeStep::Cutover {
                index,
                epoch,
                deadline_ms,
                ..
            } => {
                let is_due =
                    |it: &Upgrade| it.stage == Stage::Preparing && !it.rehearsal && !it.deferred;
                let upgrade = self.expect_upgrade(*index, is_due)?;
                // Without a cutover proof the same primary continues, because only it has the
                // slots.
                self.begin_handover(at, *epoch, Some(&upgrade.primary), *deadline_ms)?;
                upgrade.with_stage(Stage::Switching)
            }
            UpgradeStep::Exchange {
                index,
                proof,
                waited_ms,
                ..
            } => {
                let upgrade = self.expect_upgrade(*index, |it| it.stage == Stage::Switching)?;
                self.apply_cutover(at, operation, upgrade, (proof, *waited_ms))?
            }
            UpgradeStep::Rollback {
                index,
                rows,
                accepted,
            } => {
                let is_open = |it: &Upgrade| it.stage == Stage::Switched && it.former.is_some();
                let upgrade = self.expect_upgrade(*index, is_open)?;
                Upgrade {
                    stage: Stage::Preparing,
                    tries: 0,
                    comparison: rows.map(request),
                    accepted: upgrade.accepted.with(accepted),
                    ..upgrade
                }
            }
            UpgradeStep::Accept { index } => {
                if self
                    .lost_rollback
                    .take_if(|it| it.index == *index)
                    .is_some()
                {
                    return Ok(());
                }
                let upgrade = self.expect_upgrade(*index, |it| it.stage == Stage::Switched)?;
                let why = format!("PostgreSQL {} was accepted", upgrade.serves);
                upgrade.with_stage(Stage::Ending { why })
            }
            UpgradeStep::Stay { index, .. } => {
                let upgrade =
                    self.expect_upgrade(*index, |it| it.is_live() && it.former.is_some())?;
                self.cancel_cutover(upgrade, Stage::Switched)
            }
            UpgradeStep::End { index, why } => {
                let upgrade = self.expect_upgrade(*index, Upgrade::is_live)?;
                self.record_lost_rollback(why);
                self.cancel_cutover(upgrade, Stage::Ending { why: why.clone() })
            }
            UpgradeStep::Done { index, .. } => {
                self.expect_upgrade(*index, |it| !it.is_live())?;
                self.upgrade = None;
                return Ok(());
            }
        };
        self.upgrade = Some(next);
        Ok(())
    }

    /// A pause may last for days, so the versions are compared again after it.
    pub(super) fn renew_comparison(&mut self, at: u64) {
        let upgrade = self
            .upgrade
            .as_mut()
            .filter(|it| it.stage == Stage::Preparing);
        if let Some(request) = upgrade.and_then(|it| it.comparison.as_mut()) {
            request.index = at;
        }
    }

    /// Below level 9, `accept` is an ordinary [`UpgradeStep::End`], and older members lack the field.
    fn record_lost_rollback(&mut self, why: &str) {
        let upgrade = self.upgrade.as_ref().filter(|it| it.former.is_some());
        if let Some(upgrade) = upgrade.filter(|_| self.level >= Level::V0_4) {
            self.lost_rollback = Some(LostRollback {
                index: upgrade.index,
                major: upgrade.other,
                why: why.to_owned(),
            });
        }
    }

    fn expect_upgrade(
        &self,
        index: u64,
        fits: impl Fn(&Upgrade) -> bool,
    ) -> Result<Upgrade, Refusal> {
        let upgrade = self.upgrade.clone();
        let upgrade = upgrade.filter(|upgrade| upgrade.index == index && fits(upgrade));
        upgrade.ok_or_else(|| self.out_of_phase("run this step of the major upgrade"))
    }

    /// Keeps the serving version, and cancels the handover that would stop its primary.
    fn cancel_cutover(&mut self, upgrade: Upgrade, stage: Stage) -> Upgrade {
        self.handover.take_if(|_| upgrade.stage == Stage::Switching);
        upgrade.with_stage(stage)
    }

    /// Makes the shadows the cluster's data, and begins an epoch whose primary is one of them.
    /// Returns the upgrade's next state.
    fn apply_cutover(
        &mut self,
        at: u64,
        operation: &Operation,
        upgrade: Upgrade,
        (proof, waited_ms): (&CutoverProof, u64),
    ) -> Result<Upgrade, Refusal> {
        let previous = match &self.phase {
            Phase::Revoked(revoked) if revoked.index == proof.revoke => revoked.previous.clone(),
            _ => None,
        };
        let (timeline, end) = proof.end;
        let is_meant = upgrade.former.as_ref().is_none_or(|former| {
            former.system_identifier == proof.system_identifier && former.lineage.head == timeline
        });
        let (Some(previous), Some(before), true) = (previous, self.system_identifier, is_meant)
        else {
            return Err(self.out_of_phase("perform this cutover"));
        };
        let is_last = upgrade.in_place || upgrade.former.is_some();
        let lineage = Lineage {
            // A timeline id is assigned only once, across both versions (P6).
            highest: self.lineage.highest.max(timeline),
            ..upgrade
                .former
                .map_or_else(|| Lineage::new(timeline), |former| former.lineage)
        };
        let former = FormerData {
            system_identifier: before,
            lineage: std::mem::replace(&mut self.lineage, lineage),
            end: proof.has.1,
            since: end,
        };
        self.system_identifier = Some(proof.system_identifier);
        self.given_up.insert(before);
        self.given_up.remove(&proof.system_identifier);
        self.major = Some(upgrade.other);
        self.cutover_end = Some(end);
        self.lost_rollback = None;
        self.epoch = self.epoch.next();
        let cause = Cause::VersionChanged {
            from: upgrade.serves,
            to: upgrade.other,
        };
        // The ending epoch had no primary, so operators see one change, timed from when the primary
        // stopped.
        let stopped = self.journal.pop();
        let mut steps = stopped
            .as_ref()
            .map(|entry| entry.steps.clone())
            .unwrap_or_default();
        let ms = steps
            .iter()
            .map(|step| step.ms)
            .max()
            .unwrap_or(0)
            .saturating_add(waited_ms);
        steps.push(journal::TimedStep {
            name: "sealed".to_owned(),
            ms,
        });
        let is_request = |it: &&Operation| {
            matches!(
                it.change,
                Change::Upgrade(
                    UpgradeStep::Begin { .. }
                        | UpgradeStep::Proceed { .. }
                        | UpgradeStep::Rollback { .. }
                )
            )
        };
        let requested = self
            .events
            .iter()
            .map(|event| &event.operation)
            .rfind(is_request);
        self.journal_push(JournalEntry {
            previous_primary: Some(previous.node.clone()),
            leader: stopped.and_then(|entry| entry.leader),
            by: requested.map(|operation| operation.by.clone()),
            steps,
            ..JournalEntry::new(self.epoch, cause.clone(), operation.at.clone())
        });
        self.phase = Phase::Revoked(Revoked {
            index: at,
            cause,
            // No position of the former data means anything here.
            previous: None,
            target: Some(upgrade.subscriber.clone()),
            reported_flush: None,
        });
        Ok(Upgrade {
            index: at,
            serves: upgrade.other,
            other: upgrade.serves,
            primary: upgrade.subscriber,
            subscriber: previous.node,
            in_place: upgrade.in_place,
            stage: Stage::Switched,
            tries: 0,
            former: (!is_last).then_some(former),
            comparison: None,
            rehearsal: false,
            deferred: false,
            accepted: upgrade.accepted,
        })
    }

    /// Updates the upgrade when a primary is named. The shadows are discarded if the slots that
    /// feed them are gone, or if they may have commits that were lost.
    pub(super) fn update_upgrade_for_primary(&mut self, primary: &Primary) {
        self.record_failed_cutover();
        // Only an operator who accepts the loss names a member that has less.
        self.cutover_end = self.cutover_end.map(|end| end.min(primary.lsn));
        let Some(upgrade) = self.upgrade.as_mut().filter(|it| it.has_shadows()) else {
            return;
        };
        if upgrade.primary != primary.node || primary.lost.is_some() {
            let why = format!(
                "{} became the primary, and lacks the slots from which PostgreSQL {} took its changes",
                primary.node, upgrade.other
            );
            upgrade.stage = Stage::Ending { why: why.clone() };
            self.record_lost_rollback(&why);
        }
    }

    /// Counts a failed cutover attempt: the primary did not stop in time, or continues on the same
    /// version.
    pub(super) fn record_failed_cutover(&mut self) {
        if let Some(upgrade) = self
            .upgrade
            .as_mut()
            .filter(|it| it.stage == Stage::Switching)
        {
            upgrade.stage = Stage::Preparing;
            upgrade.tries += 1;
        }
    }
}

impl Upgrade {
    fn with_stage(self, stage: Stage) -> Self {
        Self { stage, ..self }
    }
}
