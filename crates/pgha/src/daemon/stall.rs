//! Transfers Raft leadership away from a member whose agent is stalled in a write, or has not
//! started because an earlier sidecar's PostgreSQL hangs. Raft itself keeps running then, but
//! failover needs the Raft leader's agent.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::{MemberName, Mono, RaftId};
use pgha_guard::clock;
use pgha_node::context::Context;
use pgha_raft::{RaftNode, RoleView};

/// How often the Raft leader checks its agent.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the transfer to one voter.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// Transfers leadership whenever this member is the Raft leader and its agent has not started, or
/// has stalled for longer than `agent_stall_ms`.
pub(super) async fn watch(raft: Arc<RaftNode>, me: RaftId, context: Arc<Context>) {
    let stall = context.node.config.stall_timeout();
    let mut role = raft.role();
    while role.wait_for(|role| role.is_leader).await.is_ok() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let runs = context.node.joined();
        if runs.is_some() && context.holder.agent_age(clock::now()) <= stall {
            continue;
        }
        let what = match runs {
            Some(_) => "is stalled",
            None => "has not started yet",
        };
        tracing::error!("the agent {what}: transferring Raft leadership");
        let last_seen = runs
            .map(|joined| joined.peers.reports())
            .unwrap_or_default();
        let last_seen = last_seen
            .iter()
            .map(|(name, last_seen)| (name.clone(), last_seen.at));
        let others = successors(&role.borrow().clone(), me, &last_seen.collect());
        for other in others {
            match raft.transfer_leadership(other, TRANSFER_TIMEOUT).await {
                Ok(()) => break,
                Err(error) => tracing::warn!(%other, %error, "could not transfer Raft leadership"),
            }
        }
    }
}

/// Returns the other voters, most recently seen first, as those are the most likely to be alive.
fn successors(role: &RoleView, me: RaftId, last_seen: &BTreeMap<MemberName, Mono>) -> Vec<RaftId> {
    let at = |id: &RaftId| last_seen.get(&role.members.get(id)?.name).copied();
    let mut others: Vec<RaftId> = role.voters.iter().copied().filter(|id| *id != me).collect();
    others.sort_by_key(|id| Reverse(at(id)));
    others
}

#[cfg(test)]
mod tests {
    use pgha_raft::Peer;

    use super::*;

    #[test]
    fn the_most_recently_seen_voter_is_tried_first() {
        let peer = |id: u64| {
            let peer = Peer {
                name: MemberName(format!("n{id}")),
                ..Peer::default()
            };
            (RaftId(id), peer)
        };
        let role = RoleView {
            members: (1..=4).map(peer).collect(),
            voters: (1..=4).map(RaftId).collect(),
            ..RoleView::default()
        };
        let last_seen = [("n2", 10), ("n4", 30), ("n1", 40)];
        let last_seen = last_seen.map(|(name, at)| (MemberName::from(name), Mono::from_millis(at)));
        let candidates = successors(&role, RaftId(1), &last_seen.into());
        assert_eq!(candidates, [RaftId(4), RaftId(2), RaftId(3)]);
    }
}
