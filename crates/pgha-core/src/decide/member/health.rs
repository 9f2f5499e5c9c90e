//! What a member reports about its disks, logins and recovery (decision 0048).

use std::time::Duration;

use super::handover;
use crate::decide::timers::LATE_AFTER;
use crate::decide::{Action, Decision, Input, Tree};
use crate::health::HealthReport;
use crate::report::{MemberState, Role};
use crate::state::PrimaryRecord;
use crate::text::human_bytes;
use crate::{Epoch, Reason, StartKind};

/// A replica that was named primary may go this long without progress before it has opened.
const PROMOTION_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a restart in place may go without progress, if a replica could take over instead. A
/// restart loses nothing, so it gets more time than a promotion.
const RESTART_STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// How long the primary of `record` may go without progress before it has opened.
pub(in crate::decide) const fn stall_timeout(record: &PrimaryRecord) -> Duration {
    match record.kind {
        StartKind::Promotion => PROMOTION_STALL_TIMEOUT,
        StartKind::Restart | StartKind::Initial | StartKind::Reinstatement => RESTART_STALL_TIMEOUT,
    }
}

/// Leaves a stopped PostgreSQL alone while its disk stalls, and returns true then. Starts would
/// time out, and count as a fault of the data.
pub(super) fn wait_for_disk(input: &Input<'_>, decision: &mut Decision) -> bool {
    if input.local.tree != Tree::Empty || !input.local.health.io_stalls() {
        return false;
    }
    if input.local.lease.epoch != Epoch::NONE {
        decision.act(Action::DropLease);
    }
    decision.set_state(Role::None, MemberState::Stopped, Reason::Hung);
    true
}

/// Puts a health problem, or the progress of recovery, into the state that operators see.
pub(super) fn describe(input: &Input<'_>, decision: &mut Decision) {
    let (local, why) = (input.local, &mut decision.why);
    let disk = local
        .run
        .abandoned
        .as_deref()
        .or_else(|| local.health.disk_problem());
    let logins = local.health.login_problem();
    let logins = logins.map(|error| format!("new clients cannot log in: {error}"));
    if let Some(problem) = disk.map(str::to_owned).or(logins) {
        if why.reason != Some(Reason::Hung) {
            (why.state, why.reason) = (MemberState::Failed, Some(Reason::Hung));
        }
        why.detail = Some(problem);
    } else if why.detail.is_none() && local.epochs.gate_open.is_none() {
        why.detail = progress(input);
    }
}

/// How far recovery is, while PostgreSQL takes no sessions or is being promoted.
fn progress(input: &Input<'_>) -> Option<String> {
    let Some(probe) = &input.local.run.probe else {
        return input.local.health.step().map(str::to_owned);
    };
    let record = becoming_primary(input).filter(|_| probe.in_recovery)?;
    // Whole MiB, as each change of the report wakes every member.
    let left = probe.replayed.bytes_behind(record.lsn) >> 20 << 20;
    (left > 0).then(|| format!("replaying WAL, {} left", human_bytes(left)))
}

fn becoming_primary<'a>(input: &Input<'a>) -> Option<&'a PrimaryRecord> {
    let record = input.state.primary();
    record.filter(|record| !record.opened && input.is_mine(record))
}

pub(in crate::decide) fn report(input: &Input<'_>) -> HealthReport {
    let (local, health) = (input.local, &input.local.health);
    let advances = |record| health.has_advanced_within(stall_timeout(record), input.now);
    HealthReport {
        disk: health.disk(),
        logins_fail: health.logins_fail() || local.faults.down_for_logins,
        advances: becoming_primary(input).is_some_and(advances) || handover::is_advancing(input),
        store_stalls: input.store_stalls(),
        is_late: local
            .run
            .probe
            .as_ref()
            .is_some_and(|it| input.now >= it.at + LATE_AFTER)
            || health.io_pending() >= LATE_AFTER
            || health.wal_stalled_since(LATE_AFTER).is_some(),
        replay_blocked: local
            .run
            .probe
            .as_ref()
            .is_some_and(|it| it.is_replay_blocked),
    }
}
