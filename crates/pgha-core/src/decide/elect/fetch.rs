//! Lets a candidate fetch WAL before its promotion. The member with the most WAL may be unsuitable:
//! drained, of priority 0, configured differently, in another site than the last primary, or not
//! the operator's choice.
//!
//! The Raft leader's report names which member fetches from which. The fetching member withdraws
//! its answer to the Revoke, and gives a new one once it has everything.

use std::time::Duration;

use super::candidate::Candidate;
use crate::decide::links;
use crate::decide::reports::Reports;
use crate::decide::{Action, Decision, Input, Upstream, verified_stream};
use crate::lineage::{Position, Verdict};
use crate::report::{Fetch, MemberState, Port, Role};
use crate::state::{Fitness, Revoked};
use crate::{Lsn, MemberName, Reason, TimelineId};

/// How long an election waits for the WAL. If it cannot proceed without, it retries after a delay
/// of the same length.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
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
                return Some(describe(fetch));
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
    let text = describe(&fetch);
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

fn describe(fetch: &Fetch) -> String {
    let Fetch { member, from, .. } = fetch;
    format!("{member} is fetching WAL from {from}, which is further ahead but will not be promoted")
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

fn wal_extent(position: &Position) -> (TimelineId, Lsn) {
    (position.timeline, position.end)
}

/// Whether data at `own` may stream up to the position of `source` and be promoted afterwards (P7).
/// A timeline without its fork id is valid only on the member that it was assigned to, and on a
/// standby that can prove that it streamed from there.
fn may_stream(input: &Input<'_>, own: &Position, source: &MemberName, target: &Position) -> bool {
    let (state, lineage) = (input.state, &input.state.lineage);
    state.fitness(source, target) == Fitness::OnHistory
        && lineage.check(own, target.timeline) == Verdict::OnHistory
}

/// An interrupted promotion has no commits after its timeline switch. Fetching only that part would
/// gain nothing, and the member could not be promoted if it restarted meanwhile.
fn is_worth_fetching(input: &Input<'_>, own: &Position, target: &Position) -> bool {
    let lineage = &input.state.lineage;
    let fork = lineage.forks.get(&target.timeline);
    !lineage.lacks_only_own_row(target)
        || fork.is_some_and(|fork| wal_extent(own) < (fork.parent, fork.fork_lsn))
}

/// The fetch request that the Raft leader includes in its report.
pub(in crate::decide) fn reported(input: &Input<'_>) -> Option<Fetch> {
    let (fetch, at) = input.local.leader.fetch.as_ref()?;
    let is_active =
        input.raft.leads && input.now < *at + FETCH_TIMEOUT + input.local.host.latency * 2;
    is_active.then(|| fetch.clone())
}

/// Fetches WAL if the Raft leader asked this member to. Returns false if the member has everything
/// or cannot get it, and then answers the Revoke.
pub(in crate::decide) fn fetch_if_requested(
    input: &Input<'_>,
    revoked: &Revoked,
    decision: &mut Decision,
) -> bool {
    let others = input.peers.keys().filter_map(|name| input.fresh(name));
    let mut requests = others
        .filter_map(|report| report.fetch.clone())
        .chain(reported(input));
    let is_mine = |fetch: &Fetch| fetch.index == revoked.index && fetch.member == input.me.name;
    let Some(fetch) = requests.find(is_mine) else {
        return false;
    };
    let source = input.peers.get(&fetch.from).map(|peer| &peer.report);
    let position = source.and_then(|report| report.wal_position.as_ref());
    let Some(position) = position.filter(|position| position.index == revoked.index) else {
        return false;
    };
    if links::report(input).fails(&fetch.from, Port::Postgres) {
        return false;
    }
    let target = &position.position;
    let upstream = input.local.run.upstream.as_ref();
    match upstream {
        Some(upstream) if upstream.node == fetch.from && upstream.slot.is_empty() => {
            let probe = input.local.run.probe.as_ref();
            if probe.is_some_and(|probe| probe.received >= target.end) {
                return false;
            }
        }
        Some(_) => return false,
        None => {
            let Some(own) = input.settled_position() else {
                return false;
            };
            let lacks = wal_extent(own) < wal_extent(target);
            let may = input.state.fitness(&input.me.name, own) == Fitness::OnHistory
                && may_stream(input, own, &fetch.from, target);
            let Some(address) = input
                .state
                .members
                .get(&fetch.from)
                .filter(|_| lacks && may)
            else {
                return false;
            };
            decision.act(Action::Follow(Upstream {
                node: fetch.from.clone(),
                epoch: input.state.granted_epoch(),
                // The source keeps no slot for this member, but still has the most recent WAL.
                slot: String::new(),
                address: address.addresses.postgres.clone(),
            }));
            verified_stream::expect(input, target.timeline, decision);
        }
    }
    decision.set_state(Role::Replica, MemberState::Fenced, Reason::Revoking);
    decision.why.detail = Some(describe(&fetch));
    true
}
