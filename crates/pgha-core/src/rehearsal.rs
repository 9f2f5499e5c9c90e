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
    fn is_local(&self) -> bool {
        self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    /// Those of `before` that the next primary does not have among `there`. A program's own host sees it at the loopback address, and
    /// the other members at another one, so each program that is there stands for one at most.
    pub fn missing(before: &[Self], there: &[Self]) -> Vec<Self> {
        let fits: [fn(&Self, &Self) -> bool; 3] = [
            |one, other| one.host == other.host && !one.is_local(),
            |one, other| one.is_local() != other.is_local(),
            |one, other| one.host == other.host,
        ];
        let (mut missing, mut there) = (before.to_vec(), there.to_vec());
        for fits in fits {
            missing.retain(|one| {
                let is_it = |it: &Self| (&it.name, &it.user) == (&one.name, &one.user);
                let found = there.iter().position(|it| is_it(it) && fits(one, it));
                found.map(|place| there.remove(place)).is_none()
            });
        }
        missing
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
    /// The report as it counts now. `sidecar` is that of its primary, if one answers: a rehearsal ends with the one that leads it.
    pub fn beside(mut self, sidecar: Option<Nonce>) -> Self {
        if self.runs_in.take_if(|it| Some(*it) != sidecar).is_some() {
            self.stopped = Some(format!("it has ended with the sidecar of {}", self.primary));
        }
        self
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(before: &[&str], there: &[&str]) -> Vec<String> {
        let at = |host: &&str| Program {
            host: (*host).to_owned(),
            ..Program::default()
        };
        let [before, there] = [before, there].map(|all| all.iter().map(at).collect::<Vec<_>>());
        let missing = Program::missing(&before, &there);
        missing.into_iter().map(|it| it.host).collect()
    }

    #[test]
    fn a_program_that_came_back_does_not_hide_its_like_on_another_host() {
        let (local, n1, n2, far) = ("127.0.0.1", "10.0.0.1", "10.0.0.2", "10.0.0.9");
        assert!(missing(&[local, n2, far], &[far, local, n1]).is_empty());
        assert!(missing(&[local], &[local]).is_empty());
        assert_eq!(missing(&[local, far], &[far]), [local]);
        assert_eq!(missing(&[n2, far], &[local]).len(), 1);
    }

    #[test]
    fn a_rehearsal_fails_with_its_sidecar() {
        let running = Rehearsal {
            runs_in: Some(Nonce(1)),
            ..Rehearsal::default()
        };
        assert_eq!(running.clone().beside(Some(Nonce(1))), running);
        for sidecar in [None, Some(Nonce(2))] {
            let ended = running.clone().beside(sidecar);
            assert!(ended.sentence().contains("failed: it has ended with"));
        }
    }
}
