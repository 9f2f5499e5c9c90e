//! What a rehearsal of the failover has found: the primary went to each replica, and back.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::{MemberName, Nonce};

/// The report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rehearsal {
    /// When it began, in seconds since 1970.
    pub at: u64,
    /// The primary then. Its sidecar leads the rehearsal.
    pub primary: MemberName,
    /// That sidecar, until the rehearsal has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs_in: Option<Nonce>,
    /// The members that could not lead, and why.
    pub unfit: BTreeMap<MemberName, String>,
    /// In their order.
    pub switchovers: Vec<Switchover>,
    /// Why it ended early.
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
    /// By the logs of both servers. Absent where a log does not show them.
    pub failed_statements: Option<u64>,
    /// The programs that did not connect again.
    pub missing: Vec<Program>,
}

/// The sessions of one program on one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Program {
    /// Its `application_name`.
    pub name: String,
    /// Its role.
    pub user: String,
    /// Its address.
    pub host: String,
    /// How many.
    pub sessions: u64,
    /// It had sent nothing for a while, so it may connect again only when it has to.
    pub was_idle: bool,
}

impl Program {
    /// Whether both are the same program, as two members see it. Its own host has another address for it than the others do.
    pub fn is(&self, other: &Self) -> bool {
        let is_local = |it: &Self| it.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let is_same_host = self.host == other.host || is_local(self) != is_local(other);
        is_same_host && (&self.name, &self.user) == (&other.name, &other.user)
    }
}

impl std::fmt::Display for Program {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { user, host, .. } = self;
        match self.name.as_str() {
            "" => write!(f, "a program without a name ({user} at {host})"),
            name => write!(f, "{name} ({user} at {host})"),
        }
    }
}

impl Rehearsal {
    /// What needs people, each as a sentence.
    pub fn faults(&self) -> Vec<String> {
        let unfit = self.unfit.iter();
        let unfit = unfit.map(|(name, why)| format!("{name} could not lead: {why}"));
        let missing = self.switchovers.iter().flat_map(|switchover| {
            let busy = switchover.missing.iter().filter(|it| !it.was_idle);
            busy.map(|program| format!("{program} did not connect again to {}", switchover.to))
        });
        unfit.chain(missing).chain(self.stopped.clone()).collect()
    }

    /// The longest time without writes.
    pub fn longest_gap_ms(&self) -> Option<u64> {
        self.switchovers.iter().map(|it| it.gap_ms).max()
    }

    /// All of it in one line.
    pub fn sentence(&self) -> String {
        if self.runs_in.is_some() {
            return format!("{} begins a rehearsal of the failover", self.primary);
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
                "the primary went to {}, longest gap: {ms} ms{}",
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
        format!(
            "the rehearsal of the failover {outcome}: {}",
            parts.join("; ")
        )
    }
}
