//! Reconciles the Raft membership with the replicated state, one change at a time.
//!
//! The number of voters is odd, except between two steps: an even number needs a larger majority
//! and tolerates no more failures. So learners are promoted in pairs. A leftover learner waits
//! until another member joins, or takes the vote of a member that is gone. With 3 or more sites,
//! the votes are spread over the sites instead.

mod placement;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::operation::Change;
use crate::settings::SyncMode;
use crate::{ClusterState, Member, MemberName, RaftId};

pub use placement::balanced_count;

/// More voters make every entry slower and nothing safer.
pub const VOTERS_MAX: usize = 7;
/// A voter that has been silent this long loses its vote. This is longer than a host takes to boot.
const VOTER_ABSENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// A member that has not answered for this long counts as unreachable.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The Raft membership, while no change is in progress.
#[derive(Clone, Copy, Debug)]
pub struct Group<'a> {
    /// The Raft leader, which makes the changes. It cannot take its own vote away.
    pub leader: RaftId,
    /// The members that vote.
    pub voters: &'a BTreeSet<RaftId>,
    /// Every member, learners included.
    pub names: &'a BTreeMap<RaftId, MemberName>,
    /// Whether the Raft leader has applied all that is committed. Before that, an entry may still
    /// name a member that looks unknown.
    pub caught_up: bool,
}

/// What the Raft leader sees of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Presence {
    /// The learner can vote at once, because it has granted the primary's lease.
    pub ready: bool,
    /// The member has been unreachable for long enough that its vote may be reassigned.
    pub gone: bool,
    /// For how long it has answered without interruption. `None` if it does not answer, or if its Raft
    /// store hangs.
    pub answers_for: Option<Duration>,
}

/// One change of the Raft membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipStep {
    /// A new member follows without a vote.
    AddLearner(RaftId),
    /// A learner gets a vote.
    Promote(RaftId),
    /// A member that lost its store comes back under a new id, in the place of the old one.
    Replace {
        /// The old id.
        old: RaftId,
        /// The new id.
        new: RaftId,
    },
    /// Promotes a learner and demotes a voter.
    Swap {
        /// The voter.
        out: RaftId,
        /// The learner.
        into: RaftId,
    },
    /// A voter becomes a learner.
    Demote(RaftId),
    /// These members become the voters. Single steps would pass through even numbers of voters, half
    /// of which may be in one site.
    SetVoters(BTreeSet<RaftId>),
    /// A member leaves.
    Remove(RaftId),
}

/// The change for the next member that needs one. Members are visited round-robin by name, starting
/// after `passed`, so that a failing change does not starve the others.
pub fn next_change(
    state: &ClusterState,
    group: &Group<'_>,
    presence: impl Fn(RaftId) -> Presence,
    passed: Option<&MemberName>,
) -> Option<(MemberName, MembershipStep)> {
    if !state.is_created() {
        // The entry that names the members is still to come.
        return None;
    }
    let (steps, learners) = plan_joins(state, group);
    // Skip unreachable learners, which would be promoted repeatedly to no effect.
    let ready = learners.iter().filter(|(_, id)| {
        let presence = presence(*id);
        presence.ready && !presence.gone
    });
    let ready: Vec<_> = ready.cloned().collect();
    let mut steps: Vec<_> = steps.into_iter().collect();
    if steps.is_empty() {
        steps.extend(plan_voter_change(
            state,
            group,
            &presence,
            &ready,
            learners.is_empty(),
        ));
    }
    let next = steps
        .iter()
        .find(|(name, _)| passed.is_none_or(|passed| name > passed));
    next.or_else(|| steps.first())
        .cloned()
        .or_else(|| plan_removal(state, group))
}

/// After how long a silent voter counts as [`Presence::gone`]. Sites can leave a cluster with few
/// voters, so a spare member takes the vote sooner: if it is in the same site, which changes no
/// site's share, or if the cluster would have more voters without sites.
pub fn absence_timeout(
    state: &ClusterState,
    voters: &BTreeSet<RaftId>,
    id: RaftId,
    answers: impl Fn(&MemberName) -> bool,
) -> Duration {
    let voter = state.members.values().find(|it| it.raft_id == id);
    let is_lopsided = voters.len() + 2 <= state.members.len().min(VOTERS_MAX);
    let is_spare = |(name, it): (_, &Member)| {
        let is_near = voter.is_some_and(|voter| voter.tags.site == it.tags.site);
        !voters.contains(&it.raft_id) && (is_near || is_lopsided) && answers(name)
    };
    match state.is_site_aware() && state.members.iter().any(is_spare) {
        true => UNREACHABLE_TIMEOUT,
        false => VOTER_ABSENCE_TIMEOUT,
    }
}

/// Whether any reachable learner is still due to become a voter.
pub fn has_pending_voters(
    state: &ClusterState,
    voters: &BTreeSet<RaftId>,
    answers: impl Fn(&MemberName) -> bool,
) -> bool {
    let learns = |(name, member): &(&MemberName, &Member)| {
        !voters.contains(&member.raft_id) && answers(name)
    };
    let learners = state.members.iter().filter(learns).count();
    // A member that lost its store has a new id, and takes the place of the old one.
    let replaces = voters.iter().any(|id| !is_member(state, *id));
    let present = state
        .members
        .iter()
        .filter(|it| voters.contains(&it.1.raft_id) || learns(it));
    let sites = present.map(|(_, member)| member.tags.site.as_str());
    learners > 0 && (replaces || will_add_voters(voters.len(), learners, sites))
}

/// Whether more members will vote. `sites` has the site of each voter and learner.
pub fn will_add_voters<'a>(
    voters: usize,
    learners: usize,
    sites: impl IntoIterator<Item = &'a str>,
) -> bool {
    match balanced_count(sites) {
        Some(count) => voters < count,
        None => should_promote_learners(voters, learners),
    }
}

/// Whether promoting learners yields an odd number of voters within the limit.
fn should_promote_learners(voters: usize, learners: usize) -> bool {
    let missing = if voters.is_multiple_of(2) { 1 } else { 2 };
    learners >= missing && voters + missing <= VOTERS_MAX
}

/// Whether a removed member may abandon its Raft store. While it is a voter in any of these sets,
/// the others may need its vote to remove it, and could otherwise lose their quorum permanently.
pub fn may_leave<'a>(
    state: &ClusterState,
    id: RaftId,
    voters: impl IntoIterator<Item = &'a BTreeSet<RaftId>>,
) -> bool {
    state.removal(id).is_some() && !voters.into_iter().any(|set| set.contains(&id))
}

/// The removal of the longest-unreachable member, once it exceeds `member_ttl_ms` and while a
/// majority answers. Removes one member at a time and keeps at least three: a scaled-down service
/// must not keep dead voters, and an outage must not dissolve the cluster.
pub fn expired_member_removal(
    state: &ClusterState,
    away_for: impl Fn(&MemberName) -> Duration,
) -> Option<Change> {
    let ttl = Duration::from_millis(state.settings.member_ttl_ms);
    let record = state.primary().filter(|record| record.opened)?;
    if ttl.is_zero() || state.paused || state.members.len() <= 3 {
        return None;
    }
    let away = || {
        let members = state.members.iter();
        members.filter(|(name, _)| away_for(name) >= UNREACHABLE_TIMEOUT)
    };
    let most_answer = 2 * away().count() < state.members.len();
    let (name, member) = away().max_by_key(|(name, _)| (away_for(name), Reverse(*name)))?;
    // Commits keep waiting for an unreachable replica, so its name must stay known.
    let is_awaited = state.settings.sync_mode == SyncMode::Strict && state.sync_set().lists(name);
    let leaves = most_answer && away_for(name) >= ttl && record.node != *name && !is_awaited;
    leaves.then(|| Change::Remove {
        name: name.clone(),
        raft_id: member.raft_id,
        may_return: true,
    })
}

type Named<T> = (MemberName, T);

/// Returns the changes for members that are not in the Raft group yet, and the existing learners.
fn plan_joins(
    state: &ClusterState,
    group: &Group<'_>,
) -> (Vec<Named<MembershipStep>>, Vec<Named<RaftId>>) {
    let wanted: BTreeSet<RaftId> = state
        .members
        .values()
        .map(|member| member.raft_id)
        .collect();
    let (mut steps, mut learners) = (Vec::new(), Vec::new());
    for (name, new) in state.voting_members() {
        if group.voters.contains(&new) {
            continue;
        }
        let mut others = group.names.iter();
        let old = others.find(|(id, known)| **known == name && !wanted.contains(id));
        match old {
            Some((old, _)) => steps.push((name, MembershipStep::Replace { old: *old, new })),
            None if group.names.contains_key(&new) => learners.push((name, new)),
            None => steps.push((name, MembershipStep::AddLearner(new))),
        }
    }
    (steps, learners)
}

/// Promotes, swaps or demotes a voter, so that the voters are reachable and odd in number.
fn plan_voter_change(
    state: &ClusterState,
    group: &Group<'_>,
    presence: impl Fn(RaftId) -> Presence,
    ready: &[Named<RaftId>],
    no_learners: bool,
) -> Option<Named<MembershipStep>> {
    let served = state.last_primary.is_some();
    if served && !state.primary().is_some_and(|record| record.opened) {
        // The voters of the ended epoch know its primary's last flush LSN. After a voter change no
        // quorum might know it, and no replica could be promoted unless an operator accepts data
        // loss (P3).
        return None;
    }
    if state.is_site_aware()
        && let Some(wanted) = placement::wanted_voters(state, group, &presence)
    {
        let moved = wanted.symmetric_difference(group.voters).next()?;
        return Some((
            group.names.get(moved)?.clone(),
            MembershipStep::SetVoters(wanted),
        ));
    }
    let voters = group.voters.len();
    let removed = |id: &RaftId| group.caught_up && !is_member(state, *id);
    let movable = || {
        group
            .voters
            .iter()
            .copied()
            .filter(|id| *id != group.leader)
    };
    let leaving = movable().find(removed);
    let gone = || movable().find(|id| presence(*id).gone);
    if let Some((name, into)) = ready.first() {
        if let Some(out) = leaving.or_else(gone) {
            return Some((name.clone(), MembershipStep::Swap { out, into: *into }));
        }
        let promotes = should_promote_learners(voters, ready.len());
        return promotes.then(|| (name.clone(), MembershipStep::Promote(*into)));
    }
    // Demoting one of two voters would let a single member decide.
    if leaving.is_none() && no_learners && voters.is_multiple_of(2) && voters > 2 {
        let serves = |id: &RaftId| {
            let primary = state
                .primary()
                .and_then(|record| state.members.get(&record.node));
            primary.is_some_and(|primary| primary.raft_id == *id)
        };
        let last = || movable().rfind(|id| !serves(id));
        let out = gone().or_else(last)?;
        return Some((group.names.get(&out)?.clone(), MembershipStep::Demote(out)));
    }
    None
}

/// The removal of a Raft group member that is no longer in the cluster.
fn plan_removal(state: &ClusterState, group: &Group<'_>) -> Option<Named<MembershipStep>> {
    let gone = |id: &&RaftId| group.caught_up && !is_member(state, **id) && **id != group.leader;
    // A member excluded by a quorum recovery was a voter of a group that no longer exists.
    let id = group.names.keys().find(gone)?;
    Some((group.names.get(id)?.clone(), MembershipStep::Remove(*id)))
}

fn is_member(state: &ClusterState, id: RaftId) -> bool {
    state.members.values().any(|member| member.raft_id == id)
}

#[cfg(test)]
mod tests;
