//! Raft housekeeping: moves the Raft leadership to the best place, and raises the feature level.

use std::cmp::Reverse;
use std::time::Duration;

use super::TRANSFER_DELAY;
use super::reports::Reports;
use crate::decide::timers::{ANSWER_TIMEOUT, REPORT_INTERVAL};
use crate::decide::{Action, Decision, Input};
use crate::membership::has_pending_voters;
use crate::report::MemberReport;
use crate::{ClusterState, Command, Level, MemberName, RaftId};

/// The length of a member's turn. Two attempts never fall into the same one.
const TURN_NANOS: u64 = TRANSFER_DELAY.as_secs() * 1_000_000_000;

/// An attempt delays proposals, so one that only improves the site is repeated less often. This
/// is a prime number of turns, so that every voter gets one.
const SITE_RETRY_DELAY: Duration = Duration::from_secs(33);

/// How well a member is placed to be the Raft leader. The greater is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Otherwise it cannot release commits that wait for standbys behind the broken link.
    reaches_primary: bool,
    unreached: Reverse<usize>,
    place: Place,
}

/// Losing the Raft leader with the primary or its standbys adds an election to the downtime.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Primary,
    PrimarySite,
    Elsewhere,
    SiteWithoutData,
}

/// Ranks the member of `report`.
fn rank(state: &ClusterState, report: &MemberReport) -> Rank {
    let (name, primary) = (&report.name, state.primary().map(|it| &it.node));
    let (site, is_site_aware) = (state.site_of(name), state.is_site_aware());
    let place = match primary {
        None => Place::Elsewhere,
        Some(primary) if name == primary => Place::Primary,
        Some(primary) if is_site_aware && site == state.site_of(primary) => Place::PrimarySite,
        Some(_)
            if is_site_aware
                && state
                    .data_members()
                    .all(|(it, _)| state.site_of(it) != site) =>
        {
            Place::SiteWithoutData
        }
        Some(_) => Place::Elsewhere,
    };
    let links = &report.links;
    Rank {
        reaches_primary: primary.is_none_or(|it| !links.silent.contains(it)),
        unreached: Reverse(links.silent.len() + links.one_way.len()),
        place,
    }
}

/// This member's rank, and the voters that should lead instead, best first.
fn better_leaders<'a>(
    input: &Input<'a>,
    reports: &Reports<'_>,
) -> (Option<Rank>, Vec<(Rank, &'a MemberName)>) {
    let (state, me) = (input.state, &input.me.name);
    let primary = state.primary().map(|it| &it.node);
    // A Raft leader that was removed has no report, and cannot take its own vote away.
    let own = reports.own.as_ref().filter(|it| !it.shutting_down);
    let own = own.map(|it| rank(state, it));
    // The primary may just have failed, which is the worst time for a transfer.
    let is_doubtful = primary.is_some_and(|it| reports.fresh(it).is_none());
    let better = input
        .raft
        .voters
        .values()
        .filter(|name| *name != me)
        .filter_map(|name| {
            let report = reports.fresh(name).filter(|it| it.joins_elections())?;
            let other = rank(state, report);
            let is_better = match own {
                None => Some(name) != primary,
                Some(own) if is_doubtful => other.reaches_primary && !own.reaches_primary,
                Some(own) => other > own,
            };
            is_better.then_some((other, name))
        });
    let mut better: Vec<_> = better.collect();
    better.sort_by_key(|(rank, _)| Reverse(*rank));
    (own, better)
}

/// Offers the Raft leadership to a voter with a higher [`Rank`].
pub(super) fn transfer_leadership(
    input: &Input<'_>,
    reports: &Reports<'_>,
    decision: &mut Decision,
) {
    let (own, better) = better_leaders(input, reports);
    let Some(&(best, _)) = better.first() else {
        return;
    };
    let record = input.state.primary();
    let holder = record.and_then(|it| reports.fresh(&it.node));
    let commits = holder.is_some_and(|it| it.gate_open.is_some() && it.commit_stall().is_none());
    // Clients may be waiting for a member that this one does not reach.
    let is_urgent = !commits
        && own.is_some_and(|own| {
            best > Rank {
                place: best.place,
                ..own
            }
        });
    let is_settled =
        record.is_some_and(|it| it.opened || holder.is_none()) && input.state.handover.is_none();
    if !is_urgent && !is_settled {
        return;
    }
    let since = *decision
        .outranked_since
        .insert(input.local.leader.outranked_since.unwrap_or(input.now));
    let can_wait = !is_urgent && own.is_some_and(|it| it.reaches_primary);
    let tried = input.raft.transfer_tried.unwrap_or_default();
    let is_retry = tried > input.since.phase;
    let mut due = match is_retry && can_wait && record.is_some_and(|it| it.node != input.me.name) {
        true => tried + SITE_RETRY_DELAY,
        false if is_urgent => tried + TRANSFER_DELAY,
        false => input.since.phase.max(tried) + TRANSFER_DELAY,
    };
    if own.is_some() {
        due = due.max(since + REPORT_INTERVAL + input.local.host.latency);
    }
    if input.now < due {
        // Wake exactly then: in a quiet cluster the next event may be the primary's failure, the
        // worst time for a transfer.
        return decision.wake(input.now, due);
    }
    if can_wait && are_voters_changing(input, reports) {
        return;
    }
    // A member to which a transfer failed may never be able to take over, so retries rotate
    // through all.
    let is_tried = |(rank, _): &&(Rank, _)| is_retry || *rank == best;
    let count = better.iter().filter(is_tried).count() as u64;
    let next = usize::try_from(tried.as_nanos() / TURN_NANOS % count).unwrap_or(0);
    decision.act(Action::TransferLeadership(better[next].1.clone()));
}

/// Offers the Raft leadership to each voter in turn while this member hears no quorum. Heartbeats are
/// smaller than reports, and may still get through.
pub(super) fn leave_if_uninformed(input: &Input<'_>, decision: &mut Decision) {
    let me = &input.me.name;
    if input.is_quorum(|it| it == me || input.fresh(it).is_some()) {
        return;
    }
    let since = *decision
        .outranked_since
        .insert(input.local.leader.outranked_since.unwrap_or(input.now));
    let tried = input.raft.transfer_tried.unwrap_or_default();
    let due = (since + ANSWER_TIMEOUT + input.local.host.latency).max(tried + TRANSFER_DELAY);
    if input.now < due {
        return decision.wake(input.now, due);
    }
    let others = input.raft.voters.values().filter(|it| *it != me);
    let turn = tried.as_nanos() / TURN_NANOS % others.clone().count().max(1) as u64;
    if let Some(next) = others.clone().nth(turn as usize) {
        decision.act(Action::TransferLeadership(next.clone()));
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

/// Proposes the highest level that every member supports. An unreachable member may return with the
/// oldest binary that is still admitted, so only the levels above that one wait for it.
pub(super) fn raise_level(input: &Input<'_>, reports: &Reports<'_>, decision: &mut Decision) {
    let members = input.state.voting_members();
    let knows = |(name, raft_id): (&MemberName, &RaftId)| {
        let report = reports
            .fresh(name)
            .filter(|report| report.raft_id == *raft_id);
        report.map_or(Level::OLDEST, |report| report.knows)
    };
    // A removed Raft leader stays leader until its own vote is gone, and must apply what it
    // proposes.
    let known = members.iter().map(knows).fold(input.me.knows, Level::min);
    // A removed member receives the log for as long as it is a voter, and may run an older binary.
    let is_leaving = |id: &RaftId| members.values().all(|member| member != id);
    let level = match input.raft.quorums.are_changing() || input.raft.voters.keys().any(is_leaving)
    {
        true => Level::OLDEST,
        false => known.max(Level::OLDEST),
    };
    let expected = input.state.level;
    if level > expected {
        decision.propose(Command::RaiseLevel {
            expected,
            level,
            members,
        });
    }
}
