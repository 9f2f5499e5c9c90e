//! Lets a candidate fetch WAL before its promotion. The member with the most WAL may be unsuitable:
//! drained, of priority 0, configured differently, in another site than the last primary, or not
//! the operator's choice.

use super::candidate::Candidate;
use super::choose::{Choice, best, preferred};
use super::election::Election;
use crate::Mono;
use crate::decide::member::fetch::{
    FETCH_TIMEOUT, describe_fetch, may_stream, reported, wal_extent,
};
use crate::decide::{Action, Decision, Input};
use crate::lineage::Position;
use crate::report::{Fetch, Port};

/// Requests a WAL fetch if the election needs one before it acts on `choice`. Returns its
/// description while it lasts.
pub(super) fn request(
    election: &Election<'_>,
    candidates: &[Candidate<'_>],
    choice: &Choice<'_>,
    decision: &mut Decision,
) -> Option<String> {
    let Election {
        input,
        reports,
        revoked,
        ..
    } = *election;
    let is_stuck = matches!(choice, Choice::Stuck(..));
    let source = |member| source(election, candidates, member, is_stuck);
    // An operator's target is passed over only if it cannot get the WAL that it lacks.
    let target = candidates.iter().find(|c| {
        c.is_lossless_target && c.is_eligible() && is_open(election) && source(c).is_some()
    });
    let next = target.or_else(|| match choice.candidate() {
        Some(chosen) => preferred(election, candidates, chosen).or(Some(chosen)),
        None => best(candidates),
    });
    if next.is_some_and(|next| next.wal_position.former_primary) {
        return None;
    }
    if let Some((fetch, at)) =
        requested(election).filter(|(fetch, _)| reports.fresh(&fetch.member).is_some())
    {
        let timeout = FETCH_TIMEOUT + input.local.host.latency * 2;
        if input.now < *at + timeout {
            // The member withdraws its answer while it fetches.
            let member = candidates.iter().find(|c| c.report.name == fetch.member);
            decision.wake(input.now, *at + timeout);
            return member
                .is_none_or(|member| source(member).is_some())
                .then(|| describe_fetch(fetch));
        }
        let again = *at + timeout * 2;
        decision.wake(input.now, again);
        if !is_stuck || input.now < again {
            return None;
        }
    }
    let fetch = Fetch {
        index: revoked.index,
        member: next?.report.name.clone(),
        from: source(next?)?.report.name.clone(),
    };
    let text = describe_fetch(&fetch);
    decision.act(Action::RequestFetch(fetch));
    Some(text)
}

/// The last fetch of this election, and when it was requested.
fn requested<'a>(election: &Election<'a>) -> Option<&'a (Fetch, Mono)> {
    let last = election.input.local.leader.fetch.as_ref();
    last.filter(|(fetch, _)| fetch.index == election.revoked.index)
}

/// Whether no fetch of this election has timed out.
pub(super) fn is_open(election: &Election<'_>) -> bool {
    requested(election).is_none() || reported(election.input).is_some()
}

/// The ineligible or less preferred member with the most WAL, if `member` can stream from it.
/// `is_stuck` means that the election cannot proceed without that WAL.
fn source<'a>(
    election: &Election<'_>,
    candidates: &'a [Candidate<'a>],
    member: &Candidate<'_>,
    is_stuck: bool,
) -> Option<&'a Candidate<'a>> {
    let own = &member.wal_position.position;
    let may_serve = |other: &&Candidate<'_>| {
        let yields = !other.is_eligible()
            || member.is_lossless_target
            || member.rank.preference > other.rank.preference;
        yields
            && can_stream(election, member, other)
            && (is_stuck || is_worth_fetching(election.input, own, &other.wal_position.position))
    };
    candidates
        .iter()
        .filter(may_serve)
        .max_by_key(|other| other.extent())
}

/// Whether `source` has more WAL than `member`, and can send it.
pub(super) fn can_stream(
    election: &Election<'_>,
    member: &Candidate<'_>,
    source: &Candidate<'_>,
) -> bool {
    let is_standby = |c: &Candidate<'_>| c.wal_position.running && !c.wal_position.former_primary;
    let (own, name) = (&member.wal_position.position, &source.report.name);
    is_standby(member)
        && is_standby(source)
        && source.extent() > member.extent()
        && !member.report.cannot_connect(name, Port::Postgres)
        && may_stream(election.input, own, name, &source.wal_position.position)
}

/// An interrupted promotion has no commits after its timeline switch. Fetching only that part would
/// gain nothing, and the member could not be promoted if it restarted meanwhile.
fn is_worth_fetching(input: &Input<'_>, own: &Position, target: &Position) -> bool {
    let lineage = &input.state.lineage;
    let fork = lineage.forks.get(&target.timeline);
    !lineage.lacks_only_own_row(target)
        || fork.is_some_and(|fork| wal_extent(own) < (fork.parent, fork.fork_lsn))
}
