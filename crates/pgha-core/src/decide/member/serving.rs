//! Whether a primary can acknowledge commits. The journal records the first time that it could,
//! which decides whether it has failed as primary (P22). Downtime is measured by the same rule.

use super::commits;
use crate::decide::timers::LATE_AFTER;
use crate::decide::{Decision, Input, Rationale, Tree};
use crate::report::MemberState;
use crate::{Epoch, Mono};

/// Wakes when a silent PostgreSQL counts as stalled. If it exits, its last probe is forgotten.
pub(super) fn watch(input: &Input<'_>, decision: &mut Decision) {
    if let Some(probe) = input
        .local
        .epochs
        .gate_open
        .and(input.local.run.probe.as_ref())
    {
        decision.wake(input.now, probe.at + LATE_AFTER);
    }
}

/// Since when this member cannot acknowledge commits of `epoch`. `None` while it can.
pub(in crate::decide) fn stopped_at(
    input: &Input<'_>,
    why: &Rationale,
    epoch: Epoch,
) -> Option<Mono> {
    let (local, now, set) = (input.local, input.now, input.state.sync_set());
    let probe = local.run.probe.as_ref();
    let standbys = probe.map(|it| {
        it.senders
            .iter()
            .filter(|it| set.lists(&it.standby))
            .count()
    });
    // PostgreSQL may have hung between the last probe and the opening or reopening of the gate.
    let reopened_at = local.lease.last_gap.map(|gap| gap.ended);
    let is_stopping = local.run.stopping.is_some() || why.state == MemberState::Stopping;
    let serves = local.epochs.gate_open == Some(epoch)
        && probe.map(|it| it.at) >= local.epochs.gate_opened_at.max(reopened_at)
        && local.lease.holds(epoch)
        && (!is_stopping || local.run.is_stop_delayed)
        && standbys >= Some(set.count());
    let deadlines = local.lease.deadlines.filter(|_| local.lease.epoch == epoch);
    let causes = [
        (!serves).then_some(now),
        local
            .faults
            .failing_since
            .filter(|_| local.tree == Tree::Empty),
        deadlines.map(|at| at.hold).filter(|at| *at <= now),
        probe
            .map(|it| it.at)
            .filter(|at| now.since(*at) >= LATE_AFTER),
        local.health.wal_stalled_since(LATE_AFTER),
        commits::stall(input).and_then(|_| local.synchronous.wait.stalled_since()),
    ];
    causes.into_iter().flatten().min()
}
