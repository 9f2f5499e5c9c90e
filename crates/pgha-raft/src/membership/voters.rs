//! Executes one membership change without losing the quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{ClientWriteResponse, Precondition};
use openraft::rt::WatchReceiver as _;
use openraft::{ChangeMembers, EntryPayload};
use pgha_core::RaftId;
use pgha_core::membership::VOTERS_MAX;
use tokio::time::timeout;

use crate::clock::{self, HEARTBEAT_INTERVAL, LEASE};
use crate::core::{Core, ProposeError, check_leadership, is_quorum};
use crate::membership::{MembershipChange, MembershipError, Outcome};
use crate::types::{Membership, Peer, StoredMembership, TypeConfig};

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
    // openraft would skip the joint step where the majorities overlap. The lease's argument for
    // P1 relies on it.
    let current = core.server_metrics().membership_config;
    let old = BTreeSet::from_iter(current.voter_ids());
    if old == voters {
        return Ok(());
    }
    let joint = append(core, &current, vec![old, voters], |_| true).await?;
    keep_last_voters(core, &joint, excluded).await
}

/// Ends a joint configuration.
async fn keep_last_voters(
    core: &Core,
    joint: &StoredMembership,
    excluded: ExcludedVoters,
) -> Outcome {
    let last = joint.membership().get_joint_config().last();
    let last = last.cloned().unwrap_or_default();
    let voters = BTreeSet::from_iter(joint.voter_ids());
    let stays =
        |id: &u64| excluded == ExcludedVoters::Demote || last.contains(id) || !voters.contains(id);
    append(core, joint, vec![last.clone()], stays)
        .await
        .map(drop)
}

/// Commits the successor of `current`, with these voter sets and the members that stay.
async fn append(
    core: &Core,
    current: &StoredMembership,
    voters: Vec<BTreeSet<u64>>,
    stays: impl Fn(&u64) -> bool,
) -> Result<StoredMembership, MembershipError> {
    let nodes = current.nodes().filter(|(id, _)| stays(id));
    let nodes = BTreeMap::from_iter(nodes.map(|(id, peer)| (*id, peer.clone())));
    let next = Membership::new(voters, nodes)
        .map_err(|error| MembershipError::NotMember(RaftId(error.node_id)))?;
    let unchanged = Precondition::LastMembershipLogId {
        last_membership_log_id: *current.log_id(),
    };
    let write = core
        .raft
        .append_membership(next.clone(), EntryPayload::Blank, [unchanged]);
    let log_id = commit(core, write).await?.log_id;
    Ok(StoredMembership::new(Some(log_id), next))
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
    let near = progress.wait_until(|metrics| {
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

/// Adds, changes or removes a member without a vote.
async fn submit(core: &Core, change: ChangeMembers<u64, Peer>, retain: bool) -> Outcome {
    let write = core.raft.change_membership(change, retain);
    commit(core, write).await.map(drop)
}

type WriteResult =
    Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

async fn commit(
    core: &Core,
    write: impl Future<Output = WriteResult>,
) -> Result<ClientWriteResponse<TypeConfig>, MembershipError> {
    // A membership change is a log entry like any command. The lock keeps it from being appended
    // after the target of a leadership transfer has caught up. Callers must not already hold the
    // lock.
    let _shared = core.proposals.read().await;
    write.await.map_err(|error| match error {
        RaftError::Fatal(error) => ProposeError::Fatal(error.to_string()).into(),
        RaftError::APIError(
            ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_),
        ) => {
            let leader = core.leader();
            ProposeError::LeadershipLost { leader }.into()
        }
        RaftError::APIError(error) => MembershipError::InProgress(error.to_string()),
    })
}

/// Ends a joint configuration that an earlier leader left behind.
pub(super) async fn leave_joint_config(core: &Core) -> Outcome {
    let current = core.server_metrics().membership_config;
    if current.membership().get_joint_config().len() > 1 && check_leadership(core).is_ok() {
        core.await_first_commit().await;
        // As learners, the excluded voters would receive entries forever.
        return keep_last_voters(core, &current, ExcludedVoters::Remove).await;
    }
    Ok(())
}

pub(super) async fn execute(core: &Core, change: &MembershipChange, deadline: Duration) -> Outcome {
    check_leadership(core)?;
    core.await_first_commit().await;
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
