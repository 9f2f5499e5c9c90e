//! Whether each data member could take over, and what a change of primary would empty.

use std::collections::BTreeMap;
use std::sync::Arc;

use pgha_core::MemberName;
use pgha_core::profile::Readiness;
use pgha_proto::v1;

use super::{CheckStatus, Findings, examine};
use crate::HealthMonitor;
use crate::drift::unlogged_tables;

/// What the members answered.
#[derive(Default)]
pub(super) struct Takeover {
    examined: BTreeMap<MemberName, v1::ExamineReply>,
    unlogged: Option<String>,
}

impl Takeover {
    pub(super) async fn probe(monitor: &Arc<HealthMonitor>) -> Self {
        let (examined, unlogged) = tokio::join!(
            examine::all_members(monitor, None),
            unlogged_tables(monitor, false)
        );
        Self {
            examined,
            unlogged: unlogged.ok().flatten(),
        }
    }

    pub(super) fn check(&self, monitor: &HealthMonitor, findings: &mut Findings) {
        let Some(joined) = monitor.node.joined() else {
            return;
        };
        let reports = joined.latest_reports();
        self.check_with(|name| Some(reports.report(name)?.readiness), findings);
    }

    /// A member that is silent or not ready has a finding of its own already.
    fn check_with(
        &self,
        readiness: impl Fn(&MemberName) -> Option<Readiness>,
        findings: &mut Findings,
    ) {
        let mut is_good = !self.examined.is_empty();
        for (name, found) in &self.examined {
            let check = format!("takeover by {name}");
            for text in &found.obstacles {
                let hint = "fix this before the next failover: this member would fail to be promoted or to restart";
                findings.add(CheckStatus::Problem, &check, text, hint);
            }
            if !found.tried && readiness(name).is_some() {
                let text = "unknown: the trial start of PostgreSQL did not finish in time";
                findings.add(
                    CheckStatus::Warning,
                    &check,
                    text,
                    "check the member's load and disks, then run `pgha-ctl doctor` again",
                );
            }
            is_good &= found.tried
                && found.obstacles.is_empty()
                && readiness(name) == Some(Readiness::Ready);
        }
        let good = "no known problem prevents any data member from being promoted";
        findings.check("takeover", is_good.then_some(good), None);
        findings.check("unlogged tables", self.unlogged.as_deref(), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_was_checked_passes() {
        let levels = |tried, readiness| {
            let reply = v1::ExamineReply {
                tried,
                ..Default::default()
            };
            let takeover = Takeover {
                examined: [("n1".into(), reply)].into(),
                unlogged: None,
            };
            let mut findings = Findings::default();
            takeover.check_with(|_| readiness, &mut findings);
            Vec::from_iter(findings.0.into_iter().map(|it| it.level))
        };
        assert_eq!(levels(true, Some(Readiness::Ready)), ["ok"]);
        assert_eq!(levels(false, Some(Readiness::Ready)), ["warning"]);
        assert!(levels(true, Some(Readiness::Differs)).is_empty());
        assert!(levels(false, None).is_empty());
    }
}
