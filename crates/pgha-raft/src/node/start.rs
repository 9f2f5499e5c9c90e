//! Starts a Raft node from its store, and initialises the log of a new cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use openraft::Raft;
use openraft::errors::{InitializeError as NotPristine, RaftError};
use pgha_core::{Mono, RaftId};
use tokio::sync::{Semaphore, watch};

use crate::clock;
use crate::core::Core;
use crate::core::leader_contact::{LeaderContact, VoteHold};
use crate::election::ElectionTask;
use crate::encoding::StateError;
use crate::membership::ChangeQueue;
use crate::network::channels::Channels;
use crate::network::client::{Factory, Transport};
use crate::network::identity::LocalIdentity;
use crate::node::RaftNode;
use crate::ping;
use crate::role::{self, Publisher};
use crate::service::RaftService;
use crate::state_machine::StateMachine;
use crate::store::Store;
use crate::types::{FormedMember, Peer};

/// Appends that may wait for the disk at once. A leader has one append under way to each follower,
/// and sends it again if the answer is late.
const APPENDS_MAX: usize = 8;

/// Why a member does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store belongs to no cluster yet.
    #[error("the Raft store does not belong to a cluster yet: form or join one first")]
    Unbound,
    /// The snapshot is intact but not understood: a newer version wrote it.
    #[error(
        "could not parse the state in the Raft snapshot ({0}): run the pgha version that wrote it, or a later one"
    )]
    Snapshot(#[source] StateError),
    /// The error as openraft reports it.
    #[error("could not start Raft: {0}")]
    Raft(String),
}

impl RaftNode {
    /// Starts Raft for the member that `store` is bound to, and attaches it to `service`.
    ///
    /// `may_be_stale` means that the store may be a stale copy. The member then neither votes nor
    /// campaigns until [`Self::confirm_store`] is called, or until other members have been able to
    /// reach it for as long as a restarted voter withholds lease grants.
    pub async fn start(
        store: Store,
        may_be_stale: bool,
        service: &RaftService,
    ) -> Result<Self, StartError> {
        let core = Arc::new(build(store, may_be_stale).await?);
        service.attach(Some(core.clone()));
        let (roles, role_view) = watch::channel(role::view(&core, clock::now()));
        let (fatal, fatal_view) = watch::channel(None);
        let publisher = Publisher {
            core: core.clone(),
            roles,
            fatal,
        };
        let (changes, changes_task) = ChangeQueue::start(core.clone());
        let tasks = vec![
            tokio::spawn(ElectionTask::new(core.clone()).run()),
            tokio::spawn(publisher.run()),
            tokio::spawn(ping::run(core.clone())),
            changes_task,
        ];
        Ok(Self {
            core,
            service: service.clone(),
            changes,
            parts: Arc::default(),
            runtime: tokio::runtime::Handle::current(),
            roles: role_view,
            fatal: fatal_view,
            tasks,
        })
    }
}

async fn build(store: Store, may_be_stale: bool) -> Result<Core, StartError> {
    let binding = store.binding().ok_or(StartError::Unbound)?;
    let failed = |error: &dyn std::error::Error| StartError::Raft(error.to_string());
    let config = clock::config(&binding.cluster).validate();
    let config = config.map_err(|error| failed(&error))?;
    let me = LocalIdentity::new(&binding, store.store_id());
    let (machine, state) = StateMachine::restore(store.clone()).map_err(StartError::Snapshot)?;
    let transport = Arc::new(Transport {
        me,
        channels: Channels::default(),
        acks: Default::default(),
        reachability: Default::default(),
        disk: store.times().clone(),
        transferring: AtomicBool::new(false),
        generation_seen: watch::Sender::new(binding.generation),
        transfer_term: AtomicU64::new(0),
        state: state.clone(),
        outdated: watch::Sender::new(None),
    });
    let leader_contact = initial_leader_contact(&store, transport.me.raft_id.0);
    let vote_hold = VoteHold::new(may_be_stale && store.has_entries());
    let factory = Factory {
        transport: transport.clone(),
    };
    let raft_id = transport.me.raft_id.0;
    let raft = Raft::new(raft_id, Arc::new(config), factory, store.clone(), machine)
        .await
        .map_err(|error| failed(&error))?;
    Ok(Core {
        store,
        raft,
        transport,
        leader_contact,
        vote_hold,
        state,
        proposals: Default::default(),
        appends: Semaphore::new(APPENDS_MAX),
        pings: Default::default(),
    })
}

/// After a restart, a member that took part in Raft before waits a full lease for the leader that
/// it may have had. Otherwise its vote could complete the majority of a candidate that was frozen
/// meanwhile.
fn initial_leader_contact(store: &Store, me: u64) -> LeaderContact {
    let elected = store.vote().filter(|vote| vote.committed);
    let leader = elected.map(|vote| vote.leader_id.node_id);
    let listening_since = if store.has_entries() {
        clock::now()
    } else {
        Mono::ZERO
    };
    LeaderContact::new(leader.filter(|&id| id != me), listening_since)
}

/// Why a cluster was not created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InitializeError {
    /// This member has a Raft log already.
    #[error("cannot create a cluster: this member already has a Raft log ({0})")]
    NotPristine(String),
    /// This member is not in the list.
    #[error("this member (Raft id {0}) is not in the member list")]
    NotListed(RaftId),
    /// Raft has stopped, and the process has to exit.
    #[error("Raft has stopped on this member: {0}")]
    Fatal(String),
}

impl RaftNode {
    /// Creates the cluster's log with these members as voters. Call it on exactly one member, whose
    /// store was never written to: a second call would create a second cluster.
    pub async fn initialize(&self, members: &[FormedMember]) -> Result<(), InitializeError> {
        let nodes: BTreeMap<u64, Peer> = members
            .iter()
            .map(|member| (member.raft_id.0, Peer::from(member)))
            .collect();
        match self.core.raft.initialize(nodes).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(NotPristine::NotAllowed(error))) => {
                Err(InitializeError::NotPristine(error.to_string()))
            }
            Err(RaftError::APIError(NotPristine::NotInMembers(_))) => {
                Err(InitializeError::NotListed(self.core.transport.me.raft_id))
            }
            Err(error) => Err(InitializeError::Fatal(error.to_string())),
        }
    }
}
