//! How far each replica was behind during the last hour, as this member saw it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use pgha_core::Mono;
use pgha_guard::clock;
use pgha_proto::json::status::{Member, Status};
use pgha_runtime::tick;
use serde::Serialize;

use super::WebUi;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
const STEP: Duration = Duration::from_secs(10);
const STEPS_MAX: usize = 360;

/// The lag of each member in equal steps of time.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct LagHistory {
    /// The number of the newest step, counted from the clock's zero.
    #[serde(skip)]
    newest: u64,
    /// By member the highest lag of each step, the newest last; null while it was primary, away or
    /// unknown.
    members: BTreeMap<String, VecDeque<Option<u64>>>,
}

/// Records the members' lag until the process exits.
pub(super) async fn record_continuously(web_ui: Arc<WebUi>) {
    loop {
        let status = web_ui.status().await;
        web_ui.lag().record(clock::now(), &status);
        tick::next(POLL_INTERVAL).await;
    }
}

impl LagHistory {
    fn record(&mut self, now: Mono, status: &Status) {
        let step = now.since(Mono::ZERO).as_secs() / STEP.as_secs();
        let passed = usize::try_from(step.saturating_sub(self.newest)).unwrap_or(STEPS_MAX);
        self.newest = step;
        for member in &status.members {
            self.members.entry(member.name.clone()).or_default();
        }
        for (name, lags) in &mut self.members {
            lags.extend(std::iter::repeat_n(None, passed.min(STEPS_MAX)));
            if lags.is_empty() {
                lags.push_back(None);
            }
            lags.drain(..lags.len().saturating_sub(STEPS_MAX));
            let member = status.member(name);
            if let Some(last) = lags.back_mut() {
                *last = (*last).max(member.and_then(lag));
            }
        }
        let is_known = |lags: &mut VecDeque<_>| lags.iter().any(Option::is_some);
        self.members.retain(|_, lags| is_known(lags));
    }
}

/// A primary has no lag: a graph at zero would suggest that it is a replica.
fn lag(member: &Member) -> Option<u64> {
    member.lag_bytes.filter(|_| member.role != "primary")
}

#[cfg(test)]
mod tests {
    use pgha_proto::v1;

    use super::*;

    fn status_of(members: &[(&str, &str, Option<u64>)]) -> Status {
        let members = members.iter().map(|(name, role, lag)| v1::MemberStatus {
            name: (*name).to_owned(),
            role: (*role).to_owned(),
            lag_bytes: *lag,
            ..v1::MemberStatus::default()
        });
        v1::StatusReply {
            members: members.collect(),
            ..v1::StatusReply::default()
        }
        .into()
    }

    fn recorded(steps: &LagHistory, name: &str) -> Vec<Option<u64>> {
        let lags = steps.members.get(name);
        lags.map_or_else(Vec::new, |lags| lags.iter().copied().collect())
    }

    #[test]
    fn a_step_has_the_highest_lag_and_time_without_a_poll_is_a_gap() {
        let mut steps = LagHistory::default();
        let at = |second: u64| Mono::from_millis(1000 * second);
        let replica = |lag| status_of(&[("n1", "primary", Some(0)), ("n2", "replica", lag)]);
        for (second, lag) in [(100, 5), (102, 9), (104, 1), (110, 2), (141, 3)] {
            steps.record(at(second), &replica(Some(lag)));
        }
        let expected = [Some(9), Some(2), None, None, Some(3)];
        let lags = recorded(&steps, "n2");
        assert_eq!(lags[lags.len() - 5..], expected);
        assert_eq!(recorded(&steps, "n1"), [], "the primary has no line");
    }

    #[test]
    fn an_hour_is_kept_and_no_more() {
        let mut steps = LagHistory::default();
        for step in 0..1000 {
            let now = Mono::from_millis(10_000 * step);
            steps.record(now, &status_of(&[("n2", "replica", Some(step))]));
        }
        let lags = recorded(&steps, "n2");
        assert_eq!(lags.len(), STEPS_MAX);
        assert_eq!(lags.last(), Some(&Some(999)));
        // It left the cluster, or this host slept.
        steps.record(Mono::from_millis(10_000_000_000), &status_of(&[]));
        let none = LagHistory {
            newest: 1_000_000,
            ..LagHistory::default()
        };
        assert_eq!(steps, none);
    }
}
