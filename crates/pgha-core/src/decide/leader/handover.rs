//! The handovers that the Raft leader begins or aborts itself.

use std::cmp::Reverse;
use std::time::Duration;

use super::TRANSFER_DELAY;
use super::automatic::DEADLINE_MS;
use super::reports::Reports;
use crate::Command;
use crate::decide::{Decision, Input};
use crate::journal::{Cause, JournalEntry};
use crate::operation::{Change, Operation};
use crate::report::{MemberReport, MemberState};
use crate::state::PrimaryRecord;
use crate::takeover::Replicas;

/// How long a handover that cannot be refused waits for copies of the declared slots.
const SLOT_COPY_TIMEOUT: Duration = Duration::from_secs(10);
/// A handover that fails interrupts writes, and most likely fails again.
const REPAIR_RETRY_DELAY: Duration = Duration::from_secs(300);

/// Begins a handover for a primary that shuts down, and aborts one at its deadline.
pub(super) fn manage(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    holder: Option<&MemberReport>,
    decision: &mut Decision,
) {
    match &input.state.handover {
        Some(handover) => {
            // The holder began to count later than this member, so it gets some more time.
            let overdue =
                input.since.handover + Duration::from_millis(handover.deadline_ms) + TRANSFER_DELAY;
            // A stop cannot be withdrawn. Aborting the handover now would wrongly suggest that the
            // primary stays. A busy primary may be late with its report.
            let holder = holder.or_else(|| input.live_report(&record.node));
            if holder.is_some_and(|it| it.state == MemberState::Stopping || it.health.advances) {
                return;
            }
            decision.wake(input.now, overdue);
            if input.now >= overdue {
                let why = "it timed out".to_owned();
                decision.propose(Command::HandoverEnd {
                    epoch: record.epoch,
                    why,
                });
            }
        }
        None if holder.is_some_and(|report| report.shutting_down) => {
            let view = reports.view();
            let keeper = view.slot_keeper();
            if keeper.is_err() && wait_for_slot_copies(input, record, decision) {
                return;
            }
            decision.propose(Command::Handover {
                epoch: record.epoch,
                target: keeper.ok().flatten().cloned(),
                deadline_ms: DEADLINE_MS,
            });
        }
        None => {}
    }
}

/// Proposes a switchover away from a primary with corrupt pages.
pub(super) fn leave_corrupt_primary(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    holder: &MemberReport,
    decision: &mut Decision,
) {
    let state = input.state;
    let may = !state.paused && state.handover.is_none();
    let Some(corruption) = holder.integrity.corruption.filter(|_| may) else {
        return;
    };
    let was_aborted = input.since.handover > input.since.phase;
    let came_back = state.journal.last().is_some_and(is_failed_switchover);
    let tried = input.since.handover.max(input.since.phase);
    if (was_aborted || came_back) && input.now < tried + REPAIR_RETRY_DELAY {
        return;
    }
    let replicas = Replicas::new(state, record, reports.all_fresh(), holder.received);
    let clean = replicas
        .fit_successors()
        .filter(|report| report.integrity.is_clean_after(corruption));
    let priority = |report: &&MemberReport| Some(state.members.get(&report.name)?.priority);
    let has_slots = |report: &MemberReport| reports.view().check_slots(&report.name).is_ok();
    let next = clean.max_by_key(|it| (has_slots(it), Reverse(it.readiness), priority(it)));
    if let Some(next) = next
        && (has_slots(next) || !wait_for_slot_copies(input, record, decision))
    {
        decision.propose(Command::Operation(Operation {
            by: format!("pgha, because {} has corrupt pages", record.node),
            at: input.fresh.at.clone(),
            change: Change::Switchover {
                epoch: record.epoch,
                to: Some(next.name.clone()),
                deadline_ms: DEADLINE_MS,
            },
        }));
    }
}

fn is_failed_switchover(entry: &JournalEntry) -> bool {
    entry.cause == Cause::Switchover && entry.primary == entry.previous_primary
}

/// Returns true while a handover that cannot be refused should still wait.
fn wait_for_slot_copies(
    input: &Input<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) -> bool {
    decision.blocked.push(record.index);
    input.local.leader.blocked.total(record.index) < SLOT_COPY_TIMEOUT
}
