//! The state shared by all tasks of a running Raft node.

pub(crate) mod leader_contact;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::metrics::{RaftMetrics, RaftServerMetrics};
use openraft::rt::WatchReceiver as _;
use openraft::{Raft, ServerState};
use parking_lot::{Mutex, MutexGuard};
use pgha_core::{MemberName, Mono, RaftId, StoreId};
use pgha_proto::{Parties, v1};
use pgha_tls::ProvenNames;
use tokio::sync::{Notify, RwLock, Semaphore, watch};
use tonic::Status;

use crate::clock;
use crate::core::leader_contact::{LeaderContact, LeaderPresence, VoteHold};
use crate::encoding::Outdated;
use crate::network::client::Transport;
use crate::network::identity::IdentityError;
use crate::pace::{Pace, WRITE_BUSY};
use crate::state_machine::{StateMachine, StateView};
use crate::store::Store;
use crate::types::{Membership, Peer, TypeConfig, Vote};

pub(crate) struct Core {
    pub store: Store,
    pub raft: Raft<TypeConfig, StateMachine>,
    pub transport: Arc<Transport>,
    pub leader_contact: LeaderContact,
    pub vote_hold: VoteHold,
    pub state: watch::Receiver<Arc<StateView>>,
    /// Held shared while a command or membership change is proposed. A leadership transfer holds it
    /// exclusively, so that nothing is appended after the target has caught up.
    pub proposals: RwLock<()>,
    /// Limits the appends that wait for the disk concurrently.
    pub appends: Semaphore,
    pub pings: Pings,
}

/// Triggers for an immediate ping, one per member.
#[derive(Default)]
pub(crate) struct Pings(Mutex<BTreeMap<u64, Arc<Notify>>>);

impl Pings {
    pub(crate) fn trigger(&self, id: u64) -> Arc<Notify> {
        self.lock().entry(id).or_default().clone()
    }

    pub(crate) fn request_all(&self) {
        self.lock().values().for_each(|it| it.notify_one());
    }

    pub(crate) fn retain(&self, is_member: impl Fn(&u64) -> bool) {
        self.lock().retain(|id, _| is_member(id));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Notify>>> {
        self.0.lock()
    }
}

/// The known Raft leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Its Raft id.
    pub raft_id: RaftId,
    /// Its name.
    pub name: MemberName,
    /// The gRPC address, as `host:port`.
    pub address: String,
}

impl Core {
    /// Clones openraft's server metrics. A borrow held across an await would block openraft
    /// (openraft#1238).
    pub(crate) fn server_metrics(&self) -> RaftServerMetrics<TypeConfig> {
        self.raft.server_metrics().borrow_watched().clone()
    }

    pub(crate) fn my_id(&self) -> u64 {
        self.transport.me.raft_id.0
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft.server_metrics().borrow_watched().state == ServerState::Leader
    }

    pub(crate) fn leader(&self) -> Option<Leader> {
        let server = self.server_metrics();
        let id = server.current_leader?;
        let peer = server.membership_config.membership().get_node(&id)?;
        Some(Leader {
            raft_id: RaftId(id),
            name: peer.name.clone(),
            address: peer.address.clone(),
        })
    }

    /// The measured latencies for messages to all voters.
    pub(crate) fn pace(&self, now: Mono) -> Pace {
        let config = self.server_metrics().membership_config;
        self.transport.pace(config.voter_ids(), now)
    }

    /// Since when pings have reached a quorum without an outage; `now` if they do not.
    pub(crate) fn quorum_reachable_since(&self, now: Mono) -> Mono {
        let config = self.server_metrics().membership_config;
        let voters = config.membership().get_joint_config();
        self.transport.reachability().quorum_since(voters, now)
    }

    /// Whether a slow or hung write keeps this member from storing a vote now.
    pub(crate) fn is_writing(&self, now: Mono) -> bool {
        self.transport.disk.current_write_time(now) > Some(WRITE_BUSY)
    }

    /// When a quorum last acknowledged this member as leader; `None` if it is not the leader.
    pub(crate) fn quorum_ack(&self, now: Mono) -> Option<Mono> {
        let server = self.server_metrics();
        if server.state != ServerState::Leader {
            return None;
        }
        let membership = server.membership_config.membership();
        let voters = membership.get_joint_config();
        let acks = &self.transport.acks;
        acks.quorum_acked_at(&server.vote, self.my_id(), now, voters)
    }

    /// Returns true if a quorum answered this leader within the lease. openraft does not step down
    /// without a quorum.
    pub(crate) fn is_quorum_fresh(&self, now: Mono) -> bool {
        self.quorum_ack(now)
            .is_some_and(|acked| now.since(acked) <= self.pace(now).lease())
    }

    /// Whether there is a live leader, possibly this member, that it should not help to depose.
    pub(crate) fn leader_presence(&self, now: Mono) -> LeaderPresence {
        let lease = self.pace(now).lease();
        if !self.is_leader() {
            return self.leader_contact.current().presence(now, lease);
        }
        let acked = self.quorum_ack(now);
        LeaderPresence::until(acked.map_or(Mono::ZERO, |acked| acked + lease), now)
    }

    /// Checks the identity of a message. Notes a newer generation, for
    /// [`Transport::generation_seen`].
    pub(crate) fn check_identity(
        &self,
        identity: Option<&v1::Identity>,
    ) -> Result<Parties, IdentityError> {
        let admitted = |id: RaftId| self.admitted_store(id);
        let checked = self.transport.me.check(identity, admitted);
        if let Err(IdentityError::Generation { theirs, .. }) = &checked {
            self.transport.observe_generation(*theirs);
        }
        let parties = checked?;
        if self.state.borrow().state.ruled_out.contains(&parties.from) {
            return Err(IdentityError::RuledOut(parties.from));
        }
        if let Err(outdated) = Outdated::check(parties.level) {
            self.transport.outdated.send_replace(Some(outdated));
            return Err(outdated.into());
        }
        Ok(parties)
    }

    /// Checks the identity of a message, and rejects a sender whose certificate belongs to another
    /// member.
    pub(crate) fn check_sender(
        &self,
        names: &ProvenNames,
        identity: Option<&v1::Identity>,
    ) -> Result<Parties, Status> {
        let parties = self.check_identity(identity)?;
        let server = self.server_metrics();
        let peer = server
            .membership_config
            .membership()
            .get_node(&parties.from.0);
        peer.map_or(Ok(()), |peer| names.check(peer.name.as_str()))?;
        Ok(parties)
    }

    fn admitted_store(&self, id: RaftId) -> Option<StoreId> {
        let server = self.server_metrics();
        let peer = server.membership_config.membership().get_node(&id.0)?;
        Some(peer.store_id.clone()).filter(|store_id| !store_id.0.is_empty())
    }

    /// Records that the process of `leader` has exited.
    pub(crate) fn mark_gone(&self, leader: u64) {
        let known = self.server_metrics().current_leader;
        self.leader_contact.mark_gone(leader, known, clock::now());
    }

    /// Waits until a quorum has answered a new leader, before which openraft refuses commands.
    pub(crate) async fn await_first_ack(&self) {
        self.await_as_leader(|it| it.last_quorum_acked.is_some() || has_committed(it))
            .await;
    }

    /// Waits until a new leader has committed an entry, before which openraft refuses changes of
    /// the membership.
    pub(crate) async fn await_first_commit(&self) {
        self.await_as_leader(has_committed).await;
    }

    async fn await_as_leader(&self, is_ready: fn(&RaftMetrics<TypeConfig>) -> bool) {
        let mut metrics = self.raft.metrics();
        // If Raft has stopped, the next request says so.
        let _ = (metrics.wait_until(|it| it.state != ServerState::Leader || is_ready(it))).await;
    }
}

fn has_committed(leader: &RaftMetrics<TypeConfig>) -> bool {
    leader.local_committed.map(|entry| entry.leader_id) == Some(leader.vote.leader_id)
}

/// The other voters of a membership.
pub(crate) fn other_voters(membership: &Membership, me: u64) -> Vec<(u64, Peer)> {
    let ids: BTreeSet<u64> = membership.voter_ids().filter(|&id| id != me).collect();
    ids.into_iter()
        .filter_map(|id| Some((id, membership.get_node(&id)?.clone())))
        .collect()
}

/// Whether `granted` holds a majority of every set of voters.
pub(crate) fn is_quorum(voters: &[BTreeSet<u64>], granted: &BTreeSet<u64>) -> bool {
    let majority = |set: &BTreeSet<u64>| set.intersection(granted).count() > set.len() / 2;
    !voters.is_empty() && voters.iter().all(majority)
}

/// The term of `vote`, which a candidate has to beat.
pub(crate) fn term(vote: &Vote) -> u64 {
    vote.leader_id.term
}

/// Why a command was refused, or why its outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was written. Propose to the leader instead.
    #[error("this member is not the Raft leader; {}", describe_leader(.leader.as_ref()))]
    NotLeader {
        /// The Raft leader, if known.
        leader: Option<Leader>,
    },
    /// Nothing was written. openraft would accept the command and keep it until a quorum is back,
    /// perhaps long after the caller gave up.
    #[error("the Raft leader has not heard from a quorum for {}", describe_silence(.silent))]
    NoQuorum {
        /// Time since a quorum last answered; `None` if none ever did.
        silent: Option<Duration>,
    },
    /// The command may have been written and may still be committed.
    #[error("timed out after {0:?}; the command may still be committed")]
    TimedOut(Duration),
    /// The command was written, then this member lost leadership. The command may still be
    /// committed.
    #[error("this member lost Raft leadership before the outcome was known; {}", describe_leader(.leader.as_ref()))]
    LeadershipLost {
        /// The current Raft leader, if known.
        leader: Option<Leader>,
    },
    /// Nothing was written.
    #[error(transparent)]
    TooLarge(#[from] pgha_core::state::parts::TooLarge),
    /// Raft has stopped on this member, and the process has to exit.
    #[error("Raft has stopped on this member: {0}")]
    Fatal(String),
}

impl ProposeError {
    /// Whether the command may still be committed.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::TimedOut(_) | Self::LeadershipLost { .. } | Self::Fatal(_) => true,
            Self::NotLeader { .. } | Self::NoQuorum { .. } | Self::TooLarge(_) => false,
        }
    }
}

fn describe_leader(leader: Option<&Leader>) -> String {
    leader.map_or_else(
        || "the current leader is unknown".to_owned(),
        |leader| {
            format!(
                "the current leader is {} at {}",
                leader.name, leader.address
            )
        },
    )
}

fn describe_silence(silent: &Option<Duration>) -> String {
    silent.map_or_else(
        || "its entire term".to_owned(),
        |silent| format!("{silent:?}"),
    )
}

/// Fails unless this member is the leader and a quorum confirmed that within the lease.
pub(crate) fn check_leadership(core: &Core) -> Result<(), ProposeError> {
    if let Err(error) = &core.raft.metrics().borrow_watched().running_state {
        return Err(ProposeError::Fatal(error.to_string()));
    }
    if !core.is_leader() {
        return Err(ProposeError::NotLeader {
            leader: core.leader(),
        });
    }
    let now = clock::now();
    if !core.is_quorum_fresh(now) {
        return Err(ProposeError::NoQuorum {
            silent: core.quorum_ack(now).map(|acked| now.since(acked)),
        });
    }
    Ok(())
}
