//! What `doctor` has to ask the other members for.

use std::sync::Arc;
use std::time::Duration;

use pgha_proto::v1;
use tokio::time::Instant;

use super::links::Links;
use super::outliers::PacketLoss;
use super::takeover::Takeover;
use super::{CheckStatus, Findings, run_checks};
use crate::HealthMonitor;

/// How often monitoring repeats the trial starts and test connections, which are expensive.
const TRIAL_INTERVAL: Duration = Duration::from_secs(300);
/// The same while they find a problem, so that a passing one fires no alert.
const RETRIAL_INTERVAL: Duration = Duration::from_secs(20);

/// The members' answers. The default has none.
#[derive(Clone, Default)]
pub struct Probes {
    pub(super) trials: Arc<(Takeover, PacketLoss)>,
    tried_at: Option<Instant>,
    /// A link counts as broken if it is in both.
    pub(super) links: [Links; 2],
}

impl Probes {
    /// Asks for the links again, and for the rest if that is due.
    pub async fn refresh(&mut self, monitor: &Arc<HealthMonitor>) {
        let mut found = Findings::default();
        self.trials.0.check(monitor, &mut found);
        self.trials
            .1
            .check(monitor.node.config.name.as_str(), &mut found);
        let interval = match found
            .0
            .iter()
            .all(|it| it.level == CheckStatus::Ok.as_str())
        {
            true => TRIAL_INTERVAL,
            false => RETRIAL_INTERVAL,
        };
        let joined = monitor.node.joined();
        let trials = async {
            if joined.is_some() && self.tried_at.is_none_or(|at| at.elapsed() >= interval) {
                self.trials = Arc::new(tokio::join!(
                    Takeover::probe(monitor),
                    PacketLoss::probe(joined)
                ));
                self.tried_at = Some(Instant::now());
            }
        };
        let ((), links) = tokio::join!(trials, Links::probe(joined, None));
        self.links = [std::mem::take(&mut self.links[1]), links];
    }

    /// All findings of `doctor`. Those that need no probe are current.
    pub fn findings(&self, monitor: &HealthMonitor) -> Vec<v1::Finding> {
        run_checks(monitor, self).findings
    }
}
