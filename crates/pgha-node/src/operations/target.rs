//! Checks the target of a switchover or manual failover. A refusal gives the reason and a hint in
//! one line.

use pgha_core::report::{MemberReport, MemberState, Role};
use pgha_core::{ClusterState, Lsn, Member, MemberName};

use crate::peers::LatestReports;
use crate::rpc::{RefusalCode, Refused};

const OTHER_MEMBER: &str = "choose a different member";

/// The members that an operator may choose to replace `primary`.
pub struct Targets<'a> {
    pub state: &'a ClusterState,
    pub reports: &'a LatestReports,
    pub primary: Option<&'a MemberName>,
}

impl Targets<'_> {
    /// Accepts a reachable data member that is not the primary. That is enough for a failover,
    /// which checks the rest from the members' reports.
    pub fn check_reachable(&self, target: &MemberName) -> Result<&MemberReport, Refused> {
        let member = self.data_member(target)?;
        if Some(target) == self.primary {
            let text = format!(
                "{target} is already the primary: {}",
                self.alternatives_hint()
            );
            return Err(Refused::because(RefusalCode::IsPrimary, text));
        }
        self.reports.report(target).ok_or_else(|| {
            let address = &member.addresses.raft;
            let text = format!(
                "{target} is unreachable at {address}: check that pgha is running there and that \
                 the port is reachable"
            );
            Refused::because(RefusalCode::Unreachable, text).with_alternative(OTHER_MEMBER)
        })
    }

    /// Accepts a replica that can take over without data loss or a long wait. The LSN is the
    /// position that the primary has reported to its grantors.
    pub fn check_ready(
        &self,
        target: &MemberName,
        reported_lsn: Option<Lsn>,
    ) -> Result<(), Refused> {
        let report = self.check_reachable(target)?;
        let member = self.state.members.get(target);
        if let Some(why) = member.and_then(Member::no_failover_reason) {
            let text =
                format!("{target} is not eligible for promotion because {why}: make it eligible");
            return Err(
                Refused::because(RefusalCode::NotEligible, text).with_alternative(OTHER_MEMBER)
            );
        }
        let corrupt = report
            .integrity
            .corruption
            .map(|_| "it has corrupt pages".to_owned());
        if let Some(why) = report.promotion_blocker().or(corrupt) {
            let text = format!("{target} cannot be promoted because {why}");
            return Err(
                Refused::because(RefusalCode::NotEligible, text).with_alternative(OTHER_MEMBER)
            );
        }
        if report.role != Role::Replica || report.state != MemberState::Streaming {
            let why = report.reason.map_or("", |reason| reason.code());
            let state = format!("{} {} {why}", report.role, report.state);
            let state = state.trim_end();
            let text = format!(
                "{target} is not a streaming replica ({state}): wait until it is streaming"
            );
            return Err(
                Refused::because(RefusalCode::NotStreaming, text).with_alternative(OTHER_MEMBER)
            );
        }
        if let Some(cloner) = self.member_cloning_from(target) {
            let text = format!(
                "{cloner} is cloning from {target}, and a primary change would interrupt the \
                 clone: wait until {cloner} is streaming"
            );
            return Err(
                Refused::because(RefusalCode::BeingCopied, text).with_alternative(OTHER_MEMBER)
            );
        }
        let primary = self
            .primary
            .and_then(|primary| self.reports.report(primary));
        let end = primary.and_then(|report| report.received).max(reported_lsn);
        let end = end.unwrap_or_default();
        let lag = report.replayed.unwrap_or_default().bytes_behind(end);
        let max = self.state.settings.max_lag_on_failover;
        if lag > max {
            let text = format!(
                "{target} is {lag} bytes behind, more than max_lag_on_failover ({max}): wait until it has caught up"
            );
            return Err(
                Refused::because(RefusalCode::LagTooHigh, text).with_alternative(OTHER_MEMBER)
            );
        }
        Ok(())
    }

    /// The member that is cloning `target`, if any.
    fn member_cloning_from(&self, target: &MemberName) -> Option<&MemberName> {
        let is_cloning = |name: &&MemberName| {
            let report = self.reports.report(name);
            report.is_some_and(|report| report.clones_from.as_ref() == Some(target))
        };
        self.state
            .data_members()
            .map(|(name, _)| name)
            .find(is_cloning)
    }

    /// Succeeds if any replica is ready. Otherwise the error has the reason for each.
    pub fn check_any_ready(&self, reported_lsn: Option<Lsn>) -> Result<(), Refused> {
        let others = self.state.data_members().map(|(name, _)| name);
        let mut refusals = Vec::new();
        for name in others.filter(|name| Some(*name) != self.primary) {
            match self.check_ready(name, reported_lsn) {
                Ok(()) => return Ok(()),
                Err(refusal) => refusals.push(refusal.to_string()),
            }
        }
        let text = match refusals.is_empty() {
            true => {
                "there is no replica to promote: the cluster has only one data member".to_owned()
            }
            false => format!("no replica can be promoted: {}", refusals.join("; ")),
        };
        Err(Refused::because(RefusalCode::NoReplica, text))
    }

    fn data_member(&self, target: &MemberName) -> Result<&Member, Refused> {
        let others = self.alternatives_hint();
        match self.state.members.get(target) {
            Some(member) if member.has_data() => Ok(member),
            Some(_) => {
                let text = format!("{target} is a witness and has no data: {others}");
                Err(Refused::because(RefusalCode::Witness, text))
            }
            None => {
                let cluster = &self.state.cluster;
                let text = format!("{target} is not a member of cluster {cluster}: {others}");
                Err(Refused::because(RefusalCode::UnknownMember, text))
            }
        }
    }

    /// A hint that lists the other data members, if there are any.
    fn alternatives_hint(&self) -> String {
        let names = self.state.data_members().map(|(name, _)| name);
        let names = names.filter(|name| Some(*name) != self.primary);
        let names: Vec<&str> = names.map(MemberName::as_str).collect();
        match &names[..] {
            [] => "the cluster has no other data member".to_owned(),
            names => format!("specify a data member ({})", names.join(", ")),
        }
    }
}
