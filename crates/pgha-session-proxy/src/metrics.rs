//! Counts sessions for `/metrics`, the log and failover drills.

use std::time::Duration;

use pgha_core::drill::SessionCounts;
use pgha_session::{EndReason, KeepReason, ReplayOutcome};
use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts};

const LOG_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Metrics {
    pub(crate) sessions: IntGauge,
    pub(crate) sessions_total: IntCounter,
    pub(crate) held: IntGauge,
    kept: IntCounterVec,
    ended: IntCounterVec,
    replays: IntCounterVec,
}

impl Metrics {
    pub(crate) fn new() -> prometheus::Result<Self> {
        let by_reason =
            |name: &str, help: &str| IntCounterVec::new(Opts::new(name, help), &["reason"]);
        let metrics = Self {
            sessions: IntGauge::new("pgha_proxy_sessions_now", "Established sessions.")?,
            sessions_total: IntCounter::new(
                "pgha_proxy_sessions_total",
                "Sessions that were established.",
            )?,
            held: IntGauge::new("pgha_proxy_held_now", "Connections that wait for a server.")?,
            kept: by_reason(
                "pgha_proxy_sessions_kept_total",
                "Sessions that continued on a new server connection.",
            )?,
            ended: by_reason(
                "pgha_proxy_sessions_ended_total",
                "Sessions that could not continue.",
            )?,
            replays: IntCounterVec::new(
                Opts::new(
                    "pgha_proxy_replays_total",
                    "Lost transactions, by the outcome of their replay.",
                ),
                &["outcome"],
            )?,
        };
        // Creates every series, so that the first increase is visible.
        metrics.counts();
        for outcome in ReplayOutcome::ALL {
            metrics.replays(*outcome);
        }
        Ok(metrics)
    }

    pub fn collect(&self) -> Vec<MetricFamily> {
        let all: [&dyn Collector; 6] = [
            &self.sessions,
            &self.sessions_total,
            &self.held,
            &self.kept,
            &self.ended,
            &self.replays,
        ];
        all.into_iter().flat_map(Collector::collect).collect()
    }

    pub(crate) fn kept(&self, reason: KeepReason) -> IntCounter {
        self.kept.with_label_values(&[reason.code()])
    }

    pub(crate) fn ended(&self, reason: EndReason) -> IntCounter {
        self.ended.with_label_values(&[reason.code()])
    }

    pub(crate) fn replays(&self, outcome: ReplayOutcome) -> IntCounter {
        self.replays.with_label_values(&[outcome.code()])
    }

    pub(crate) fn counts(&self) -> SessionCounts {
        let ended = EndReason::ALL
            .iter()
            .map(|it| (it.code().to_owned(), self.ended(*it).get()));
        SessionCounts {
            kept: KeepReason::ALL.iter().map(|it| self.kept(*it).get()).sum(),
            ended: ended.filter(|(_, count)| *count > 0).collect(),
        }
    }

    /// Logs one line for each second in which sessions were kept or ended.
    pub(crate) async fn log_increases(&self) -> ! {
        let mut kept: Vec<_> = KeepReason::ALL
            .iter()
            .map(|it| (it.code(), self.kept(*it), 0))
            .collect();
        let mut ended: Vec<_> = EndReason::ALL
            .iter()
            .map(|it| (it.code(), self.ended(*it), 0))
            .collect();
        let mut replays: Vec<_> = ReplayOutcome::ALL
            .iter()
            .map(|it| (it.code(), self.replays(*it), 0))
            .collect();
        loop {
            tokio::time::sleep(LOG_INTERVAL).await;
            if let Some(replays) = increase(&mut replays) {
                tracing::info!("transactions to replay: {replays}");
            }
            let increases = [increase(&mut kept), increase(&mut ended)];
            if increases != [None, None] {
                let [kept, ended] = increases.map(|it| it.unwrap_or_else(|| "0".to_owned()));
                tracing::info!("sessions kept: {kept}; ended: {ended}");
            }
        }
    }
}

/// Describes how the counters have grown since the last call, like `3 (idle: 2, committed: 1)`.
fn increase(counters: &mut [(&str, IntCounter, u64)]) -> Option<String> {
    let (mut total, mut parts) = (0, Vec::new());
    for (reason, counter, logged) in counters {
        let more = counter.get() - *logged;
        (*logged, total) = (*logged + more, total + more);
        parts.extend((more > 0).then(|| format!("{reason}: {more}")));
    }
    (total > 0).then(|| format!("{total} ({})", parts.join(", ")))
}

/// Adds one to a gauge until it is dropped.
pub(crate) struct Counted(IntGauge);

impl Counted {
    pub(crate) fn new(gauge: &IntGauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}
