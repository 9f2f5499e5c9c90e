//! Spreads the votes over the sites, so that the loss of any one site leaves a quorum (P21).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Group, Presence, VOTERS_MAX, is_member};
use crate::{ClusterState, Member, RaftId};

/// A learner takes the vote of a reachable member only after it has answered for this long.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(30);

/// The largest odd number of voters of which no site needs to have a majority, given the site of
/// each member. `None` with fewer than 3 sites.
pub fn balanced_count<'a>(sites: impl IntoIterator<Item = &'a str>) -> Option<usize> {
    let mut sizes = BTreeMap::<&str, usize>::new();
    for site in sites {
        *sizes.entry(site).or_default() += 1;
    }
    let fits = |count: &usize| {
        sizes
            .values()
            .map(|size| (count / 2).min(*size))
            .sum::<usize>()
            >= *count
    };
    (3..=VOTERS_MAX).rev().step_by(2).find(fits)
}

/// The voters that the cluster should have now. `None` if the available members cannot survive the
/// loss of a site, whichever of them vote.
pub(super) fn wanted_voters(
    state: &ClusterState,
    group: &Group<'_>,
    presence: impl Fn(RaftId) -> Presence,
) -> Option<BTreeSet<RaftId>> {
    let answers = |id| presence(id).answers_for.is_some();
    let primary = state
        .primary()
        .and_then(|it| state.members.get(&it.node))
        .map(|it| it.raft_id);
    // Behind a broken link, the Raft leader would take the votes away from the primary's site.
    if !group.caught_up || !is_member(state, group.leader) || primary.is_some_and(|id| !answers(id))
    {
        return Some(group.voters.clone());
    }
    let stays = |id: &RaftId| is_member(state, *id) && !presence(*id).gone;
    let staying: BTreeSet<_> = group.voters.iter().copied().filter(stays).collect();
    let with_learners = |answering_for| {
        let is_available = |it: &&Member| {
            let seen = presence(it.raft_id);
            staying.contains(&it.raft_id) || seen.ready && seen.answers_for >= Some(answering_for)
        };
        let rank = |id| {
            (
                id != group.leader,
                !staying.contains(&id),
                Some(id) != primary,
                id,
            )
        };
        let mut members: Vec<_> = state.members.values().filter(is_available).collect();
        members.sort_by_key(|it| rank(it.raft_id));
        spread(members)
    };
    let wanted = with_learners(Duration::ZERO).filter(|it| staying.is_subset(it));
    let wanted = wanted.or_else(|| with_learners(STABLE_AFTER))?;
    // It is not known yet whether a silent voter will be back.
    Some(match staying.iter().all(|id| answers(*id)) {
        true => wanted,
        false => group.voters.clone(),
    })
}

/// Gives the sites one vote each in turn. `members` are in the order of preference.
fn spread(members: Vec<&Member>) -> Option<BTreeSet<RaftId>> {
    let count = balanced_count(members.iter().map(|it| it.tags.site.as_str()))?;
    let mut turns = BTreeMap::<&str, usize>::new();
    let mut ranked = Vec::new();
    for member in members {
        let turn = turns.entry(&member.tags.site).or_default();
        *turn += 1;
        ranked.push((*turn, member.raft_id));
    }
    ranked.sort_by_key(|(turn, _)| *turn);
    Some(ranked.into_iter().take(count).map(|(_, id)| id).collect())
}
