//! Problems on this member that need an operator. `status`, `doctor`, the web UI and notifications
//! read them from here.

mod retries;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;
use pgha_core::profile::Readiness;
use pgha_core::report::Finding;
use pgha_core::text::single_line;
use pgha_guard::clock;

use crate::wake::Wake;
use retries::Retries;

/// The finding for a replica whose replay an operator has paused.
pub(crate) const REPLAY_PAUSED: &str = "replay";

/// The finding for a primary whose commits do not complete.
pub const COMMITS_BLOCKED: &str = "commits";
/// The finding for a primary that assigns no transaction IDs.
pub const WRAPAROUND_STOP: &str = "wraparound";
/// The finding for a member with corrupt pages.
pub const CORRUPT_PAGES: &str = "pages";

/// Tasks also end when Raft is stopped just before the process exits, which is no problem.
const EXIT_GRACE: Duration = Duration::from_secs(2);

/// A finding, and what it means for this member's rank in an election.
type RankedFindings = Mutex<BTreeMap<String, (Finding, Readiness)>>;

/// This member's findings, keyed by stable names such as `pooler` or `notifications`.
pub struct LocalFindings {
    problems: RankedFindings,
    /// Things that still work but will need an operator soon.
    warnings: RankedFindings,
    retries: Mutex<Retries>,
    minor_retries: Mutex<Retries>,
    /// Wakes the agent, which reports changes to the other members.
    wake: Wake,
}

impl LocalFindings {
    pub fn new(wake: Wake) -> Self {
        Self {
            problems: Mutex::default(),
            warnings: Mutex::default(),
            retries: Mutex::default(),
            minor_retries: Mutex::default(),
            wake,
        }
    }

    pub fn all(&self) -> BTreeMap<String, Finding> {
        let mut problems = without_ranks(&self.problems);
        problems.extend(self.retries.lock().findings(clock::now()));
        problems
    }

    /// Records an attempt at a step that is retried until it succeeds, such as "update replication
    /// slots". An error that persists becomes a problem. Returns the delay before the next attempt.
    pub fn attempted(&self, step: &'static str, error: Option<impl Display>) -> Duration {
        let error = error.map(|it| format!("{it:#}"));
        self.retries.lock().record(step, error, clock::now())
    }

    /// Like [`Self::attempted`], for a step that clients and failovers do not need. An error that
    /// persists becomes a warning.
    pub fn attempted_minor(&self, step: &'static str, error: Option<impl Display>) {
        let error = error.map(|it| format!("{it:#}"));
        self.minor_retries.lock().record(step, error, clock::now());
    }

    /// Sets the problem called `name`, or clears it with `None`.
    pub fn set(&self, name: &str, finding: Option<Finding>) {
        self.set_ranked(name, finding, Readiness::Ready);
    }

    /// Like [`Self::set`], for a problem that lowers this member's rank in an election.
    pub fn set_ranked(&self, name: &str, finding: Option<Finding>, readiness: Readiness) {
        let finding = finding.map(|it| (on_one_line(it), readiness));
        let mut problems = self.problems.lock();
        if problems.get(name) == finding.as_ref() {
            return;
        }
        match finding {
            Some((Finding { text, hint }, _)) => {
                tracing::warn!(way_out = hint, "{name}: {text}");
                problems.insert(name.to_owned(), (Finding { text, hint }, readiness));
            }
            None => {
                tracing::info!("{name}: resolved");
                problems.remove(name);
            }
        }
        drop(problems);
        self.wake.wake();
    }

    pub fn warnings(&self) -> BTreeMap<String, Finding> {
        let mut warnings = without_ranks(&self.warnings);
        warnings.extend(self.minor_retries.lock().findings(clock::now()));
        warnings
    }

    /// Sets the warning called `name`, or clears it with `None`.
    pub fn warn(&self, name: &str, warning: Option<Finding>) {
        self.warn_ranked(name, warning, Readiness::Ready);
    }

    fn warn_ranked(&self, name: &str, warning: Option<Finding>, readiness: Readiness) {
        let mut warnings = self.warnings.lock();
        match warning {
            Some(warning) => warnings.insert(name.to_owned(), (on_one_line(warning), readiness)),
            None => warnings.remove(name),
        };
    }

    /// Records that the check called `name` failed or timed out, or with `None` that it has a
    /// result again.
    pub fn warn_unchecked(&self, name: &str, warning: Option<Finding>) {
        self.warn_ranked(&format!("{name} check"), warning, Readiness::Doubtful);
    }

    /// Runs `task`, and reports a problem if it ends.
    pub(crate) async fn supervise(&self, name: &str, task: impl Future) {
        task.await;
        tokio::time::sleep(EXIT_GRACE).await;
        let finding = Finding {
            text: "this background task of pgha has stopped unexpectedly".to_owned(),
            hint: "restart the sidecar, and report this as a bug with the member's log".to_owned(),
        };
        self.set(&format!("task {name}"), Some(finding));
    }

    /// What the problems and warnings mean for an election.
    pub fn readiness(&self) -> Readiness {
        let worst = |of: &RankedFindings| of.lock().values().map(|(_, rank)| *rank).max();
        worst(&self.problems)
            .max(worst(&self.warnings))
            .unwrap_or_default()
    }
}

fn without_ranks(findings: &RankedFindings) -> BTreeMap<String, Finding> {
    let findings = findings.lock();
    let each = findings.iter();
    each.map(|(name, (it, _))| (name.clone(), it.clone()))
        .collect()
}

/// Replaces control characters, so that user-chosen table and role names cannot forge log lines.
fn on_one_line(Finding { text, hint }: Finding) -> Finding {
    let [text, hint] = [text, hint].map(|it| single_line(&it));
    Finding { text, hint }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_ends_is_a_problem() {
        let findings = LocalFindings::new(Wake::default());
        let running = findings.supervise("scrub", std::future::pending::<()>());
        tokio::select! {
            biased;
            () = running => {}
            () = findings.supervise("prewarm", async {}) => {}
        }
        assert_eq!(Vec::from_iter(findings.all().keys()), ["task prewarm"]);
    }

    #[test]
    fn readiness_follows_the_worst_finding_whatever_its_name() {
        let findings = LocalFindings::new(Wake::default());
        let (text, hint) = Default::default();
        let found = Some(Finding { text, hint });
        findings.warn("backup check", found.clone());
        assert_eq!(findings.readiness(), Readiness::Ready);
        findings.warn_unchecked("catalog", found.clone());
        findings.set_ranked("libraries", found, Readiness::Differs);
        assert_eq!(findings.readiness(), Readiness::Differs);
        findings.set("libraries", None);
        assert_eq!(findings.readiness(), Readiness::Doubtful);
    }
}
