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
const PANIC_MESSAGES: [&str; 2] = ["panicked at", "has overflowed its stack"];
/// What a sidecar logs, along with the signal, when its guard dies.
const GUARD_GONE: &str = "the guard exited: ";
/// Signals that indicate a crash. Injected faults use other signals.
const CRASH_SIGNALS: [Signal; 4] = [
    Signal::SIGABRT,
    Signal::SIGSEGV,
    Signal::SIGBUS,
    Signal::SIGILL,
];
/// The invariants that every member's doctor checks while there is a primary.
const CHECKED_INVARIANTS: [&str; 4] = ["P1", "P4", "P5", "P9"];

/// Each member's log length and exit count before the round.
pub(super) struct CrashBaseline(Vec<(usize, usize)>);

impl CrashBaseline {
    pub(super) fn capture(cluster: &Cluster) -> Self {
        let members = cluster.members.iter();
        let lengths =
            members.map(|member| (member.log_text().len(), member.unexpected_exits.len()));
        Self(lengths.collect())
    }

    /// Describes the crashes since the baseline.
    pub(super) fn crashes(&self, cluster: &Cluster) -> Vec<String> {
        let mut crashes = Vec::new();
        for (member, (log, ended)) in cluster.members.iter().zip(&self.0) {
            let text = member.log_text();
            let logged = crashes_in_log(text.get(*log..).unwrap_or(&text));
            let exits = member.unexpected_exits.iter().skip(*ended);
            let exits = exits.filter(|status| is_crash_status(**status));
            let exits = exits.map(|status| format!("the sidecar ended with {status}"));
            let all = logged.chain(exits);
            crashes.extend(all.map(|what| format!("a crash of {}: {what}", member.name)));
        }
        crashes
    }
}

fn crashes_in_log(text: &str) -> impl Iterator<Item = String> {
    let guard_crashed = |line: &str| {
        line.contains(GUARD_GONE) && CRASH_SIGNALS.iter().any(|s| line.contains(s.as_str()))
    };
    let is_crash =
        move |line: &&str| PANIC_MESSAGES.iter().any(|w| line.contains(w)) || guard_crashed(line);
    text.lines().filter(is_crash).map(str::to_owned)
}

fn is_crash_status(status: ExitStatus) -> bool {
    let signal = status.signal();
    CRASH_SIGNALS.iter().any(|own| signal == Some(*own as i32))
}

#[derive(Debug, Deserialize)]
struct Finding {
    level: String,
    check: String,
    text: String,
}

/// Describes the invariants that a member finds violated. Fails if a member does not check one.
pub(super) async fn doctor_violations(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut broken = Vec::new();
    for name in cluster.names() {
        let ctl = cluster.ctl_of(&name)?;
        // Ignore the exit code: unrelated problems make the doctor fail too.
        let answer = ctl.run(&["--output", "json", "doctor"]).await?;
        let findings: Vec<Finding> = serde_json::from_str(&answer.stdout)
            .with_context(|| format!("the doctor of {name}: {answer:?}"))?;
        broken.extend(check_findings(&name, &findings)?);
    }
    Ok(broken)
}

fn check_findings(name: &str, findings: &[Finding]) -> anyhow::Result<Vec<String>> {
    let mut broken = Vec::new();
    for check in CHECKED_INVARIANTS {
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
             ERROR the guard exited: killing any remaining PostgreSQL processes status=\"signal: 11 (SIGSEGV)\"\n\
             ERROR the guard exited: killing any remaining PostgreSQL processes status=\"signal: 9 (SIGKILL)\"\n";
        let found: Vec<String> = crashes_in_log(log).collect();
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains("panicked") && found[1].contains("SIGSEGV"));
    }

    #[test]
    fn only_crash_signals_count_as_a_crash() {
        let by = |signal: Signal| ExitStatus::from_raw(signal as i32);
        assert!(is_crash_status(by(Signal::SIGABRT)) && is_crash_status(by(Signal::SIGSEGV)));
        assert!(!is_crash_status(by(Signal::SIGKILL)) && !is_crash_status(by(Signal::SIGTERM)));
        // Exit code 6.
        assert!(!is_crash_status(ExitStatus::from_raw(6 << 8)));
    }

    fn finding(check: &str, level: &str) -> Finding {
        Finding {
            level: level.to_owned(),
            check: check.to_owned(),
            text: "two gates".to_owned(),
        }
    }

    #[test]
    fn a_violation_is_reported_and_a_missing_check_is_an_error() {
        let mut findings: Vec<Finding> =
            CHECKED_INVARIANTS.map(|check| finding(check, "ok")).into();
        findings.push(finding("disk", "problem"));
        assert!(check_findings("n1", &findings).unwrap().is_empty());
        findings[0] = finding("P1", "problem");
        let broken = check_findings("n1", &findings).unwrap();
        assert_eq!(broken, ["P1, by the doctor of n1: two gates"]);
        findings.remove(0);
        assert!(check_findings("n1", &findings).is_err());
    }
}
