//! Starts a stopped replica, or replaces its data if that cannot follow.

use std::time::Duration;

use super::facts::{is_loss_journaled, is_untouched_clone, never_gets_consistent};
use super::origin::{Origin, wait};
use super::replace::{clone, rewind};
use crate::decide::member::control::{start_backoff_until, start_standby};
use crate::decide::member::maintenance::leave_stopped_while_paused;
use crate::decide::{Action, Decision, Input};
use crate::lineage::Verdict;
use crate::report::{MemberState, Role};
use crate::{Epoch, Reason};

/// Without a quorum, a stopped replica waits this long for one before it starts to serve reads.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Consecutive failed starts before the data is re-cloned.
const START_FAILURES_MAX: u32 = 3;

pub(super) fn reconcile(input: &Input<'_>, origin: Origin<'_>, decision: &mut Decision) {
    let is_certain = origin.is_certain(input);
    if !is_certain && input.now < input.since.phase + QUORUM_TIMEOUT {
        return decision.wake(input.now, input.since.phase + QUORUM_TIMEOUT);
    }
    if leave_stopped_while_paused(input, decision) {
        return;
    }
    let failures = &input.local.faults.start;
    let fails = is_certain && failures.count >= START_FAILURES_MAX;
    // A new clone would not start either.
    if (failures.count > 0 && failures.unrelated_to_data) || (fails && is_untouched_clone(input)) {
        decision.set_state(Role::None, MemberState::Failed, Reason::StartFailed);
        decision.why.detail = Some(failures.detail.clone());
        return start_standby(input, None, decision);
    }
    if fails && !is_loss_journaled(input) {
        return wait(input, Reason::StartFailed, decision);
    }
    if fails {
        return clone(input, origin, Reason::StartFailed, decision);
    }
    if is_certain && never_gets_consistent(input) {
        return clone(input, origin, Reason::NotStreaming, decision);
    }
    if let Some(epoch) = input.local.wal.rewound {
        return start_rewound(input, origin, epoch, decision);
    }
    match origin.verdict(input) {
        Some(Verdict::Diverged { .. } | Verdict::Impostor { .. }) if !is_loss_journaled(input) => {
            wait(input, Reason::Diverged, decision);
        }
        Some(Verdict::Diverged { .. }) if is_certain => rewind(input, origin, decision),
        Some(Verdict::Impostor { why }) if is_certain => {
            clone(input, origin, Reason::Diverged, decision);
            decision.why.detail.get_or_insert(why);
        }
        Some(Verdict::OnHistory) if is_certain && origin.lacks_required_wal(input) => {
            clone(input, origin, Reason::NotStreaming, decision);
        }
        Some(_) | None => {
            decision.set_state(Role::None, MemberState::Starting, Reason::Starting);
            start_standby(input, None, decision);
        }
    }
}

/// Starts data that was rewound in `epoch`. It is consistent only once it has replayed the origin's
/// WAL up to the end of the rewind, so without an upstream it would serve no reads.
fn start_rewound(input: &Input<'_>, origin: Origin<'_>, epoch: Epoch, decision: &mut Decision) {
    if origin.has_replaced(epoch) {
        return clone(input, origin, Reason::Diverged, decision);
    }
    let upstream = origin.as_upstream(input);
    let Some(upstream) = upstream.filter(|_| origin.is_certain(input) && origin.is_open()) else {
        return origin.wait(input, decision);
    };
    decision.set_state(Role::None, MemberState::Starting, Reason::Starting);
    match start_backoff_until(input) {
        Some(until) => decision.wake(input.now, until),
        None => decision.act(Action::StartAttached(upstream)),
    }
}
