//! Checks the target of a switchover or manual failover. A refusal gives the reason and a hint in
//! one line.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::view::View;
use crate::operation::{Attempt, Obstacle, RefusalCode};
use crate::report::{MemberReport, MemberState, Role};
use crate::state::PrimaryRecord;
use crate::takeover::Eligibility;
use crate::{Lsn, Member, MemberName};

impl View<'_> {
    /// Accepts a reachable data member that is not the primary. That is enough for a failover,
    /// which checks the rest from the members' reports.
    pub fn check_target(&self, target: &MemberName) -> Result<&MemberReport, Obstacle> {
        self.data_member(target)?;
        // While the cluster is paused, a failover also restarts a primary that has exited.
        let has_exited = self.state.paused && self.serving_primary().is_err();
        if Some(target) == self.primary() && !has_exited {
            let text = format!(
                "{target} is already the primary: {}",
                self.alternatives_hint()
            );
            return Err(Obstacle::new(RefusalCode::IsPrimary, text));
        }
        self.reachable(target)
    }

    /// Accepts a replica that can take over without data loss or a long wait. The LSN is the
    /// position that the primary has reported to its grantors.
    pub fn check_ready(
        &self,
        target: &MemberName,
        reported_lsn: Option<Lsn>,
    ) -> Result<(), Obstacle> {
        let report = self.check_target(target)?;
        let refusal = match self.state.eligibility(report) {
            Eligibility::Excluded(why) => Some(format!(
                "is not eligible for promotion because {why}: make it eligible"
            )),
            Eligibility::Unfit(why) => Some(format!("cannot be promoted because {why}")),
            // An operator may choose an impaired member, but not spread its corruption.
            Eligibility::Impaired(why) if report.integrity.corruption.is_some() => {
                Some(format!("cannot be promoted because {why}"))
            }
            Eligibility::Impaired(_) | Eligibility::Fit => None,
        };
        if let Some(refusal) = refusal {
            return Err(Obstacle::new(
                RefusalCode::NotEligible,
                format!("{target} {refusal}"),
            ));
        }
        if report.role != Role::Replica || report.state != MemberState::Streaming {
            let why = report.reason.map_or("", |reason| reason.code());
            let state = format!("{} {} {why}", report.role, report.state);
            let state = state.trim_end();
            let text = format!(
                "{target} is not a streaming replica ({state}): wait until it is streaming"
            );
            return Err(Obstacle::new(RefusalCode::NotStreaming, text));
        }
        if let Some(cloner) = self.member_cloning_from(target) {
            let text = format!(
                "{cloner} is cloning from {target}, and a primary change would interrupt the \
                 clone: wait until {cloner} is streaming"
            );
            return Err(Obstacle::new(RefusalCode::BeingCopied, text));
        }
        let primary = self.primary().and_then(|primary| self.report(primary));
        let end = primary.and_then(|report| report.received).max(reported_lsn);
        let end = end.unwrap_or_default();
        let lag = report.replayed.unwrap_or_default().bytes_behind(end);
        // The replica's position can be a second older than the primary's.
        let lag = report.lag.map_or(lag, |measured| measured.min(lag));
        let max = self.state.settings.max_lag_on_failover;
        if lag > max {
            let text = format!(
                "{target} is {lag} bytes behind, more than max_lag_on_failover ({max}): wait until it has caught up"
            );
            return Err(Obstacle::new(RefusalCode::LagTooHigh, text));
        }
        Ok(())
    }

    /// Refuses a failover without data loss that the election would refuse only after it has fenced a
    /// serving primary.
    pub fn check_failover_lag(&self, target: &MemberReport) -> Result<(), Obstacle> {
        let Ok(primary) = self.serving_primary() else {
            return Ok(());
        };
        // With synchronous standbys, the primary's own WAL may be unconfirmed, and theirs may not be lost.
        let is_guaranteed = self.state.guaranteed_sets().is_some();
        let others = self.reports.iter().filter(|it| {
            it.timeline == Some(primary.timeline) && !(is_guaranteed && it.name == primary.node)
        });
        let end = others.filter_map(|it| it.received).max();
        let Some((own, end)) = target.received.zip(end) else {
            return Ok(());
        };
        // Reports are up to a second apart.
        let lag = own.bytes_behind(end).min(target.lag.unwrap_or(u64::MAX));
        let max = match is_guaranteed && target.state != MemberState::Streaming {
            true => 0,
            false => self.state.settings.max_lag_on_failover,
        };
        if lag <= max {
            return Ok(());
        }
        let text = format!(
            "{} lacks {lag} bytes of WAL, so {} stays primary: wait until it has caught up, or add \
             --allow-data-loss",
            target.name, primary.node
        );
        Err(Obstacle::new(RefusalCode::LagTooHigh, text))
    }

    /// The member that is cloning `target`, if any.
    fn member_cloning_from(&self, target: &MemberName) -> Option<&MemberName> {
        let is_cloning = |name: &&MemberName| {
            let report = self.report(name);
            report.is_some_and(|report| report.clones_from.as_ref() == Some(target))
        };
        self.state
            .data_members()
            .map(|(name, _)| name)
            .find(is_cloning)
    }

    /// The declared slots that a change of primary could lose.
    pub fn needed_slots(&self) -> BTreeSet<String> {
        let primary = self.primary().and_then(|name| self.report(name));
        primary
            .map(|report| report.evidence.needed_slots.clone())
            .unwrap_or_default()
    }

    /// Accepts a member that has a usable copy of each declared slot.
    pub fn check_slots(&self, target: &MemberName) -> Result<(), Obstacle> {
        let (needed, report) = (self.needed_slots(), self.reachable(target)?);
        // What a copy was worth under an earlier primary proves nothing.
        let outdated = needed.first().filter(|_| report.adopted < self.state.epoch);
        let Some(slot) = outdated.or_else(|| report.missing_slot(&needed)) else {
            return Ok(());
        };
        let text = format!(
            "{target} has no usable copy of slot {slot}, so its consumer would miss changes: let \
             the consumer catch up and check `pgha-ctl doctor`, or use --allow-slot-loss"
        );
        Err(Obstacle::new(RefusalCode::SlotNotReady, text))
    }

    /// Whether `target`, or else any replica, is not streaming only because it restarts for the copy
    /// of a slot. A switchover waits for that.
    pub fn is_loading_slot_copy(&self, target: Option<&MemberName>) -> bool {
        let mut candidates = self
            .reports
            .iter()
            .filter(|it| target.is_none_or(|name| it.name == *name));
        candidates.any(|it| it.state != MemberState::Streaming && it.expects_restart())
    }

    /// The target for a handover that must not be refused: `None` if any replica will do, and an
    /// error if the ready replicas all lack a slot.
    pub fn slot_keeper(&self) -> Result<Option<&MemberName>, Obstacle> {
        if self.needed_slots().is_empty() {
            return Ok(None);
        }
        if let Err(why) = self.check_successor(None, false, None) {
            return if why.code == RefusalCode::SlotNotReady {
                Err(why)
            } else {
                Ok(None)
            };
        }
        let members = self.state.data_members();
        let eligible = members.filter(|(name, it)| {
            Some(*name) != self.primary() && it.no_failover_reason().is_none()
        });
        let (keepers, others): (Vec<_>, Vec<_>) =
            eligible.partition(|(name, _)| self.check_successor(Some(name), false, None).is_ok());
        let best = keepers.into_iter().max_by_key(|(name, member)| {
            (
                self.report(name).map(|it| Reverse(it.readiness)),
                member.priority,
            )
        });
        Ok(best.filter(|_| !others.is_empty()).map(|(name, _)| name))
    }

    /// What an operation remembers when `primary` begins to hand over.
    pub fn handover_attempt(&self, primary: &PrimaryRecord, to: Option<&MemberName>) -> Attempt {
        let is_in_place = to == Some(&primary.node);
        Attempt::Handover {
            epoch: primary.epoch,
            from: primary.node.clone(),
            slots: if is_in_place {
                BTreeSet::new()
            } else {
                self.needed_slots()
            },
        }
    }

    /// Accepts a switchover to `target`, or else to any replica. The error then has the reason for
    /// each.
    pub fn check_successor(
        &self,
        target: Option<&MemberName>,
        allow_slot_loss: bool,
        reported_lsn: Option<Lsn>,
    ) -> Result<(), Obstacle> {
        if let Some(upgrade) = self.state.upgrade.as_ref().filter(|it| it.has_shadows()) {
            let text = format!(
                "a major upgrade is in progress, and PostgreSQL {} can replicate only from the \
                 current primary: run `pgha-ctl upgrade postgres accept` or `cancel` first",
                upgrade.other
            );
            return Err(Obstacle::new(RefusalCode::NotPossible, text));
        }
        let check = |name| {
            self.check_ready(name, reported_lsn)?;
            if allow_slot_loss {
                Ok(())
            } else {
                self.check_slots(name)
            }
        };
        if let Some(target) = target {
            return check(target);
        }
        let others = self.state.data_members().map(|(name, _)| name);
        let mut refusals = Vec::new();
        for name in others.filter(|name| Some(*name) != self.primary()) {
            match check(name) {
                Ok(()) => return Ok(()),
                Err(refusal) => refusals.push(refusal),
            }
        }
        if let Some(nearest) = refusals
            .iter()
            .find(|it| it.code == RefusalCode::SlotNotReady)
        {
            return Err(nearest.clone());
        }
        let refusals: Vec<_> = refusals.into_iter().map(|it| it.text).collect();
        let text = match refusals.is_empty() {
            true => {
                "there is no replica to promote: the cluster has only one data member".to_owned()
            }
            false => format!("no replica can be promoted: {}", refusals.join("; ")),
        };
        Err(Obstacle::new(RefusalCode::NoReplica, text))
    }

    fn data_member(&self, target: &MemberName) -> Result<&Member, Obstacle> {
        let others = self.alternatives_hint();
        match self.state.members.get(target) {
            Some(member) if member.has_data() => Ok(member),
            Some(_) => {
                let text = format!("{target} is a witness and has no data: {others}");
                Err(Obstacle::new(RefusalCode::Witness, text))
            }
            None => {
                let cluster = &self.state.cluster;
                let text = format!("{target} is not a member of cluster {cluster}: {others}");
                Err(Obstacle::new(RefusalCode::UnknownMember, text))
            }
        }
    }

    /// A hint that lists the other data members, if there are any.
    fn alternatives_hint(&self) -> String {
        let names = self.state.data_members().map(|(name, _)| name);
        let names = names.filter(|name| Some(*name) != self.primary());
        let names: Vec<&str> = names.map(MemberName::as_str).collect();
        match &names[..] {
            [] => "the cluster has no other data member".to_owned(),
            names => format!("specify a data member ({})", names.join(", ")),
        }
    }
}
