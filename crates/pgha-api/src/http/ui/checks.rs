//! The findings of `pgha-ctl doctor` for the web UI. They are cached for all browsers, because the
//! checks query every member and each does a trial start of PostgreSQL.

use std::sync::Arc;
use std::time::{Duration, Instant};

use pgha_health::{HealthMonitor, doctor};
use pgha_proto::v1::Finding;
use serde::Serialize;

use crate::http::metrics::cached::{CachePolicy, Cached, Source};

const CACHE_POLICY: CachePolicy = CachePolicy {
    fresh_for: Duration::from_secs(60),
    // The web UI polls again shortly.
    wait_timeout: Duration::ZERO,
    // If the web UI has not been open for a while, old findings may no longer apply.
    max_age: Duration::from_secs(120),
};

/// Runs the checks.
pub(super) struct Checks(Arc<HealthMonitor>);

impl Source for Checks {
    /// When they were run, and what they found.
    type Value = (Instant, Vec<Finding>);

    async fn fetch(&mut self) -> Self::Value {
        let found = doctor::doctor(&self.0).await.findings;
        (Instant::now(), found)
    }
}

impl Checks {
    pub(super) fn cached(monitor: &Arc<HealthMonitor>) -> Cached<Self> {
        Cached::new(Self(Arc::clone(monitor)), CACHE_POLICY)
    }
}

/// What the last run found.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct CheckSummary {
    /// Seconds since that run.
    pub(super) age_s: u64,
    /// How many checks passed.
    pub(super) fine: usize,
    /// How many checks ran.
    total: usize,
    /// The findings of the checks that did not pass.
    pub(super) findings: Vec<Finding>,
}

impl CheckSummary {
    /// The last run's result, or `None` if it has expired. Starts a new run if the result is stale.
    pub(super) async fn latest(checks: &Cached<Checks>) -> Option<Self> {
        let last = checks.read().await?;
        Some(Self::of(last.0.elapsed(), &last.1))
    }

    fn of(age: Duration, findings: &[Finding]) -> Self {
        let wrong = findings.iter().filter(|found| found.level != "ok");
        Self {
            age_s: age.as_secs(),
            total: findings.len(),
            fine: findings.len() - wrong.clone().count(),
            findings: wrong
                .filter(|found| !is_shown_live(found))
                .cloned()
                .collect(),
        }
    }
}

/// Whether the web UI already shows this finding from live data.
fn is_shown_live(finding: &Finding) -> bool {
    let check = finding.check.as_str();
    // For example `pooler on n1`. Members report their findings themselves, but backup problems
    // only to `doctor`.
    let is_reported = check.contains(" on ") && !check.starts_with("backup ");
    matches!(check, "formation" | "quorum" | "primary")
        || check.starts_with("member ")
        || is_reported
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_that_the_web_ui_shows_live_are_omitted() {
        let found = |level: &str, check: &str| Finding {
            level: level.to_owned(),
            check: check.to_owned(),
            text: String::new(),
            way_out: String::new(),
        };
        let findings = vec![
            found("ok", "P1"),
            found("ok", "member n1"),
            found("problem", "quorum"),
            found("problem", "member n2"),
            found("problem", "pooler on n2"),
            found("warning", "voters"),
            found("problem", "backup wal on n1"),
        ];
        let expected = CheckSummary {
            age_s: 7,
            fine: 2,
            total: 7,
            findings: vec![
                found("warning", "voters"),
                found("problem", "backup wal on n1"),
            ],
        };
        assert_eq!(
            CheckSummary::of(Duration::from_secs(7), &findings),
            expected
        );
    }
}
