//! The Raft leader's work while there is a primary: revoking its epoch, recording its opening, and
//! journaling late loss reports.

use super::leadership::transfer_leadership;
use super::reports::Reports;
use super::revoke::revoke_cause;
use super::{automatic, handover, major_upgrade, synchronous};
use crate::command::Revoke;
use crate::decide::{Decision, Input};
use crate::downtime::LastWritable;
use crate::state::PrimaryRecord;
use crate::{Command, Reason};

pub(super) fn watch(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) {
    if let Some((cause, steps)) = revoke_cause(input, reports, record, decision) {
        let revoke = Revoke {
            expected: record.epoch,
            cause,
            leader: input.me.name.clone(),
            at: input.fresh.at.clone(),
            steps,
        };
        return decision.propose(Command::Revoke(revoke));
    }
    let holder = reports
        .fresh(&record.node)
        .filter(|report| report.nonce == record.nonce);
    if !record.opened {
        let opened = holder
            .and_then(|r| r.opened.clone())
            .filter(|o| o.epoch == record.epoch);
        if let Some(opened) = opened {
            return decision.propose(Command::Opened(opened));
        }
        transfer_leadership(input, reports, decision);
        // The previous primary forgets its measurement once this one serves.
        journal_downtime(input, reports, decision);
        if let Some(holder) = holder.filter(|report| report.integrity.forbids_writes()) {
            let why = holder.promotion_blocker().unwrap_or_default();
            let text = format!("{}: {why}", record.node);
            decision.why.cluster = Some((Reason::SortsDifferently, text));
            return;
        }
        let progress = holder.and_then(|report| report.detail.as_ref());
        let progress = progress.map_or_else(String::new, |detail| format!(": {detail}"));
        let text = format!(
            "{} is becoming primary of epoch {}{progress}",
            record.node, record.epoch
        );
        decision.why.cluster = Some((Reason::Promoting, text));
        return;
    }
    journal_losses(input, reports, decision);
    synchronous::reconcile(input, record, holder, reports, decision);
    journal_downtime(input, reports, decision);
    handover::manage(input, reports, record, holder, decision);
    major_upgrade::advance(input, record, decision);
    if let Some(holder) = holder {
        handover::leave_corrupt_primary(input, reports, record, holder, decision);
    }
    transfer_leadership(input, reports, decision);
    automatic::run_schedule(input, reports, record, decision);
    automatic::leave_taken_timeline(input, record, decision);
    automatic::journal_slots(input, holder, decision);
    automatic::revert_failing_parameter(input, reports, decision);
    if let Some(holder) = holder {
        automatic::lower_lease_ceiling(input, holder, decision);
        automatic::raise_replication_limit(input, holder, decision);
    }
}

/// Journals the downtime that a primary has measured, even if it has stepped down since.
fn journal_downtime(input: &Input<'_>, reports: &Reports<'_>, decision: &mut Decision) {
    let is_awaited = |last: &LastWritable| {
        let mut entries = input.state.journal.iter().rev();
        last.is_firsthand() && entries.any(|it| it.epoch == last.epoch && it.awaits_writes)
    };
    let mut reported = reports.all_fresh().filter_map(|it| it.last_writable);
    if let Some(LastWritable {
        epoch, downtime_ms, ..
    }) = reported.find(is_awaited)
    {
        let holder = reports.all_fresh().find(|it| it.gate_open == Some(epoch));
        let routed_ms = holder.and_then(|it| it.standbys.as_ref()?.routed_ms);
        decision.propose(Command::Writable {
            epoch,
            downtime_ms,
            routed_ms,
        });
    }
}

/// Journals what a member that is back reports as lost.
fn journal_losses(input: &Input<'_>, reports: &Reports<'_>, decision: &mut Decision) {
    let mut reported = reports.all_fresh().filter_map(|report| {
        let (epoch, range) = report.lost?;
        let by = report.name.clone();
        let is_new = !input.state.has_journaled(epoch, &range, &by);
        is_new.then_some(Command::Lost { epoch, range, by })
    });
    let mut counted = reports.all_fresh().filter_map(|report| {
        let (epoch, commits) = report.lost_commits?;
        let by = report.name.clone();
        let lacks = input.state.lacks_commit_count(epoch, commits, &by);
        lacks.then_some(Command::LostCommits { epoch, commits, by })
    });
    if let Some(command) = reported.next().or_else(|| counted.next()) {
        decision.propose(command);
    }
}
