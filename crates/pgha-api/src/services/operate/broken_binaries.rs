//! Restarts the members whose running PostgreSQL a package upgrade has broken. A plain server's package
//! restarts it too.

use std::time::Duration;

use pgha_core::report::MemberReport;
use pgha_health::drift;
use pgha_health::tasks::BROKEN_BINARIES;
use pgha_proto::v1;
use pgha_runtime::tick;
use tokio::time::sleep;

use super::{OperateService, rolling_restart};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Lets a refusal's cause pass, and the reports of restarted members arrive.
const RETRY_DELAY: Duration = Duration::from_secs(10);

impl OperateService {
    /// Runs on every member, and acts on the primary, which knows its unlogged tables.
    pub async fn restart_broken_members(self) {
        loop {
            tick::next(POLL_INTERVAL).await;
            let members = self.broken_members();
            let (findings, step) = (
                &self.context.node.findings,
                "restart after a package upgrade",
            );
            if members.is_empty() {
                findings.attempted_minor(step, None::<String>);
                continue;
            }
            findings.attempted_minor(step, self.restart(members).await.err());
            sleep(RETRY_DELAY).await;
        }
    }

    fn broken_members(&self) -> Vec<String> {
        let node = &self.context.node;
        let Some(joined) = node.joined().filter(|_| self.context.gate.is_open()) else {
            return Vec::new();
        };
        joined.with_view(|view| {
            let is_broken = |report: &&MemberReport| {
                report.findings.contains_key(BROKEN_BINARIES)
                    && !report.restart_values.is_empty()
                    && view.reachable(&report.name).is_ok()
            };
            let reports = view.reports.iter().copied().filter(is_broken);
            let names = reports.map(|report| report.name.to_string());
            names.filter(|_| !view.state.paused).collect()
        })
    }

    async fn restart(&self, members: Vec<String>) -> Result<(), String> {
        let request = |in_place, dry_run| v1::RollingRestartRequest {
            by: "pgha, after a package upgrade".to_owned(),
            members: members.clone(),
            in_place,
            dry_run,
            ..v1::RollingRestartRequest::default()
        };
        let start = |in_place, dry_run| rolling_restart::start(self, request(in_place, dry_run));
        let is_lossless = drift::unlogged_tables(&self.features.health, true).await;
        let in_place = !matches!(is_lossless, Ok(None)) || start(false, true).await.is_err();
        // Every refusal of a real request is recorded as an operation.
        for dry_run in [true, false] {
            let started = start(in_place, dry_run).await;
            started.map_err(|status| status.message().to_owned())?;
        }
        Ok(())
    }
}
