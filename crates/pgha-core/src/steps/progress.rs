//! The result of looking at one step.

use crate::operation::{Attempt, Change, Obstacle, RefusalCode, Transition};

/// How a step stands. An error means that it is blocked for now.
pub(super) type Checked = Result<Progress, Obstacle>;

pub(super) enum Progress {
    /// Work of unknown length is under way.
    Working(String),
    Advance(Transition, Option<Change>),
    /// The step is complete, but a better result is worth a short wait.
    Provisional(Obstacle, Transition),
    /// The attempt was interrupted, and another may succeed.
    Interrupted(Obstacle),
    /// The step is impossible, and this attempt has changed nothing.
    Refused(Obstacle),
    Failed(Obstacle),
}

pub(super) const fn begin(attempt: Attempt, change: Option<Change>) -> Progress {
    Progress::Advance(Transition::Begin(attempt), change)
}

pub(super) const fn finish(text: String) -> Progress {
    Progress::Advance(Transition::Finish(text, None), None)
}

pub(super) fn fail(code: RefusalCode, text: impl Into<String>) -> Progress {
    Progress::Failed(Obstacle::new(code, text))
}
