//! What the Raft leader does for the group itself: it keeps away from the primary, and raises the feature level.

use super::{Reports, TRANSFER_PAUSE};
use crate::decide::{Action, Decision, Input};
use crate::membership::votes_are_missing;
use crate::state::PrimaryRecord;
use crate::{Command, Level, MemberName, RaftId};

/// The length of a member's turn. Two attempts never fall into the same one.
const TURN_NANOS: u64 = TRANSFER_PAUSE.as_secs() * 1_000_000_000;

/// Losing the Raft leader and the primary together costs an election on top of the lease: keep them apart.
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
    let due = input.since.phase.max(tried) + TRANSFER_PAUSE;
    if input.now < due {
        // No later: the next event in a quiet cluster may be the end of the primary, the worst moment to move the lead.
        return decision.wake(input.now, due);
    }
    if !leaving && voters_change(input, reports) {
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
    // A member that was asked in vain may never be able to lead, so each one has its turn.
    let turn = tried.as_nanos() / TURN_NANOS;
    let count = others.len().max(1) as u64;
    let next = usize::try_from(turn % count).unwrap_or(0);
    if let Some(name) = others.get(next) {
        decision.act(Action::TransferLeadership((*name).clone()));
    }
}

/// Whether a change of membership is under way, or a member that answers still waits for its vote. Without a Raft
/// leader, a voter that does not know the newest membership refuses the primary's renewals, and an attempt to move the
/// leadership may cost more than a lease.
fn voters_change(input: &Input<'_>, reports: &Reports<'_>) -> bool {
    let voters = input.raft.voters.keys().copied().collect();
    let answers = |name: &MemberName| reports.fresh(name).is_some();
    input.raft.quorums.are_changing() || votes_are_missing(input.state, &voters, answers)
}

/// Proposes the highest level that every member knows. A member that is away may come back with its old program, so the
/// level waits for it.
pub(super) fn raise_level(input: &Input<'_>, reports: &Reports<'_>, decision: &mut Decision) {
    if input.raft.quorums.are_changing() {
        return;
    }
    let members = input.state.voting_members();
    // A member that was taken out is sent the log for as long as it has its vote, and may have an older program.
    let is_leaving = |id: &RaftId| members.values().all(|member| member != id);
    if input.raft.voters.keys().any(is_leaving) {
        return;
    }
    let knows = |(name, raft_id): (&MemberName, &RaftId)| {
        let report = reports.fresh(name).filter(|r| r.raft_id == *raft_id);
        report.map_or(Level::FIRST, |report| report.knows)
    };
    let expected = input.state.level;
    // A Raft leader that was taken out leads on until its own vote is gone, and is sent what it proposes.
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
