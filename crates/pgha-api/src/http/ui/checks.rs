//! What `pgha-ctl doctor` finds, for the page. Its checks ask every member, and each tries whether its PostgreSQL would
//! start: too much for each reload of each browser, so one run serves all of them for a while.

use std::sync::Arc;
use std::time::{Duration, Instant};

use pgha_health::{HealthMonitor, doctor};
use pgha_proto::v1::Finding;
use serde::Serialize;

use crate::http::metrics::cached::{Cached, Source, Times};

const TIMES: Times = Times {
    fresh: Duration::from_secs(60),
    // The page comes again in a moment.
    wait_max: Duration::ZERO,
    // No page was open for a while: what was wrong then need not be now.
    kept: Duration::from_secs(120),
};

/// Runs the checks.
pub(super) struct Checks(Arc<HealthMonitor>);

impl Source for Checks {
    /// When they were run, and what they found.
    type Answer = (Instant, Vec<Finding>);

    async fn answer(&mut self) -> Self::Answer {
        let found = doctor::doctor(&self.0).await.findings;
        (Instant::now(), found)
    }
}

impl Checks {
    pub(super) fn of(monitor: &Arc<HealthMonitor>) -> Cached<Self> {
        Cached::new(Self(Arc::clone(monitor)), TIMES)
    }
}

/// What the last run found.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Checked {
    /// Seconds since then.
    pub(super) age_s: u64,
    /// How many checks found nothing.
    pub(super) fine: usize,
    /// What the others found.
    pub(super) findings: Vec<Finding>,
}

impl Checked {
    /// None where the last run is long ago. The next one begins where that is too old.
    pub(super) async fn latest(checks: &Cached<Checks>) -> Option<Self> {
        let last = checks.read().await?;
        Some(Self::of(last.0.elapsed(), &last.1))
    }

    fn of(age: Duration, findings: &[Finding]) -> Self {
        let wrong = findings.iter().filter(|found| found.level != "ok");
        Self {
            age_s: age.as_secs(),
            fine: findings.len() - wrong.clone().count(),
            findings: wrong.filter(|found| !is_live(found)).cloned().collect(),
        }
    }
}

/// Whether the page shows the same all the time, and newer.
fn is_live(finding: &Finding) -> bool {
    let check = finding.check.as_str();
    // As `pooler on n1`. The members report their troubles by themselves, and what is wrong with backups to `doctor` only.
    let is_reported = check.contains(" on ") && !check.starts_with("backup ");
    matches!(check, "formation" | "quorum" | "primary")
        || check.starts_with("member ")
        || is_reported
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_page_shows_all_the_time_is_left_out() {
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
        let expected = Checked {
            age_s: 7,
            fine: 2,
            findings: vec![
                found("warning", "voters"),
                found("problem", "backup wal on n1"),
            ],
        };
        assert_eq!(Checked::of(Duration::from_secs(7), &findings), expected);
    }
}
