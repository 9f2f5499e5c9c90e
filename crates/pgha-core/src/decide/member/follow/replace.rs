//! Replaces the data with `pg_rewind`, or else with a clone.

use super::origin::{Origin, wait};
use crate::Reason;
use crate::decide::member::clones::wait_after_unproven_clones;
use crate::decide::member::control::{begin_job, stop_for, wait_for_job_backoff};
use crate::decide::{Decision, Input, JobKind, StopMode, Tree};
use crate::report::{MemberState, Role};

/// Consecutive failed rewinds before the data is re-cloned.
const REWIND_FAILURES_MAX: u32 = 2;

pub(super) fn rewind(input: &Input<'_>, origin: Origin<'_>, decision: &mut Decision) {
    let has_failed = input.local.faults.job.as_ref().is_some_and(|failure| {
        matches!(failure.kind, JobKind::Rewind { .. }) && failure.count >= REWIND_FAILURES_MAX
    });
    if has_failed {
        return clone(input, origin, Reason::Diverged, decision);
    }
    let Some(from) = origin.rewind_source(input) else {
        return origin.wait_to_rewind(input, decision);
    };
    decision.set_state(Role::None, MemberState::Rewinding, Reason::Rewinding);
    let epoch = input.state.epoch;
    begin_job(input, JobKind::Rewind { from, epoch }, decision);
}

pub(super) fn clone(input: &Input<'_>, origin: Origin<'_>, why: Reason, decision: &mut Decision) {
    // Turns by name need the wish to be known before the source becomes available to all at once.
    decision.why.wants_clone = matches!(origin, Origin::Source(_));
    let Some(from) = origin.clone_source(input) else {
        return origin.wait(input, decision);
    };
    let (is_stopped, epoch) = (input.local.tree == Tree::Empty, input.state.epoch);
    let kind = JobKind::Clone { from, epoch };
    decision.set_state(Role::None, MemberState::Cloning, Reason::Cloning);
    // A member whose clones fail must not keep the primary's turn.
    if is_stopped
        && (wait_for_job_backoff(input, &kind, decision)
            || wait_after_unproven_clones(input, decision))
    {
        return;
    }
    if !origin.request_turn(input, decision) {
        wait(input, Reason::WaitingToClone, decision);
    } else if is_stopped {
        begin_job(input, kind, decision);
    } else {
        stop_for(input, StopMode::Fast, why, decision);
    }
}
