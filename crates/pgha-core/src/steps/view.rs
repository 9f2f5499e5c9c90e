//! The cluster as an operation sees it.

use crate::operation::{Attempt, Lock, Obstacle, Record, RefusalCode, Step};
use crate::report::{MemberReport, MemberState, OperationEvidence, Role, state_label};
use crate::state::PrimaryRecord;
use crate::{ClusterState, MemberName, Reason};

/// The replicated state, and the reports of the members that answer.
pub struct View<'a> {
    /// The replicated state.
    pub state: &'a ClusterState,
    /// The reports.
    pub reports: Vec<&'a MemberReport>,
}

impl View<'_> {
    /// The report of a member that answers.
    pub fn report(&self, name: &MemberName) -> Option<&MemberReport> {
        self.reports
            .iter()
            .copied()
            .find(|report| report.name == *name)
    }

    /// Whether the member is, or may be, out of service on purpose.
    pub fn is_in_maintenance(&self, name: &MemberName) -> bool {
        let tags = self.state.members.get(name).map(|it| &it.tags);
        // A deferred upgrade may wait for days, and a backup takes no member out of service.
        let affects = |record: &Record| {
            !matches!(record.step(), Some(Step::AwaitUpgrade(_)))
                && record.locks.iter().any(|lock| match lock {
                    Lock::Member(member) => member == name,
                    Lock::Primary => Some(name) == self.primary(),
                    _ => false,
                })
        };
        let is_copying = |report: &MemberReport| {
            use Reason::{Cloning, Rewinding, WaitingToClone};
            matches!(report.reason, Some(Cloning | Rewinding | WaitingToClone))
        };
        tags.is_some_and(|it| it.drained || it.stopped)
            || self.state.operations.running().any(affects)
            || self.report(name).is_some_and(is_copying)
    }

    /// Whether an operation is moving or restarting the primary.
    pub fn is_handing_over(&self) -> bool {
        let mut running = self.state.operations.running();
        running.any(|it| matches!(it.attempt, Some(Attempt::Handover { .. })))
    }

    /// The named primary, opened or not.
    pub fn primary(&self) -> Option<&MemberName> {
        self.state.primary().map(|record| &record.node)
    }

    /// The primary, if it accepts writes.
    pub fn serving_primary(&self) -> Result<&PrimaryRecord, Obstacle> {
        let refusal = |text: String| Obstacle::new(RefusalCode::NoPrimary, text);
        let opened = self.state.primary().filter(|record| record.opened);
        match opened.map(|record| (record, self.reachable(&record.node))) {
            Some((record, Ok(report))) if report.gate_open == Some(record.epoch) => Ok(record),
            Some((_, Err(why))) => Err(refusal(format!("the primary {}", why.text))),
            Some((_, Ok(_))) | None => Err(refusal(
                "no member is accepting writes: see `pgha-ctl status`".to_owned(),
            )),
        }
    }

    /// The member's report, or a hint.
    pub fn reachable(&self, name: &MemberName) -> Result<&MemberReport, Obstacle> {
        let Some(member) = self.state.members.get(name) else {
            let text = format!("{name} is not a member of cluster {}", self.state.cluster);
            return Err(Obstacle::new(RefusalCode::UnknownMember, text));
        };
        self.report(name).ok_or_else(|| {
            let text = format!(
                "{name} is unreachable at {}: check that pgha is running there and that the port \
                 is reachable",
                member.addresses.raft
            );
            Obstacle::new(RefusalCode::Unreachable, text)
        })
    }

    /// A report that the member made after it had applied the update at Raft index `version`.
    pub(super) fn report_since(
        &self,
        name: &MemberName,
        version: u64,
    ) -> Result<(&MemberReport, &OperationEvidence), Obstacle> {
        let report = self.reachable(name)?;
        let evidence = (report.evidence.index >= version).then_some(&report.evidence);
        let behind = || {
            Obstacle::new(
                RefusalCode::Unavailable,
                format!("{name} has not responded to the request"),
            )
        };
        Ok((report, evidence.ok_or_else(behind)?))
    }

    /// Whether the member accepts writes, or follows its upstream.
    pub fn is_serving(&self, report: &MemberReport) -> bool {
        match report.role {
            Role::Primary => {
                report.state == MemberState::Running
                    && self
                        .serving_primary()
                        .is_ok_and(|it| it.node == report.name)
            }
            Role::Replica => report.is_following() && report.adopted >= self.state.epoch,
            Role::None | Role::Witness => false,
        }
    }
}

/// A member's state as a sentence.
pub(super) fn describe(report: &MemberReport) -> String {
    let state = report.state.to_string();
    let state = state_label(&report.role.to_string(), &state);
    match report
        .detail
        .as_deref()
        .or_else(|| Some(report.reason?.sentence()))
    {
        Some(why) => format!("{} is {state}: {why}", report.name),
        None => format!("{} is {state}", report.name),
    }
}
