//! Raft housekeeping: moves the Raft leadership away from the primary, and raises the feature
//! level.

use super::{Reports, TRANSFER_DELAY};
use crate::decide::{Action, Decision, Input};
use crate::membership::has_pending_voters;
use crate::state::PrimaryRecord;
use crate::{Command, Level, MemberName, RaftId};

/// The length of a member's turn. Two attempts never fall into the same one.
const TURN_NANOS: u64 = TRANSFER_DELAY.as_secs() * 1_000_000_000;

/// Losing the Raft leader and the primary together costs an election on top of the lease: keep them
/// apart.
pub(super) fn transfer_leadership(
    input: &Input<'_>,
    reports: &Reports<'_>,
    record: &PrimaryRecord,
    decision: &mut Decision,
) {
    // A Raft leader that was removed cannot take its own vote away.
    let leaving = input.local.shutting_down || !input.state.members.contains_key(&input.me.name);
    if (record.node != input.me.name && !leaving) || input.state.handover.is_some() {
        return;
    }
    let tried = input.raft.transfer_tried.unwrap_or_default();
    let due = input.since.phase.max(tried) + TRANSFER_DELAY;
    if input.now < due {
        // Wake exactly then: in a quiet cluster the next event may be the primary's failure, the
        // worst time for a transfer.
        return decision.wake(input.now, due);
    }
    if !leaving && are_voters_changing(input, reports) {
        return;
    }
    let may_lead = |name: &&MemberName| {
        **name != input.me.name
            && **name != record.node
            && reports
                .fresh(name)
                .is_some_and(|report| !report.shutting_down)
    };
    let others: Vec<&MemberName> = input.raft.voters.values().filter(may_lead).collect();
    // A member to which a transfer failed may never be able to take over, so rotate through all.
    let turn = tried.as_nanos() / TURN_NANOS;
    let count = others.len().max(1) as u64;
    let next = usize::try_from(turn % count).unwrap_or(0);
    if let Some(name) = others.get(next) {
        decision.act(Action::TransferLeadership((*name).clone()));
    }
}

/// Whether a change of membership is under way, or a member that answers still waits for its vote.
/// Without a Raft leader, a voter that does not know the newest membership refuses the primary's
/// renewals, and an attempt to move the leadership may cost more than a lease.
fn are_voters_changing(input: &Input<'_>, reports: &Reports<'_>) -> bool {
    let voters = input.raft.voters.keys().copied().collect();
    let answers = |name: &MemberName| reports.fresh(name).is_some();
    input.raft.quorums.are_changing() || has_pending_voters(input.state, &voters, answers)
}

/// Proposes the highest level that every member supports. An unreachable member may return with its
/// old binary, so the level waits for it.
pub(super) fn raise_level(input: &Input<'_>, reports: &Reports<'_>, decision: &mut Decision) {
    if input.raft.quorums.are_changing() {
        return;
    }
    let members = input.state.voting_members();
    // A removed member receives the log for as long as it is a voter, and may run an older binary.
    let is_leaving = |id: &RaftId| members.values().all(|member| member != id);
    if input.raft.voters.keys().any(is_leaving) {
        return;
    }
    let knows = |(name, raft_id): (&MemberName, &RaftId)| {
        let report = reports.fresh(name).filter(|r| r.raft_id == *raft_id);
        report.map_or(Level::FIRST, |report| report.knows)
    };
    let expected = input.state.level;
    // A removed Raft leader stays leader until its own vote is gone, and must apply what it
    // proposes.
    let known = members.iter().map(knows).chain([input.me.knows]);
    let Some(level) = known.min().filter(|level| *level > expected) else {
        return;
    };
    let command = Command::RaiseLevel {
        expected,
        level,
        members,
    };
    decision.propose(command);
}
