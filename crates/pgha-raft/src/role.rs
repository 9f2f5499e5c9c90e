//! Publishes changes of this member's Raft role, and the reason when Raft stops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::rt::WatchReceiver as _;
use pgha_core::{Mono, RaftId};
use pgha_proto::v1;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::clock::{self, HEARTBEAT_INTERVAL};
use crate::core::leader_contact::LeaderPresence;
use crate::core::{Core, Leader};
use crate::encoding::Outdated;
use crate::store::StoreFailure;
use crate::types::{Peer, log_id_to_proto, members, voter_sets};

/// This member's role in the Raft group. No field changes with each heartbeat, so every change is
/// an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleView {
    /// The Raft leader, if known.
    pub leader: Option<Leader>,
    /// The latest term that this member has voted in or seen.
    pub term: u64,
    /// Whether this member is the Raft leader.
    pub is_leader: bool,
    /// All members of the effective membership.
    pub members: BTreeMap<RaftId, Peer>,
    /// The members that vote.
    pub voters: BTreeSet<RaftId>,
    /// The members that follow without a vote.
    pub learners: BTreeSet<RaftId>,
    /// The entry of the effective membership: the newest in the log, committed or not (Raft paper,
    /// section 6).
    pub effective_membership: Option<v1::LogId>,
    /// The voter sets of the effective membership: one, or two during joint consensus.
    pub effective_voters: Vec<BTreeSet<RaftId>>,
    /// The voter sets of the membership entry that was applied last.
    pub committed_voters: Vec<BTreeSet<RaftId>>,
    /// The highest commit index that a leader reported for an entry of its own term; on a leader,
    /// its own. Until this member has applied that entry, its state is behind the cluster.
    pub leader_commit: Option<u64>,
    /// Index of the entry applied last.
    pub applied: u64,
    /// On the leader: a quorum answered within the leader lease. On other members: a message from
    /// the leader arrived within it.
    pub quorum_fresh: bool,
}

impl RoleView {
    /// The voter sets of the last applied membership and of the effective one.
    pub fn voter_sets(&self) -> impl Iterator<Item = &BTreeSet<RaftId>> {
        self.committed_voters.iter().chain(&self.effective_voters)
    }

    /// Whether this member has applied all that was committed when a leader last reported its
    /// commit index.
    pub fn is_caught_up(&self) -> bool {
        self.leader_commit
            .is_some_and(|commit| self.applied >= commit)
    }
}

pub(crate) fn view(core: &Core, now: Mono) -> RoleView {
    let server = core.server_metrics();
    let membership = server.membership_config.membership();
    let state = core.state.borrow().clone();
    let voters: BTreeSet<RaftId> = membership.voter_ids().map(RaftId).collect();
    let is_leader = server.state == ServerState::Leader;
    let own_term = |id: &v1::LogId| {
        let leader = &server.vote.leader_id;
        (id.term, id.leader_raft_id) == (leader.term, leader.node_id)
    };
    let own_commit = state.applied.filter(|id| is_leader && own_term(id));
    RoleView {
        leader: core.leader(),
        term: server.vote.leader_id.term,
        is_leader,
        members: members(membership),
        learners: membership.non_write_voter_ids().map(RaftId).collect(),
        effective_membership: server
            .membership_config
            .log_id()
            .as_ref()
            .map(log_id_to_proto),
        effective_voters: voter_sets(membership),
        committed_voters: state.voters.clone(),
        leader_commit: core
            .leader_contact
            .current()
            .commit
            .max(own_commit.map(|id| id.index)),
        applied: state.applied_index(),
        quorum_fresh: matches!(core.leader_presence(now), LeaderPresence::Fresh(_)),
        voters,
    }
}

/// Why Raft stopped on this member. The process must exit too; the next one verifies the store on
/// disk.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftFailure {
    /// A write failed.
    #[error("the Raft store failed: {0}")]
    Store(StoreFailure),
    /// The cluster's feature level is higher than this binary supports.
    #[error(transparent)]
    Outdated(Outdated),
    /// openraft stopped, for the reason it gives.
    #[error("Raft has stopped on this member: {0}")]
    Raft(String),
}

/// Publishes this member's role, and why Raft stopped.
pub(crate) struct Publisher {
    pub core: Arc<Core>,
    pub roles: watch::Sender<RoleView>,
    pub fatal: watch::Sender<Option<RaftFailure>>,
}

impl Publisher {
    /// Publishes each role change. When Raft stops, publishes the reason and returns.
    pub(crate) async fn run(self) {
        let mut server = self.core.raft.server_metrics();
        let mut state = self.core.state.clone();
        let mut leader_contact = self.core.leader_contact.changes();
        let mut store = self.core.store.failure();
        let mut outdated = self.core.transport.outdated.subscribe();
        loop {
            let now = clock::now();
            let new = view(&self.core, now);
            self.roles.send_if_modified(|old| {
                let is_changed = *old != new;
                if is_changed {
                    self.core
                        .transport
                        .channels
                        .retain(|address| new.members.values().any(|peer| peer.address == address));
                    *old = new;
                }
                is_changed
            });
            tokio::select! {
                () = sleep(recheck_delay(&self.core, now)) => {}
                changed = server.changed() => if changed.is_err() { break },
                changed = state.changed() => if changed.is_err() || self.outdated().is_some() { break },
                _ = outdated.changed() => break,
                _ = leader_contact.changed() => {}
                changed = store.changed() => {
                    let failure = store.borrow_and_update().clone();
                    if changed.is_err() || failure.is_some() {
                        break;
                    }
                }
            }
        }
        self.publish_failure();
    }

    /// Returns an error if the applied state or another member's message has a feature level that
    /// this binary does not support.
    fn outdated(&self) -> Option<Outdated> {
        let applied = Outdated::check(self.core.state.borrow().state.level).err();
        applied.or_else(|| *self.core.transport.outdated.borrow())
    }

    fn publish_failure(&self) {
        let failure = self.core.store.failure().borrow().clone();
        let fatal = match (failure, self.outdated()) {
            (Some(failure), _) => RaftFailure::Store(failure),
            (None, Some(outdated)) => RaftFailure::Outdated(outdated),
            (None, None) => RaftFailure::Raft(
                match &self.core.raft.metrics().borrow_watched().running_state {
                    Ok(()) => "the Raft task exited".to_owned(),
                    Err(error) => error.to_string(),
                },
            ),
        };
        self.fatal.send_replace(Some(fatal));
    }
}

/// Time until the leader's presence has to be checked again.
fn recheck_delay(core: &Core, now: Mono) -> Duration {
    const MARGIN: Duration = Duration::from_millis(2);
    match core.leader_presence(now) {
        LeaderPresence::Fresh(rest) => rest + MARGIN,
        // Poll: the message (on a follower) or reply (on the leader) that restores contact does not
        // wake the publisher.
        LeaderPresence::Silent | LeaderPresence::Gone => HEARTBEAT_INTERVAL,
    }
}
