//! The findings of `pgha-ctl doctor` as a metric.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pgha_health::HealthMonitor;
use pgha_health::doctor::Probes;
use prometheus::proto::{MetricFamily, MetricType};

use super::cached::{CachePolicy, Cached, Source};
use super::labelled;

const CACHE_POLICY: CachePolicy = CachePolicy {
    fresh_for: Duration::from_secs(10),
    // An unresponsive member must not delay the scrape.
    wait_timeout: Duration::ZERO,
    max_age: Duration::from_secs(600),
};

/// Asks the other members, but only while this one is scraped.
pub(crate) struct Prober(Arc<HealthMonitor>, Probes);

impl Source for Prober {
    type Value = Probes;

    async fn fetch(&mut self) -> Probes {
        self.1.refresh(&self.0).await;
        self.1.clone()
    }
}

impl Prober {
    pub(crate) fn cached(monitor: &Arc<HealthMonitor>) -> Cached<Self> {
        Cached::new(Self(Arc::clone(monitor), Probes::default()), CACHE_POLICY)
    }
}

pub(super) async fn findings_metric(
    monitor: &HealthMonitor,
    prober: &Cached<Prober>,
) -> MetricFamily {
    let mut counts = BTreeMap::<_, f64>::new();
    for found in prober.read().await.unwrap_or_default().findings(monitor) {
        let (level, count) = match found.level.as_str() {
            "ok" => ("problem", 0.0),
            level => (level, 1.0),
        };
        *counts
            .entry(vec![found.check, level.to_owned()])
            .or_default() += count;
    }
    let help = "Number of findings of pgha-ctl doctor; 0 problems for a check that passed.";
    labelled(
        "pgha_findings",
        help,
        MetricType::GAUGE,
        &["check", "level"],
        counts,
    )
}
