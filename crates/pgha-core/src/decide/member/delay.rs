//! A delayed replica after a restart or a change of primary. PostgreSQL starts a WAL receiver only
//! when it has replayed its own WAL, which takes the whole delay.

use std::time::Duration;

use crate::Reason;
use crate::decide::{Decision, Input};
use crate::report::{MemberState, Role};

/// Replay works between its waits, so not every probe finds it waiting.
const WORK_MAX: Duration = Duration::from_secs(2);

/// Whether the standby has no WAL receiver because replay is waiting for its delay.
pub(super) fn is_waiting(input: &Input<'_>) -> bool {
    let seen = input
        .local
        .run
        .probe
        .as_ref()
        .zip(input.local.stream.delayed_at);
    seen.is_some_and(|(probe, at)| probe.receiver.is_none() && probe.at < at + WORK_MAX)
}

/// Reports the wait as what it is, rather than as a failure to stream.
pub(super) fn describe(input: &Input<'_>, decision: &mut Decision) {
    let why = &decision.why;
    let is_attaching = why.role == Role::Replica
        && why.state != MemberState::Streaming
        && matches!(
            why.reason,
            None | Some(Reason::Revoking | Reason::NotStreaming)
        );
    if is_attaching && is_waiting(input) {
        decision.set_state(Role::Replica, MemberState::Fenced, Reason::ApplyDelay);
        decision.why.detail = None;
    }
}
