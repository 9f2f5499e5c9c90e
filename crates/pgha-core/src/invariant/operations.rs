//! P17: an operation reports its true outcome.

use super::Violation;
use crate::MemberName;
use crate::operation::{Operations, Record, Step};

/// What has really happened on a member since an operation started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// A new postmaster was started.
    pub restarted: bool,
    /// A clone replaced the data directory.
    pub cloned: bool,
    /// PostgreSQL runs now.
    pub runs: bool,
}

/// P17: the step that an operation has just completed has had its effect.
pub fn check_step_effect(
    record: &Record,
    effects: impl Fn(&MemberName) -> Effects,
) -> Result<(), Violation> {
    let last = record.steps.iter().zip(&record.finished).next_back();
    let claim = match last {
        // After a switchover the former primary starts in the next step.
        Some((Step::Restart(name, _), done))
            if done.epoch.is_none() && !effects(name).restarted =>
        {
            done
        }
        Some((Step::Reinit(name), done)) if !effects(name).cloned => done,
        Some((Step::AwaitStopped(name), done)) if effects(name).runs => done,
        _ => return Ok(()),
    };
    Err(Violation::FalseOutcome {
        operation: record.title.clone(),
        what: format!("falsely reports: {}", claim.text),
    })
}

/// P17: no operation runs beside an earlier one that holds one of its locks.
pub fn check_no_conflict(operations: &Operations) -> Result<(), Violation> {
    let clash = operations.running().find_map(|record| {
        let earlier = operations
            .conflict(record)
            .filter(|it| it.index < record.index)?;
        Some(Violation::FalseOutcome {
            operation: record.title.clone(),
            what: format!("runs during the {}", earlier.title),
        })
    });
    clash.map_or(Ok(()), Err)
}
