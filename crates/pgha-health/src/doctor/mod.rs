//! `pgha-ctl doctor`: checks the invariants and common causes of problems, and returns findings.

pub mod examine;
mod hiccups;
mod invariants;
mod links;
mod outliers;
mod primary;
mod probes;
mod reports;
mod sites;
mod takeover;
mod timing;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pgha_config::Warning;
use pgha_core::report::Finding;
use pgha_core::{MemberName, Reason};
use pgha_node::access::Access;
use pgha_node::context::Joined;
use pgha_node::latency::slow_disks;
use pgha_proto::v1;

use crate::HealthMonitor;
use links::Links;
pub use probes::Probes;
use takeover::Takeover;

/// A problem has to persist for this long. While Raft leadership moves, no member has a quorum for
/// about 100 ms, which is harmless but would appear as the worst failure.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// Checks for current and imminent problems. If there are any, it replies with a second check.
/// The reply is due within `pgha-ctl`'s timeout of ten seconds, however many members are
/// unresponsive.
pub async fn doctor(monitor: &Arc<HealthMonitor>) -> v1::DoctorReply {
    let mut probes = Probes::default();
    probes.refresh(monitor).await;
    probes.links[0] = probes.links[1].clone();
    let reply = run_checks(monitor, &probes);
    if reply
        .findings
        .iter()
        .all(|found| found.level != CheckStatus::Problem.as_str())
    {
        return reply;
    }
    tokio::time::sleep(RECHECK_DELAY).await;
    // The takeover checks are not repeated: they are slow, and still valid after a second.
    probes.links[1] = Links::probe(monitor.node.joined(), Some(&probes.links[0])).await;
    run_checks(monitor, &probes)
}

/// Adds findings from the members' reports. If slow disks prevent a quorum, replaces the misleading
/// hint about lost members.
fn check_reports(joined: &Joined, findings: &mut Findings) {
    reports::check(joined, findings);
    if let Some(hint) = slow_disks(joined) {
        let found = findings.0.iter_mut();
        let misleading = found.filter(|found| found.way_out == Reason::NoQuorum.hint(None));
        misleading.for_each(|found| found.way_out.clone_from(&hint));
    }
}

/// The problems that this member can detect without calling others, by name.
pub fn problems(monitor: &HealthMonitor) -> BTreeMap<String, Finding> {
    let mut findings = Findings::default();
    if let Some(joined) = monitor.node.joined() {
        check_reports(joined, &mut findings);
    }
    findings.problems()
}

/// What would keep a member from taking over. Each member does a trial start of PostgreSQL to find
/// out.
pub async fn takeover_obstacles(monitor: &Arc<HealthMonitor>) -> BTreeMap<String, Finding> {
    let mut findings = Findings::default();
    Takeover::probe(monitor).await.check(monitor, &mut findings);
    findings.problems()
}

fn run_checks(monitor: &HealthMonitor, probes: &Probes) -> v1::DoctorReply {
    let ((takeover, loss), [before, links]) = (&*probes.trials, &probes.links);
    let mut findings = Findings::default();
    match monitor.node.joined() {
        None => {
            let (reason, text) = monitor.node.waiting.borrow().clone();
            let text = format!("{} ({text})", reason.summary());
            let hint = reason.hint(Some(monitor.node.config.name.as_str()));
            findings.add(level(reason), "formation", &text, &hint);
        }
        Some(joined) => {
            check_reports(joined, &mut findings);
            links.check(before, &mut findings);
            sites::check(joined, &mut findings);
            timing::check(joined, &mut findings);
            outliers::check(joined, loss, &mut findings);
            takeover.check(monitor, &mut findings);
            check_access(&monitor.node.access, &mut findings);
            check_preload(joined, &mut findings);
        }
    }
    let members = monitor
        .node
        .joined()
        .map(|joined| joined.raft.state().borrow().state.members.len());
    let has_others = members.is_some_and(|members| members > 1);
    // These may have been fixed since startup.
    let may_be_resolved = |warning: &Warning| {
        matches!(
            warning,
            Warning::NotifyFile { .. } | Warning::NoWatchdog { .. }
        ) || matches!(warning, Warning::ClusterOfOne) && has_others
    };
    let warnings = monitor.node.config.warnings.get().into_iter();
    for warning in warnings.filter(|warning| !may_be_resolved(warning)) {
        let hint = "see docs/configuration.md";
        findings.add(
            CheckStatus::Warning,
            "configuration",
            &warning.to_string(),
            hint,
        );
    }
    v1::DoctorReply {
        findings: findings.0,
        reaches: links.into(),
    }
}

const fn level(reason: Reason) -> CheckStatus {
    match reason.is_problem() {
        true => CheckStatus::Problem,
        false => CheckStatus::Warning,
    }
}

/// How a check has turned out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckStatus {
    Ok,
    Warning,
    Problem,
}

impl CheckStatus {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Problem => "problem",
        }
    }
}

#[derive(Default)]
struct Findings(Vec<v1::Finding>);

impl Findings {
    fn add(&mut self, level: CheckStatus, check: &str, text: &str, hint: &str) {
        self.0.push(v1::Finding {
            level: level.as_str().to_owned(),
            check: check.to_owned(),
            text: text.to_owned(),
            way_out: hint.to_owned(),
        });
    }

    fn problems(self) -> BTreeMap<String, Finding> {
        let found = self.0.into_iter();
        let problems = found.filter(|found| found.level == CheckStatus::Problem.as_str());
        let each = problems.map(|found| {
            let text = format!("{}: {}", found.check, found.text);
            (
                found.check,
                Finding {
                    text,
                    hint: found.way_out,
                },
            )
        });
        each.collect()
    }

    fn check(&mut self, name: &str, good: Option<&str>, bad: Option<(CheckStatus, String, &str)>) {
        match (good, bad) {
            (_, Some((level, text, hint))) => self.add(level, name, &text, hint),
            (Some(text), None) => self.add(CheckStatus::Ok, name, text, ""),
            (None, None) => {}
        }
    }
}

/// Names the library that pgha loads into PostgreSQL. A member on which it does not work runs no
/// PostgreSQL.
fn check_preload(joined: &Joined, findings: &mut Findings) {
    let (state, latest) = (
        joined.raft.state().borrow().state.clone(),
        joined.latest_reports(),
    );
    let is_verified =
        |name: &&MemberName| latest.report(name).is_some_and(|it| it.facts.is_preloaded);
    let names: Vec<_> = state
        .members
        .keys()
        .filter(is_verified)
        .map(MemberName::as_str)
        .collect();
    let members = match names.is_empty() {
        true => "no member yet".to_owned(),
        false => names.join(", "),
    };
    let text =
        format!("pgha loads its library into PostgreSQL with LD_PRELOAD (verified on {members})");
    findings.add(CheckStatus::Ok, "gate", &text, "");
}

/// Reports who may change the cluster.
fn check_access(access: &Access, findings: &mut Findings) {
    let (text, hint) = match (access.is_open(), access.has_secret()) {
        (false, has_secret) => {
            let text = match has_secret {
                true => "the gRPC port requires authentication",
                false => "the gRPC port accepts only root and pgha's OS user on this host",
            };
            return findings.add(CheckStatus::Ok, "access", text, "");
        }
        (true, true) => (
            "a cluster secret is configured, but unauthenticated requests are still accepted",
            "give every member the secret, then run `pgha-ctl settings set require_secret=true` unless pgha has done so",
        ),
        (true, false) => (
            "the cluster is insecure: any host that can reach the gRPC port can control it and read its data",
            "generate a secret with `pgha secret new` and install it on every member; see docs/security.md",
        ),
    };
    findings.add(CheckStatus::Warning, "access", text, hint);
}
