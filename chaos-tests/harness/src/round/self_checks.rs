//! Checks what members report about themselves. Crashes of pgha would otherwise go unnoticed,
//! because a sidecar that panics is restarted. Each member's doctor also checks the invariants,
//! with the functions of `pgha_core::invariant` that the simulator calls after every step.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use anyhow::Context;
use nix::sys::signal::Signal;
use serde::Deserialize;

use crate::cluster::Cluster;

/// What Rust prints when a thread panics or overflows its stack.
const LAST_WORDS: [&str; 2] = ["panicked at", "has overflowed its stack"];
/// What a sidecar logs, along with the signal, when its guard dies.
const GUARD_GONE: &str = "the guard is gone";
/// Signals that indicate a crash. Injected faults use other signals.
const OWN_FAULT: [Signal; 4] = [
    Signal::SIGABRT,
    Signal::SIGSEGV,
    Signal::SIGBUS,
    Signal::SIGILL,
];
/// The invariants that every member's doctor checks while there is a primary.
const JUDGED: [&str; 4] = ["P1", "P4", "P5", "P9"];

/// Each member's log length and exit count before the round.
pub(super) struct Before(Vec<(usize, usize)>);

impl Before {
    pub(super) fn look(cluster: &Cluster) -> Self {
        let members = cluster.members.iter();
        let far = members.map(|member| (member.log_text().len(), member.ended.len()));
        Self(far.collect())
    }

    /// Describes the crashes since the baseline.
    pub(super) fn crashes(&self, cluster: &Cluster) -> Vec<String> {
        let mut crashes = Vec::new();
        for (member, (log, ended)) in cluster.members.iter().zip(&self.0) {
            let text = member.log_text();
            let told = in_log(text.get(*log..).unwrap_or(&text));
            let ends = member.ended.iter().skip(*ended);
            let ends = ends.filter(|status| is_own_fault(**status));
            let ends = ends.map(|status| format!("the sidecar ended with {status}"));
            let all = told.chain(ends);
            crashes.extend(all.map(|what| format!("a crash of {}: {what}", member.name)));
        }
        crashes
    }
}

fn in_log(text: &str) -> impl Iterator<Item = String> {
    let guard_crashed = |line: &str| {
        line.contains(GUARD_GONE) && OWN_FAULT.iter().any(|s| line.contains(s.as_str()))
    };
    let is_crash =
        move |line: &&str| LAST_WORDS.iter().any(|w| line.contains(w)) || guard_crashed(line);
    text.lines().filter(is_crash).map(str::to_owned)
}

fn is_own_fault(status: ExitStatus) -> bool {
    let signal = status.signal();
    OWN_FAULT.iter().any(|own| signal == Some(*own as i32))
}

#[derive(Debug, Deserialize)]
struct Finding {
    level: String,
    check: String,
    text: String,
}

/// Describes the invariants that a member finds violated. Fails if a member does not check one.
pub(super) async fn broken(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut broken = Vec::new();
    for name in cluster.names() {
        let ctl = cluster.ctl_of(&name)?;
        // Ignore the exit code: unrelated problems make the doctor fail too.
        let answer = ctl.run(&["--output", "json", "doctor"]).await?;
        let findings: Vec<Finding> = serde_json::from_str(&answer.stdout)
            .with_context(|| format!("the doctor of {name}: {answer:?}"))?;
        broken.extend(judge(&name, &findings)?);
    }
    Ok(broken)
}

fn judge(name: &str, findings: &[Finding]) -> anyhow::Result<Vec<String>> {
    let mut broken = Vec::new();
    for check in JUDGED {
        let found = findings.iter().find(|finding| finding.check == check);
        let found =
            found.with_context(|| format!("the doctor of {name} does not judge {check}"))?;
        if found.level != "ok" {
            broken.push(format!("{check}, by the doctor of {name}: {}", found.text));
        }
    }
    Ok(broken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_and_a_guard_that_crashed_are_found_in_the_log() {
        let log = "INFO pgha: started\n\
             thread 'lease' panicked at crates/pgha/src/lease.rs:7:5:\n\
             ERROR the guard is gone: its tree is killed status=\"signal: 11 (SIGSEGV)\"\n\
             ERROR the guard is gone: its tree is killed status=\"signal: 9 (SIGKILL)\"\n";
        let found: Vec<String> = in_log(log).collect();
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains("panicked") && found[1].contains("SIGSEGV"));
    }

    #[test]
    fn only_a_signal_of_its_own_fault_is_a_crash() {
        let by = |signal: Signal| ExitStatus::from_raw(signal as i32);
        assert!(is_own_fault(by(Signal::SIGABRT)) && is_own_fault(by(Signal::SIGSEGV)));
        assert!(!is_own_fault(by(Signal::SIGKILL)) && !is_own_fault(by(Signal::SIGTERM)));
        // Exit code 6.
        assert!(!is_own_fault(ExitStatus::from_raw(6 << 8)));
    }

    fn finding(check: &str, level: &str) -> Finding {
        Finding {
            level: level.to_owned(),
            check: check.to_owned(),
            text: "two gates".to_owned(),
        }
    }

    #[test]
    fn a_broken_promise_is_told_and_one_that_is_not_judged_is_an_error() {
        let mut findings: Vec<Finding> = JUDGED.map(|check| finding(check, "ok")).into();
        findings.push(finding("disk", "problem"));
        assert!(judge("n1", &findings).unwrap().is_empty());
        findings[0] = finding("P1", "problem");
        let broken = judge("n1", &findings).unwrap();
        assert_eq!(broken, ["P1, by the doctor of n1: two gates"]);
        findings.remove(0);
        assert!(judge("n1", &findings).is_err());
    }
}
