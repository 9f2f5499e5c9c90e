//! The results of a failover drill, which switches the primary over to each replica and back.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::{MemberName, Nonce};

/// The report of one failover drill.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DrillReport {
    /// When it began, in seconds since 1970.
    pub at: u64,
    /// The primary at the start. Its sidecar runs the drill.
    pub primary: MemberName,
    /// The nonce of the sidecar that runs the drill, until it has finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs_in: Option<Nonce>,
    /// The members that could not become primary, and why.
    pub unfit: BTreeMap<MemberName, String>,
    /// The switchovers, in sequence.
    pub switchovers: Vec<Switchover>,
    /// Why the drill was aborted.
    pub stopped: Option<String>,
}

/// One change of primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Switchover {
    /// The next primary.
    pub to: MemberName,
    /// How long no member took writes.
    pub gap_ms: u64,
    /// The number of failed statements in the logs of both servers. Absent if a log does not show
    /// them.
    pub failed_statements: Option<u64>,
    /// The applications that did not reconnect.
    pub missing: Vec<Application>,
    /// What became of the sessions of `pgha proxy --keep-sessions`. Absent without such a proxy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions: Option<SessionCounts>,
}

/// How many sessions continued on another connection, and how many could not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionCounts {
    /// The sessions that continued.
    pub kept: u64,
    /// The sessions that were terminated, by reason code.
    pub ended: BTreeMap<String, u64>,
}

impl SessionCounts {
    /// The increase since `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let increase = |(reason, count): (&String, &u64)| {
            let more = count.saturating_sub(earlier.ended.get(reason).copied().unwrap_or(0));
            (more > 0).then(|| (reason.clone(), more))
        };
        Self {
            kept: self.kept.saturating_sub(earlier.kept),
            ended: self.ended.iter().filter_map(increase).collect(),
        }
    }
}

/// The sessions of one application on one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Application {
    /// Its `application_name`.
    pub name: String,
    /// Its role.
    pub user: String,
    /// Its address.
    pub host: String,
    /// The number of sessions.
    pub sessions: u64,
    /// The application had been idle for a while, so it may reconnect only on demand.
    pub was_idle: bool,
}

impl Application {
    fn is_local(&self) -> bool {
        self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    /// The applications in `before` that are not connected to the new primary. An application
    /// appears at the loopback address on its own host and at another address elsewhere, so each
    /// connected one matches at most one earlier entry.
    pub fn missing(before: &[Self], after: &[Self]) -> Vec<Self> {
        let fits: [fn(&Self, &Self) -> bool; 3] = [
            |one, other| one.host == other.host && !one.is_local(),
            |one, other| one.is_local() != other.is_local(),
            |one, other| one.host == other.host,
        ];
        let (mut missing, mut after) = (before.to_vec(), after.to_vec());
        for fits in fits {
            missing.retain(|one| {
                let is_it = |it: &Self| (&it.name, &it.user) == (&one.name, &one.user);
                let found = after.iter().position(|it| is_it(it) && fits(one, it));
                found.map(|index| after.remove(index)).is_none()
            });
        }
        missing
    }
}

impl std::fmt::Display for Application {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { user, host, .. } = self;
        match self.name.as_str() {
            "" => write!(f, "an unnamed application ({user} at {host})"),
            name => write!(f, "{name} ({user} at {host})"),
        }
    }
}

impl DrillReport {
    /// Marks the drill as aborted if the sidecar that ran it is gone. `sidecar` is the current
    /// nonce of the drill's primary, if it answers.
    pub fn fail_if_orphaned(mut self, sidecar: Option<Nonce>) -> Self {
        if self.runs_in.take_if(|it| Some(*it) != sidecar).is_some() {
            self.stopped = Some(format!(
                "the sidecar on {} stopped during the drill",
                self.primary
            ));
        }
        self
    }

    /// The problems that need an operator, one sentence each.
    pub fn faults(&self) -> Vec<String> {
        let unfit = self.unfit.iter();
        let unfit = unfit.map(|(name, why)| format!("{name} could not become primary: {why}"));
        let missing = self.switchovers.iter().flat_map(|switchover| {
            let busy = switchover.missing.iter().filter(|it| !it.was_idle);
            busy.map(|application| format!("{application} did not reconnect to {}", switchover.to))
        });
        unfit.chain(missing).chain(self.stopped.clone()).collect()
    }

    /// The longest time without writes.
    pub fn longest_gap_ms(&self) -> Option<u64> {
        self.switchovers.iter().map(|it| it.gap_ms).max()
    }

    /// A one-line summary.
    pub fn summary(&self) -> String {
        if self.runs_in.is_some() {
            return format!("{} started a failover drill", self.primary);
        }
        let others = self.switchovers.iter().map(|it| it.to.as_str());
        let others: Vec<_> = others
            .filter(|name| *name != self.primary.as_str())
            .collect();
        let failed = self.switchovers.iter().map(|it| it.failed_statements);
        let failed = failed.sum::<Option<u64>>();
        let moved = self.longest_gap_ms().map(|ms| {
            let failed = failed.map(|count| format!(", failed statements: {count}"));
            format!(
                "switched over to {}, longest gap: {ms} ms{}",
                others.join(", "),
                failed.unwrap_or_default()
            )
        });
        let faults = self.faults();
        let outcome = if faults.is_empty() {
            "passed"
        } else {
            "failed"
        };
        let parts: Vec<_> = faults.into_iter().chain(moved).collect();
        format!("failover drill {outcome}: {}", parts.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(before: &[&str], after: &[&str]) -> Vec<String> {
        let at = |host: &&str| Application {
            host: (*host).to_owned(),
            ..Application::default()
        };
        let [before, after] = [before, after].map(|all| all.iter().map(at).collect::<Vec<_>>());
        let missing = Application::missing(&before, &after);
        missing.into_iter().map(|it| it.host).collect()
    }

    #[test]
    fn a_reconnected_application_does_not_mask_one_on_another_host() {
        let (local, n1, n2, far) = ("127.0.0.1", "10.0.0.1", "10.0.0.2", "10.0.0.9");
        assert!(missing(&[local, n2, far], &[far, local, n1]).is_empty());
        assert!(missing(&[local], &[local]).is_empty());
        assert_eq!(missing(&[local, far], &[far]), [local]);
        assert_eq!(missing(&[n2, far], &[local]).len(), 1);
    }

    #[test]
    fn a_drill_fails_when_its_sidecar_exits() {
        let running = DrillReport {
            runs_in: Some(Nonce(1)),
            ..DrillReport::default()
        };
        assert_eq!(running.clone().fail_if_orphaned(Some(Nonce(1))), running);
        for sidecar in [None, Some(Nonce(2))] {
            let ended = running.clone().fail_if_orphaned(sidecar);
            assert!(ended.summary().contains("failed: the sidecar on"));
        }
    }
}
