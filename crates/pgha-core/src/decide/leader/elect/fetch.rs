//! Lets a candidate fetch WAL before its promotion. The member with the most WAL may be unsuitable:
//! drained, of priority 0, configured differently, in another site than the last primary, or not
//! the operator's choice.

use super::candidate::Candidate;
use crate::decide::leader::reports::Reports;
use crate::decide::member::fetch::{
    FETCH_TIMEOUT, describe_fetch, may_stream, reported, wal_extent,
};
use crate::decide::{Action, Decision, Input};
use crate::lineage::Position;
use crate::report::{Fetch, Port};
use crate::state::Revoked;

/// Asks `chosen` to fetch WAL that only an unsuitable member has. `is_stuck` means that the
/// election cannot proceed without it. Returns `None` if there is nothing to fetch or the fetch
/// timed out.
pub(super) fn request(
    input: &Input<'_>,
    reports: &Reports<'_>,
    revoked: &Revoked,
    candidates: &[Candidate<'_>],
    chosen: Option<&Candidate<'_>>,
    is_stuck: bool,
    decision: &mut Decision,
) -> Option<String> {
    if chosen.is_some_and(|chosen| chosen.wal_position.former_primary) {
        return None;
    }
    let requested = input.local.leader.fetch.as_ref();
    let requested = requested.filter(|(fetch, _)| fetch.index == revoked.index);
    let is_active = |fetch: &Fetch| reports.fresh(&fetch.member).is_some();
    if let Some((fetch, at)) = requested.filter(|(fetch, _)| is_active(fetch)) {
        let until = *at + FETCH_TIMEOUT + input.local.host.latency * 2;
        if input.now < until {
            let member = candidates.iter().find(|c| c.report.name == fetch.member);
            if member.is_none_or(|member| source(input, candidates, member, is_stuck).is_some()) {
                decision.wake(input.now, until);
                return Some(describe_fetch(fetch));
            }
            return None;
        }
        let again = until + FETCH_TIMEOUT + input.local.host.latency * 2;
        decision.wake(input.now, again);
        if !is_stuck || input.now < again {
            return None;
        }
    }
    let chosen = chosen?;
    let source = source(input, candidates, chosen, is_stuck)?;
    let fetch = Fetch {
        index: revoked.index,
        member: chosen.report.name.clone(),
        from: source.report.name.clone(),
    };
    let text = describe_fetch(&fetch);
    decision.act(Action::RequestFetch(fetch));
    Some(text)
}

/// Whether `candidate` lacks WAL that it can fetch, and no fetch of this election has timed out.
pub(super) fn is_possible(
    input: &Input<'_>,
    revoked: &Revoked,
    candidates: &[Candidate<'_>],
    candidate: &Candidate<'_>,
) -> bool {
    let was_tried = input
        .local
        .leader
        .fetch
        .as_ref()
        .is_some_and(|(fetch, _)| fetch.index == revoked.index);
    (!was_tried || reported(input).is_some())
        && source(input, candidates, candidate, false).is_some()
}

/// The ineligible or less preferred member with the most WAL, if it has more than `candidate` and
/// `candidate` can stream from it.
fn source<'a, 'b>(
    input: &Input<'_>,
    candidates: &'b [Candidate<'a>],
    candidate: &Candidate<'_>,
    is_stuck: bool,
) -> Option<&'b Candidate<'a>> {
    let own = &candidate.wal_position.position;
    let may_serve = |other: &&Candidate<'_>| {
        let other_position = other.wal_position;
        let position = &other_position.position;
        (other.refused.is_some()
            || candidate.is_lossless_target
            || candidate.preference() > other.preference())
            && other_position.running
            && !candidate
                .report
                .cannot_connect(&other.report.name, Port::Postgres)
            && !other_position.former_primary
            && wal_extent(position) > wal_extent(own)
            && may_stream(input, own, &other.report.name, position)
            && (is_stuck || is_worth_fetching(input, own, position))
    };
    if candidate.wal_position.former_primary || !candidate.wal_position.running {
        return None;
    }
    let able = candidates.iter().filter(may_serve);
    able.max_by_key(|other| wal_extent(&other.wal_position.position))
}

/// An interrupted promotion has no commits after its timeline switch. Fetching only that part would
/// gain nothing, and the member could not be promoted if it restarted meanwhile.
fn is_worth_fetching(input: &Input<'_>, own: &Position, target: &Position) -> bool {
    let lineage = &input.state.lineage;
    let fork = lineage.forks.get(&target.timeline);
    !lineage.lacks_only_own_row(target)
        || fork.is_some_and(|fork| wal_extent(own) < (fork.parent, fork.fork_lsn))
}
