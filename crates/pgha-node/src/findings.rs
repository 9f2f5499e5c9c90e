//! Problems on this member that need an operator. `status`, `doctor`, the web UI and notifications
//! read them from here.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use pgha_core::profile::Readiness;
use pgha_core::report::Finding;
use pgha_core::text::single_line;

use crate::wake::Wake;

/// The finding for a replica whose replay an operator has paused.
pub(crate) const REPLAY_PAUSED: &str = "replay";

/// The finding for a member with corrupt pages.
pub const CORRUPT_PAGES: &str = "pages";

/// The finding for a member whose PostgreSQL would not start again.
pub const TAKEOVER: &str = "takeover";

/// The finding for a member that lacks something the others have.
pub const DIFFERS: &str = "differences";

/// The name suffix of a warning about a check that has no result.
const UNCHECKED_SUFFIX: &str = " check";

/// This member's findings, keyed by stable names such as `pooler` or `notifications`.
pub struct LocalFindings {
    problems: Mutex<BTreeMap<String, Finding>>,
    /// Things that still work but will need an operator soon.
    warnings: Mutex<BTreeMap<String, Finding>>,
    /// Wakes the agent, which reports changes to the other members.
    wake: Wake,
}

impl LocalFindings {
    pub fn new(wake: Wake) -> Self {
        Self {
            problems: Mutex::default(),
            warnings: Mutex::default(),
            wake,
        }
    }

    pub fn all(&self) -> BTreeMap<String, Finding> {
        self.lock().clone()
    }

    /// Sets the problem called `name`, or clears it with `None`.
    pub fn set(&self, name: &str, finding: Option<Finding>) {
        let finding = finding.map(on_one_line);
        let mut problems = self.lock();
        if problems.get(name) == finding.as_ref() {
            return;
        }
        match finding {
            Some(Finding { text, hint }) => {
                tracing::warn!(way_out = hint, "{name}: {text}");
                problems.insert(name.to_owned(), Finding { text, hint });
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
        let warnings = self.warnings.lock();
        warnings.clone()
    }

    /// Sets the warning called `name`, or clears it with `None`.
    pub fn warn(&self, name: &str, warning: Option<Finding>) {
        let mut warnings = self.warnings.lock();
        match warning {
            Some(warning) => warnings.insert(name.to_owned(), on_one_line(warning)),
            None => warnings.remove(name),
        };
    }

    /// Records that the check called `name` failed or timed out, or with `None` that it has a
    /// result again.
    pub fn warn_unchecked(&self, name: &str, warning: Option<Finding>) {
        self.warn(&format!("{name}{UNCHECKED_SUFFIX}"), warning);
    }

    /// What the problems and warnings mean for an election.
    pub fn readiness(&self) -> Readiness {
        if [TAKEOVER, DIFFERS]
            .iter()
            .any(|it| self.lock().contains_key(*it))
        {
            return Readiness::Differs;
        }
        let warnings = self.warnings.lock();
        match warnings.keys().any(|name| name.ends_with(UNCHECKED_SUFFIX)) {
            true => Readiness::Doubtful,
            false => Readiness::Ready,
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Finding>> {
        self.problems.lock()
    }
}

/// Replaces control characters, so that user-chosen table and role names cannot forge log lines.
fn on_one_line(Finding { text, hint }: Finding) -> Finding {
    let [text, hint] = [text, hint].map(|it| single_line(&it));
    Finding { text, hint }
}
