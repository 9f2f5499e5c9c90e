//! Reconciles the Raft membership with the replicated state while this member is the Raft leader.
//! [`pgha_core::membership`] decides each change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pgha_core::membership::{
    Group, MembershipStep, Presence, absence_timeout, expired_member_removal, next_change,
};
use pgha_core::operation::{Change, Operation};
use pgha_core::{ClusterState, Command, MemberName, Mono, RaftId};
use pgha_guard::clock;
use pgha_raft::{MembershipChange, Peer, RaftNode, RoleView};

use crate::context::{Context, Joined, wall_clock};

const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between changes, and between checks of a learner awaiting its vote.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Poll interval while no change is needed, since a voter may disappear permanently.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A learner supports no holder until its startup wait is over. After twice that time plus this
/// margin, it becomes a voter regardless.
const SUPPORT_MARGIN: Duration = Duration::from_secs(5);

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Reconciles the Raft membership in an endless loop.
pub async fn reconcile_membership(raft: Arc<RaftNode>, context: Arc<Context>) {
    let mut state = raft.state();
    let mut role = raft.role();
    let mut reconciler = Reconciler::default();
    loop {
        let view = state.borrow_and_update().clone();
        let now_role = role.borrow_and_update().clone();
        if !now_role.is_leader {
            reconciler = Reconciler::default();
        }
        let change = now_role
            .is_leader
            .then(|| reconciler.next_change(&view.state, &now_role, context.node.joined()))
            .flatten();
        if let Some((name, change)) = change {
            tracing::info!(?change, "changing the Raft membership");
            reconciler.last_failed = None;
            let error = raft.change_membership(change, CHANGE_TIMEOUT).await.err();
            if let Some(error) = &error {
                tracing::warn!(%error, "could not change the Raft membership");
                reconciler.last_failed = Some(name);
            }
            let findings = &context.node.findings;
            let delay = findings.attempted("change the Raft membership", error);
            tokio::time::sleep(delay.max(POLL_INTERVAL)).await;
            continue;
        }
        if let Some(change) =
            reconciler.expired_member_removal(&view.state, &now_role, context.node.joined())
        {
            remove_expired_member(&raft, change).await;
            continue;
        }
        let pause = match now_role.learners.len() {
            _ if !now_role.is_leader => None,
            0 if view.state.settings.member_ttl_ms > 0 || view.state.is_site_aware() => {
                Some(IDLE_POLL_INTERVAL)
            }
            0 => None,
            _ if reconciler.has_pending_learner() => Some(POLL_INTERVAL),
            // A new learner's first report wakes nothing here.
            _ if view.state.is_site_aware() => Some(POLL_INTERVAL),
            _ => Some(IDLE_POLL_INTERVAL),
        };
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            changed = role.changed() => if changed.is_err() { return },
            () = async { tokio::time::sleep(pause.unwrap_or_default()).await }, if pause.is_some() => {}
        }
    }
}

/// Removes a member that has been absent for longer than `member_ttl`.
async fn remove_expired_member(raft: &RaftNode, change: Change) {
    let operation = Operation {
        by: "member_ttl".to_owned(),
        at: wall_clock(),
        change,
    };
    match raft
        .propose(Command::Operation(operation), CHANGE_TIMEOUT)
        .await
    {
        Ok(Ok(())) => {
            tracing::warn!("removed a member that was unreachable for longer than member_ttl");
        }
        Ok(Err(refusal)) => {
            tracing::warn!(%refusal, "could not remove a member that exceeded member_ttl");
        }
        Err(error) => tracing::warn!(%error, "could not remove a member that exceeded member_ttl"),
    }
    tokio::time::sleep(POLL_INTERVAL).await;
}

/// State that the Raft leader keeps between polls.
#[derive(Default)]
struct Reconciler {
    /// When this member became the Raft leader.
    leader_since: Option<Mono>,
    /// When the newest learner was first seen as one.
    learner_added_at: Mono,
    /// Learners that can vote at once.
    ready: BTreeMap<RaftId, bool>,
    /// The member whose change failed, so that the next one gets its turn.
    last_failed: Option<MemberName>,
}

impl Reconciler {
    fn next_change(
        &mut self,
        state: &ClusterState,
        role: &RoleView,
        joined: Option<&Joined>,
    ) -> Option<(MemberName, MembershipChange)> {
        let now = clock::now();
        let leader_since = *self.leader_since.get_or_insert(now);
        let received = joined
            .map(|joined| joined.peers.reports())
            .unwrap_or_default();
        let supports = |id| {
            state.primary().is_none_or(|record| {
                received.values().any(|received| {
                    let grant = &received.report.grant;
                    received.report.raft_id == id && grant.epoch == record.epoch && grant.promised
                })
            })
        };
        self.update_ready(&role.learners, supports, state.settings.start_wait(), now);
        let leader = role.leader.as_ref()?.raft_id;
        let answers = |name: &MemberName| received.get(name).is_some_and(|it| it.is_alive(now));
        let presence = |id: RaftId| {
            let peer = received.values().find(|it| it.report.raft_id == id);
            let last_seen = peer.map_or(leader_since, |it| it.at.max(leader_since));
            Presence {
                ready: self.ready.get(&id).copied().unwrap_or_default(),
                gone: id != leader
                    && now.since(last_seen) > absence_timeout(state, &role.voters, id, answers),
                answers_for: match id == leader {
                    true => Some(Duration::MAX),
                    false => peer.and_then(|it| it.answers_for(now)),
                },
            }
        };
        let names = role.members.iter();
        let names = names.map(|(id, peer)| (*id, peer.name.clone())).collect();
        let group = Group {
            leader,
            voters: &role.voters,
            names: &names,
            caught_up: role.is_caught_up(),
        };
        if let Some(moved) = address_change(state, role) {
            return Some(moved);
        }
        let (name, step) = next_change(state, &group, presence, self.last_failed.as_ref())?;
        let change = change(state, &name, step)?;
        Some((name, change))
    }

    /// A learner that has not granted the lease would start as a voter that refuses the primary for
    /// a whole lease period. As the second of two voters, it would cost the primary its lease.
    fn update_ready(
        &mut self,
        learners: &BTreeSet<RaftId>,
        supports: impl Fn(RaftId) -> bool,
        start_wait: Duration,
        now: Mono,
    ) {
        // Each new learner changes the membership, which restarts the wait of the others (P1).
        if learners.iter().any(|id| !self.ready.contains_key(id)) {
            self.learner_added_at = now;
        }
        let is_overdue = now >= self.learner_added_at + start_wait * 2 + SUPPORT_MARGIN;
        let ready = learners.iter().map(|id| (*id, supports(*id) || is_overdue));
        self.ready = ready.collect();
    }

    /// The change that removes a member that has been absent too long. The timer restarts with each
    /// Raft leader.
    fn expired_member_removal(
        &self,
        state: &ClusterState,
        role: &RoleView,
        joined: Option<&Joined>,
    ) -> Option<Change> {
        let since = self
            .leader_since
            .filter(|_| role.is_leader && role.quorum_fresh)?;
        let joined = joined?;
        let received = joined.peers.reports();
        let now = clock::now();
        expired_member_removal(state, |name| {
            if joined.peers.me() == name {
                return Duration::ZERO;
            }
            now.since(
                received
                    .get(name)
                    .map_or(since, |received| received.at.max(since)),
            )
        })
    }

    /// Whether a learner is not ready yet but may be soon.
    fn has_pending_learner(&self) -> bool {
        self.ready.values().any(|ready| !ready)
    }
}

/// The change for a Raft member whose address has changed. It has the same store, and so keeps its
/// vote and grants.
fn address_change(state: &ClusterState, role: &RoleView) -> Option<(MemberName, MembershipChange)> {
    state.members.iter().find_map(|(name, member)| {
        let known = role.members.get(&member.raft_id)?;
        let moved = known.address != member.addresses.raft && known.store_id == member.store_id;
        moved.then(|| {
            let peer = Peer {
                address: member.addresses.raft.clone(),
                ..known.clone()
            };
            (
                name.clone(),
                MembershipChange::AddLearner(member.raft_id, peer),
            )
        })
    })
}

fn change(
    state: &ClusterState,
    name: &MemberName,
    step: MembershipStep,
) -> Option<MembershipChange> {
    let peer = || {
        let member = state.members.get(name)?;
        Some(Peer {
            name: name.clone(),
            store_id: member.store_id.clone(),
            address: member.addresses.raft.clone(),
        })
    };
    Some(match step {
        MembershipStep::AddLearner(id) => MembershipChange::AddLearner(id, peer()?),
        MembershipStep::Promote(id) => MembershipChange::Promote(id),
        MembershipStep::Replace { old, new } => MembershipChange::Replace {
            old,
            new,
            peer: peer()?,
        },
        MembershipStep::Swap { out, into } => MembershipChange::Swap { out, into },
        MembershipStep::Demote(id) => MembershipChange::Demote(id),
        MembershipStep::SetVoters(ids) => MembershipChange::SetVoters(ids),
        MembershipStep::Remove(id) => MembershipChange::Remove(id),
    })
}

/// Hands over the Raft leadership, if this member has it: the next leader is elected sooner if the
/// old one asks for it.
pub async fn hand_over_leadership(joined: &Joined, me: &MemberName) {
    let role = joined.raft.role().borrow().clone();
    let view = joined.raft.state().borrow().clone();
    let primary = view.state.primary().map(|record| &record.node);
    let voters = role.voters.iter();
    let others = voters.filter_map(|id| Some((*id, &role.members.get(id)?.name)));
    let mut others: Vec<_> = others.filter(|(_, name)| *name != me).collect();
    // Prefer any other voter to the primary's node.
    others.sort_by_key(|(_, name)| Some(*name) == primary);
    for (id, _) in others.into_iter().filter(|_| role.is_leader) {
        match joined.raft.transfer_leadership(id, TRANSFER_TIMEOUT).await {
            Ok(()) => return,
            Err(error) => tracing::info!(%error, "could not transfer Raft leadership"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learners_that_keep_arriving_get_no_vote_before_they_could_grant() {
        let (mut reconciler, mut learners) = (Reconciler::default(), BTreeSet::new());
        let (wait, mut now) = (Duration::from_secs(5), Mono::ZERO);
        for id in 2..10 {
            now = now + wait / 2;
            learners.insert(RaftId(id));
            reconciler.update_ready(&learners, |_| false, wait, now);
            assert!(!reconciler.ready.values().any(|ready| *ready));
        }
        reconciler.update_ready(&learners, |_| false, wait, now + wait * 2 + SUPPORT_MARGIN);
        assert!(!reconciler.has_pending_learner());
    }
}
