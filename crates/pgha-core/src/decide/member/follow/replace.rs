//! Replaces the data with `pg_rewind`, or else with a base backup.

use super::facts::primary_report;
use crate::decide::member::clones::{is_clone_source, request_turn, wait_after_unproven_clones};
use crate::decide::member::control::{begin_job, stop, wait_for_job_backoff};
use crate::decide::{Decision, Input, JobKind, ReceivedReport, StopMode, Tree};
use crate::report::{MemberReport, MemberState, Role};
use crate::state::PrimaryRecord;
use crate::{MemberName, Reason};

/// Consecutive failed rewinds before the data is re-cloned.
const REWIND_FAILURES_MAX: u32 = 2;

pub(super) fn rewind(input: &Input<'_>, record: &PrimaryRecord, decision: &mut Decision) {
    let failed = input.local.faults.job.as_ref().is_some_and(|failure| {
        matches!(failure.kind, JobKind::Rewind { .. }) && failure.count >= REWIND_FAILURES_MAX
    });
    if failed {
        return clone(input, record, Reason::Diverged, decision);
    }
    if !may_rewind(input, record) {
        return await_rewind(input, record, (Role::None, MemberState::Stopped), decision);
    }
    decision.set_state(Role::None, MemberState::Rewinding, Reason::Rewinding);
    let kind = JobKind::Rewind {
        from: record.node.clone(),
        epoch: record.epoch,
    };
    begin_job(input, kind, decision);
}

/// Whether `pg_rewind` works. Before its first checkpoint the primary's control file still names
/// its old timeline, and `pg_rewind` would find nothing to do.
pub(super) fn may_rewind(input: &Input<'_>, record: &PrimaryRecord) -> bool {
    record.opened
        && primary_report(input, record)
            .is_some_and(|report| report.checkpointed == Some(record.timeline))
}

/// Shows why `pg_rewind` cannot run. A checkpoint ends by itself, but a broken link may not.
pub(super) fn await_rewind(
    input: &Input<'_>,
    record: &PrimaryRecord,
    (role, state): (Role, MemberState),
    decision: &mut Decision,
) {
    let primary = &record.node;
    if input.live_report(primary).is_some() {
        return decision.set_state(role, state, Reason::WaitingForCheckpoint);
    }
    decision.set_state(role, state, Reason::NotStreaming);
    decision.why.detail = Some(format!(
        "the data needs pg_rewind, but the primary {primary} is unreachable from here"
    ));
}

pub(super) fn clone(
    input: &Input<'_>,
    record: &PrimaryRecord,
    why: Reason,
    decision: &mut Decision,
) {
    let primary = primary_report(input, record).filter(|_| record.opened && input.raft.quorum);
    if !matches!(input.local.tree, Tree::Empty) {
        if primary.is_some_and(|primary| !request_turn(input, primary, decision)) {
            // Until its turn comes it serves the reads that it can.
            return decision.set_state(Role::Replica, MemberState::Fenced, Reason::WaitingToClone);
        }
        stop(input, StopMode::Fast, decision);
        return decision.set_state(Role::None, MemberState::Stopping, why);
    }
    if !input.raft.quorum {
        return decision.set_state(Role::None, MemberState::Stopped, Reason::NoQuorum);
    }
    let Some(primary) = primary else {
        return decision.set_state(Role::None, MemberState::Stopped, Reason::WaitingForPrimary);
    };
    decision.set_state(Role::None, MemberState::Cloning, Reason::Cloning);
    let kind = JobKind::Clone {
        from: clone_source(input, record),
        epoch: record.epoch,
    };
    // A member whose clones fail must not keep the turn.
    if wait_for_job_backoff(input, &kind, decision) || wait_after_unproven_clones(input, decision) {
        return;
    }
    if request_turn(input, primary, decision) {
        begin_job(input, kind, decision);
    } else {
        decision.set_state(Role::None, MemberState::Stopped, Reason::WaitingToClone);
    }
}

/// Chooses a streaming replica to clone from, to spare the primary. Otherwise chooses the primary.
/// Any source in this member's site comes before those in other sites.
fn clone_source(input: &Input<'_>, record: &PrimaryRecord) -> MemberName {
    let member = input.state.members.get(&input.me.name);
    let wanted = member.and_then(|member| member.tags.clone_from.as_ref());
    let end = primary_report(input, record).and_then(|primary| primary.received);
    let good = |report: &MemberReport| {
        let is_clean = match input.local.host.integrity.corruption {
            Some(corruption) => report.integrity.is_clean_after(corruption),
            None => report.integrity.corruption.is_none(),
        };
        is_clean && is_clone_source(input, report, end) && report.timeline == Some(record.timeline)
    };
    let may_give = |peer: &&ReceivedReport| peer.refused_at.is_none() && good(&peer.report);
    let named = wanted.and_then(|name| input.peers.get(name));
    let source = named.filter(may_give);
    let is_near = |name| input.state.site_of(name) == input.state.site_of(&input.me.name);
    let any = || {
        let replica = input
            .peers
            .values()
            .filter(may_give)
            .min_by_key(|it| !is_near(&it.report.name))?;
        // A repair waits for a replica that is known to be intact.
        let is_primary_nearer = is_near(&record.node)
            && !is_near(&replica.report.name)
            && input.local.host.integrity.corruption.is_none();
        (wanted != Some(&record.node) && !is_primary_nearer).then_some(replica)
    };
    source
        .or_else(any)
        .map_or_else(|| record.node.clone(), |peer| peer.report.name.clone())
}
