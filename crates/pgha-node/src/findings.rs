//! Problems on this member that need an operator. `status`, `doctor`, the web UI and notifications
//! read them from here.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use pgha_core::profile::Readiness;
use pgha_core::report::Finding;
use pgha_core::text::single_line;

use crate::wake::Wake;

/// The finding for a replica whose replay an operator has paused.
pub(crate) const PAUSED: &str = "replay";

/// The finding for a member with corrupt pages.
pub const PAGES: &str = "pages";

/// The finding for a member whose PostgreSQL would not start again.
pub const TAKEOVER: &str = "takeover";

/// The finding for a member that lacks something the others have.
pub const DIFFERS: &str = "differences";

/// The name suffix of a warning about a check that has no result.
const UNCHECKED: &str = " check";

/// This member's findings, keyed by stable names such as `pooler` or `notifications`.
pub struct Troubles {
    known: Mutex<BTreeMap<String, Finding>>,
    /// Things that still work but will need an operator soon.
    warnings: Mutex<BTreeMap<String, Finding>>,
    /// Wakes the agent, which reports changes to the other members.
    wake: Wake,
}

impl Troubles {
    pub fn new(wake: Wake) -> Self {
        Self {
            known: Mutex::default(),
            warnings: Mutex::default(),
            wake,
        }
    }

    pub fn all(&self) -> BTreeMap<String, Finding> {
        self.lock().clone()
    }

    /// Sets the problem called `name`, or clears it with `None`.
    pub fn note(&self, name: &str, trouble: Option<Finding>) {
        let trouble = trouble.map(on_one_line);
        let mut known = self.lock();
        if known.get(name) == trouble.as_ref() {
            return;
        }
        match trouble {
            Some(Finding { text, hint }) => {
                tracing::warn!(way_out = hint, "{name}: {text}");
                known.insert(name.to_owned(), Finding { text, hint });
            }
            None => {
                tracing::info!("{name}: mended");
                known.remove(name);
            }
        }
        drop(known);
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
        self.warn(&format!("{name}{UNCHECKED}"), warning);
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
        match warnings.keys().any(|name| name.ends_with(UNCHECKED)) {
            true => Readiness::Doubtful,
            false => Readiness::Ready,
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Finding>> {
        self.known.lock()
    }
}

/// Replaces control characters, so that user-chosen table and role names cannot forge log lines.
fn on_one_line(Finding { text, hint }: Finding) -> Finding {
    let [text, hint] = [text, hint].map(|it| single_line(&it));
    Finding { text, hint }
}
