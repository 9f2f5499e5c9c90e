//! Repairs page corruption: a primary switches over, and a replica re-clones. Both require a member
//! with a clean scrub (P13).

use std::cmp::Reverse;
use std::time::Duration;

use super::handover::wait_for_slot_copies;
use super::reports::Reports;
use super::{Action, Decision, Input};
use crate::Command;
use crate::journal::{Cause, JournalEntry};
use crate::operation::{Change, Operation};
use crate::report::{MemberReport, MemberState};
use crate::settings::SyncMode;
use crate::state::PrimaryRecord;

/// A handover that fails interrupts writes, and most likely fails again.
const RETRY_DELAY: Duration = Duration::from_secs(300);
const DEADLINE_MS: u64 = 20_000;

/// On the Raft leader, proposes a switchover away from a primary with corrupt pages.
pub(super) fn hand_over(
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
    if (was_aborted || came_back) && input.now < tried + RETRY_DELAY {
        return;
    }
    let clean = reports.all_fresh().filter(|report| {
        report.integrity.is_clean_after(corruption)
            && !report.integrity.collation_mismatch
            && input.is_successor(report, record, holder.received)
    });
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

/// Re-clones a streaming replica with corrupt pages. A delayed replica is exempt, because its old
/// data is its purpose.
pub(super) fn reclone(input: &Input<'_>, primary: &MemberReport, decision: &mut Decision) {
    let local = input.local;
    let Some(corruption) = local
        .host
        .integrity
        .corruption
        .filter(|it| local.faults.repaired != Some(*it))
    else {
        return;
    };
    let own = input.state.members.get(&input.me.name);
    let is_delayed = own.is_some_and(|own| own.tags.apply_delay_ms > 0);
    let may = !input.state.paused && !is_delayed && !local.host.integrity.lacks_space_for_clone;
    let is_free = local.requests.pending().is_none();
    if may && is_free && primary.integrity.is_clean_after(corruption) && !would_block_commits(input)
    {
        decision.act(Action::Repair(corruption));
    }
}

/// Whether commits would block for the duration of the clone.
fn would_block_commits(input: &Input<'_>) -> bool {
    let settings = &input.state.settings;
    let others = input.state.data_members().filter(|(name, member)| {
        let streams = |report: &MemberReport| report.state == MemberState::Streaming;
        member.can_be_sync_standby()
            && member.tags.replicate_from.is_none()
            && input.live_report(name).is_some_and(streams)
    });
    settings.sync_mode == SyncMode::Strict && (others.count() as u64) < settings.sync_count
}
