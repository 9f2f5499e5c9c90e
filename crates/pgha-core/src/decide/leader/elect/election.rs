//! One election, and the answers to its Revoke.

use crate::MemberName;
use crate::decide::Input;
use crate::decide::leader::reports::Reports;
use crate::journal::{Cause, Restore};
use crate::report::{MemberReport, WalPosition};
use crate::state::Revoked;

/// What an election is decided from.
pub(super) struct Election<'a> {
    pub(super) input: &'a Input<'a>,
    pub(super) reports: &'a Reports<'a>,
    pub(super) revoked: &'a Revoked,
    /// The restore that this election is for, unless its operation has ended.
    pub(super) restore: Option<&'a Restore>,
    pub(super) answers: Vec<Answer<'a>>,
}

/// A member's answer to the current Revoke.
#[derive(Clone, Copy)]
pub(super) struct Answer<'a> {
    pub(super) report: &'a MemberReport,
    pub(super) wal_position: &'a WalPosition,
}

impl<'a> Election<'a> {
    /// Collects the answers.
    pub(super) fn new(
        input: &'a Input<'a>,
        reports: &'a Reports<'a>,
        revoked: &'a Revoked,
    ) -> Self {
        let restore = restore_in_progress(input, revoked);
        let answer = |report: &'a MemberReport| {
            let wal_position = report.wal_position.as_ref()?;
            let is_current =
                wal_position.epoch == input.state.epoch && wal_position.index == revoked.index;
            // Restored data lacks commits on purpose, so it takes part only in its own election (P2).
            let takes_part = restore.is_some() || !report.has_restored_data();
            (is_current && takes_part).then_some(Answer {
                report,
                wal_position,
            })
        };
        Self {
            input,
            reports,
            revoked,
            restore,
            answers: reports.all_fresh().filter_map(answer).collect(),
        }
    }

    /// Whether an operator has asked for this member.
    pub(super) fn is_requested(&self, name: &MemberName) -> bool {
        self.revoked.requested_target() == Some(name)
    }

    /// Whether an operator has accepted any loss for this member.
    pub(super) fn accepts_loss_for(&self, name: &MemberName) -> bool {
        self.revoked.cause.accepts_loss_for() == Some(name)
    }
}

/// The restore that this election is for, unless its operation has ended.
fn restore_in_progress<'a>(input: &Input<'_>, revoked: &'a Revoked) -> Option<&'a Restore> {
    let (Cause::Restore(attempt), (restore, true)) =
        (&revoked.cause, input.state.operations.restore()?)
    else {
        return None;
    };
    (**attempt == restore.ending_at(attempt.timeline, attempt.lsn)).then_some(attempt)
}
