//! Executes one membership change without losing the quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::error::{ClientWriteError, RaftError};
use pgha_core::RaftId;
use pgha_core::membership::VOTERS_MAX;
use tokio::time::timeout;

use crate::clock::{self, HEARTBEAT_INTERVAL, LEASE};
use crate::core::{Core, ProposeError, check_leadership, is_quorum};
use crate::membership::{MembershipChange, MembershipError, Outcome};
use crate::types::{Membership, Peer};

/// How many entries a new voter may lag, as new ones keep arriving.
const LAG_ENTRIES_MAX: u64 = 8;

/// What becomes of voters that a change leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExcludedVoters {
    /// Remove them from the group.
    Remove,
    /// Keep them as learners.
    Demote,
}

/// Changes the voter set by joint consensus (Raft paper, section 6). The newcomer must catch up
/// first: until then it would raise the quorum size without helping to reach it. The duration is
/// the request's timeout.
pub(super) async fn change_voters(
    core: &Core,
    voters: BTreeSet<u64>,
    newcomer: Option<(RaftId, Duration)>,
    excluded: ExcludedVoters,
) -> Outcome {
    if voters.len() > VOTERS_MAX {
        return Err(MembershipError::TooManyVoters);
    }
    if let Some((id, deadline)) = newcomer {
        wait_for_log(core, id, deadline).await?;
    }
    check_quorum(core, &voters)?;
    let removes: BTreeSet<u64> = members(core)
        .voter_ids()
        .filter(|id| !voters.contains(id))
        .collect();
    let change = if removes.is_empty() {
        ChangeMembers::AddVoterIds(voters)
    } else {
        ChangeMembers::ReplaceAllVoters(voters)
    };
    submit(core, change, excluded == ExcludedVoters::Demote).await
}

fn check_quorum(core: &Core, voters: &BTreeSet<u64>) -> Outcome {
    let now = clock::now();
    let since = now - LEASE.max(core.pace(now).overdue_after() + HEARTBEAT_INTERVAL);
    let mut alive = core
        .transport
        .acks
        .alive(&core.server_metrics().vote, since);
    alive.insert(core.my_id());
    if is_quorum(std::slice::from_ref(voters), &alive) {
        return Ok(());
    }
    let named = |ids: BTreeSet<u64>| ids.into_iter().map(RaftId).collect();
    Err(MembershipError::LosesQuorum {
        alive: named(alive.intersection(voters).copied().collect()),
        voters: named(voters.clone()),
    })
}

async fn wait_for_log(core: &Core, id: RaftId, deadline: Duration) -> Outcome {
    // Leave time for the change itself within the request's timeout.
    let waited = deadline * 3 / 4;
    let mut progress = core.raft.data_metrics();
    let near = progress.wait_for(|metrics| {
        let last = metrics.last_log.map_or(0, |last| last.index);
        let replication = metrics.replication.as_ref();
        let matching = replication.and_then(|all| all.get(&id.0).copied().flatten());
        matching.is_some_and(|matching| matching.index + LAG_ENTRIES_MAX >= last)
    });
    match timeout(waited, near).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) => Err(ProposeError::Fatal("the Raft task exited".to_owned()).into()),
        Err(_) => Err(MembershipError::Behind { id, waited }),
    }
}

pub(super) fn members(core: &Core) -> Membership {
    core.server_metrics().membership_config.membership().clone()
}

pub(super) async fn submit(core: &Core, change: ChangeMembers<u64, Peer>, retain: bool) -> Outcome {
    // A membership change is a log entry like any command. The lock keeps it from being appended
    // after the target of a leadership transfer has caught up. Callers must not already hold the
    // lock.
    let _shared = core.proposals.read().await;
    match core.raft.change_membership(change, retain).await {
        Ok(_) => Ok(()),
        Err(RaftError::Fatal(error)) => Err(ProposeError::Fatal(error.to_string()).into()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
            let leader = core.leader();
            Err(ProposeError::LeadershipLost { leader }.into())
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
            Err(MembershipError::InProgress(error.to_string()))
        }
    }
}

/// Ends a joint configuration that an earlier leader left behind.
pub(super) async fn leave_joint_config(core: &Core) -> Outcome {
    let joint = members(core).get_joint_config().len() > 1;
    if joint && check_leadership(core).is_ok() {
        // With any change, openraft keeps only the last set of a joint configuration. Remove the
        // excluded voters: as learners they would receive entries forever.
        return submit(core, ChangeMembers::AddVoterIds(BTreeSet::new()), false).await;
    }
    Ok(())
}

pub(super) async fn execute(core: &Core, change: &MembershipChange, deadline: Duration) -> Outcome {
    check_leadership(core)?;
    leave_joint_config(core).await?;
    match change {
        MembershipChange::AddLearner(id, peer) => add_learner(core, *id, peer).await,
        MembershipChange::Promote(id) => promote(core, *id, deadline).await,
        MembershipChange::Replace { old, new, peer } => {
            replace(core, *old, (*new, peer), deadline).await
        }
        MembershipChange::Swap { out, into } => {
            move_vote(core, *out, Some((*into, deadline))).await
        }
        MembershipChange::Demote(id) => move_vote(core, *id, None).await,
        MembershipChange::SetVoters(ids) => set_voters(core, ids, deadline).await,
        MembershipChange::Remove(id) => remove(core, *id).await,
    }
}

async fn add_learner(core: &Core, id: RaftId, peer: &Peer) -> Outcome {
    match members(core).get_node(&id.0) {
        Some(known) if known.store_id != peer.store_id => Err(MembershipError::IdTaken(id)),
        Some(known) if known == peer => Ok(()),
        // The same store under a new address or name.
        Some(_) => {
            let nodes = BTreeMap::from([(id.0, peer.clone())]);
            submit(core, ChangeMembers::SetNodes(nodes), true).await
        }
        None => {
            let nodes = BTreeMap::from([(id.0, peer.clone())]);
            submit(core, ChangeMembers::AddNodes(nodes), true).await
        }
    }
}

async fn promote(core: &Core, id: RaftId, deadline: Duration) -> Outcome {
    let membership = members(core);
    if membership.get_node(&id.0).is_none() {
        return Err(MembershipError::NotMember(id));
    }
    let mut voters: BTreeSet<u64> = membership.voter_ids().collect();
    if !voters.insert(id.0) {
        return Ok(());
    }
    change_voters(core, voters, Some((id, deadline)), ExcludedVoters::Remove).await
}

async fn replace(
    core: &Core,
    old: RaftId,
    (new, peer): (RaftId, &Peer),
    deadline: Duration,
) -> Outcome {
    let membership = members(core);
    let has_new = membership.get_node(&new.0).is_some();
    if membership.get_node(&old.0).is_none() {
        // An earlier request already did this, and its reply was lost.
        return if has_new {
            Ok(())
        } else {
            Err(MembershipError::NotMember(old))
        };
    }
    if old.0 == core.my_id() {
        return Err(MembershipError::IsLeader(old));
    }
    add_learner(core, new, peer).await?;
    let mut voters: BTreeSet<u64> = membership.voter_ids().collect();
    if voters.remove(&old.0) {
        voters.insert(new.0);
        return change_voters(core, voters, Some((new, deadline)), ExcludedVoters::Remove).await;
    }
    remove_learner(core, old).await
}

/// Demotes `out`, and promotes the learner `into` if one is given.
async fn move_vote(core: &Core, out: RaftId, into: Option<(RaftId, Duration)>) -> Outcome {
    if out.0 == core.my_id() {
        return Err(MembershipError::IsLeader(out));
    }
    let membership = members(core);
    if let Some((id, _)) = into.filter(|(id, _)| membership.get_node(&id.0).is_none()) {
        return Err(MembershipError::NotMember(id));
    }
    let mut voters: BTreeSet<u64> = membership.voter_ids().collect();
    if !voters.remove(&out.0) {
        return Ok(());
    }
    voters.extend(into.map(|(id, _)| id.0));
    change_voters(core, voters, into, ExcludedVoters::Demote).await
}

async fn set_voters(core: &Core, ids: &BTreeSet<RaftId>, deadline: Duration) -> Outcome {
    let me = RaftId(core.my_id());
    if !ids.contains(&me) {
        return Err(MembershipError::IsLeader(me));
    }
    for id in ids.iter().filter(|id| **id != me) {
        wait_for_log(core, *id, deadline).await?;
    }
    change_voters(
        core,
        ids.iter().map(|id| id.0).collect(),
        None,
        ExcludedVoters::Demote,
    )
    .await
}

async fn remove(core: &Core, id: RaftId) -> Outcome {
    let membership = members(core);
    if id.0 == core.my_id() {
        return Err(MembershipError::IsLeader(id));
    }
    if membership.get_node(&id.0).is_none() {
        return Ok(());
    }
    let mut voters: BTreeSet<u64> = membership.voter_ids().collect();
    if voters.remove(&id.0) {
        return change_voters(core, voters, None, ExcludedVoters::Remove).await;
    }
    remove_learner(core, id).await
}

async fn remove_learner(core: &Core, id: RaftId) -> Outcome {
    let nodes = BTreeSet::from([id.0]);
    submit(core, ChangeMembers::RemoveNodes(nodes), false).await
}
