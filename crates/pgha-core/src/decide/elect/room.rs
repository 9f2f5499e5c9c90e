//! Who leads where disks are full. Room decides only among members that lose nothing by it.

use super::candidate::Candidate;
use super::lag::{behind, is_complete};
use super::{Decision, Input, Reports, TARGET_MAX, may_answer};
use crate::journal::Cause;
use crate::room::Room;
use crate::state::Revoked;

/// Refuses members with a full disk where one with room can lead instead. A member without its reserve is always refused: its
/// turn would cost an epoch, and end as the last one did.
pub(super) fn pass_over(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &mut [Candidate<'_>],
) {
    let may_serve = |c: &&Candidate<'_>| {
        let has_left = c.standing.former_primary && revoked.cause == Cause::Switchover;
        c.refused.is_none()
            && c.report.room.is_enough()
            && !has_left
            && input.state.futile_turns(&c.report.name) == 0
            && behind(input, reports, revoked, c).is_none()
    };
    let replaces = |roomy: &Candidate<'_>, full: &Candidate<'_>| {
        if full.standing.former_primary {
            return full.standing.end_is_exact && is_complete(input, reports, revoked, roomy);
        }
        let data = |c: &Candidate<'_>| (c.standing.position.timeline, c.standing.position.end);
        let can_fetch = roomy.standing.running && full.standing.running;
        data(roomy) >= data(full) || can_fetch
    };
    let refusal = |c: &Candidate<'_>| match c.report.room {
        Room::Enough => None,
        _ if goes_on(c) => None,
        Room::Full if revoked.ordered() == Some(&c.report.name) => None,
        Room::Full => {
            let mut roomy = candidates.iter().filter(may_serve);
            let other = roomy.find(|other| replaces(other, c))?;
            Some(format!(
                "its disk is full, and {} has room",
                other.report.name
            ))
        }
        Room::Exhausted => {
            Some("its disk is full, and so is the reserve: delete a file there".to_owned())
        }
    };
    let refusals: Vec<_> = candidates.iter().map(refusal).collect();
    for (candidate, refusal) in candidates.iter_mut().zip(refusals) {
        candidate.refused = candidate.refused.take().or(refusal);
    }
}

/// Whether `chosen` has a full disk, and a member with room may still answer.
pub(super) fn awaits(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &[Candidate<'_>],
    chosen: &Candidate<'_>,
    decision: &mut Decision,
) -> bool {
    let until = input.since.phase + TARGET_MAX;
    let is_ordered = revoked.ordered() == Some(&chosen.report.name);
    if chosen.report.room.is_enough() || is_ordered || goes_on(chosen) || input.now >= until {
        return false;
    }
    decision.wake(input.now, until);
    input.state.data_members().any(|(name, member)| {
        member.kept_from_leading().is_none()
            && may_answer(reports, name)
            && reports.fresh(name).is_some_and(|it| it.room.is_enough())
            && candidates.iter().all(|c| c.report.name != *name)
    })
}

/// A primary that goes on without a stop needs no new WAL file for that.
fn goes_on(candidate: &Candidate<'_>) -> bool {
    candidate.standing.former_primary && candidate.standing.running
}
