//! A running member of the Raft group.

mod recover;
mod start;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};
use pgha_core::{Applied, Command, Generation, Level, MemberName, Mono, RaftId, StoreId};
use pgha_proto::{Parties, v1};
use pgha_tls::ProvenNames;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinHandle, JoinSet};

use crate::clock::{self, HEARTBEAT_INTERVAL};
use crate::core::{Core, Leader, ProposeError, check_leadership};
use crate::membership::{ChangeQueue, MembershipChange, MembershipError};
use crate::network::identity::IdentityError;
use crate::role::{RaftFailure, RoleView};
use crate::service::RaftService;
use crate::state_machine::StateView;
use crate::store::Store;
use crate::types::Peer;

pub use self::recover::{LogExtent, RecoverError};
pub use self::start::{InitializeError, StartError};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A member that takes part in Raft.
///
/// Each `deadline` of its methods is meant for a fast network and disk, and is extended by the
/// measured times.
pub struct RaftNode {
    pub(crate) core: Arc<Core>,
    service: RaftService,
    changes: ChangeQueue,
    /// Held while a command is written in parts, because the next one would abort it.
    parts: Arc<Mutex<()>>,
    runtime: Handle,
    roles: watch::Receiver<RoleView>,
    fatal: watch::Receiver<Option<RaftFailure>>,
    tasks: Vec<JoinHandle<()>>,
}

impl RaftNode {
    /// Appends a command to the log, and returns its outcome once it is committed and applied on
    /// this member. Fails immediately if this member is not the leader, or if no quorum answered it
    /// within the lease.
    pub async fn propose(
        &self,
        command: Command,
        deadline: Duration,
    ) -> Result<Applied, ProposeError> {
        let level = self.core.state.borrow().state.level;
        self.propose_at(level, command, deadline).await
    }

    /// Like [`Self::propose`], if every member is known to support `level`. A large command is
    /// committed part by part, each within `deadline`, so that other commands can pass it.
    pub async fn propose_at(
        &self,
        level: Level,
        command: Command,
        deadline: Duration,
    ) -> Result<Applied, ProposeError> {
        let entries = command.into_entries(level)?;
        let (core, parts) = (Arc::clone(&self.core), Arc::clone(&self.parts));
        self.on_own_runtime(async move {
            let _alone = match entries.len() {
                1 => None,
                _ => Some(parts.lock().await),
            };
            for entry in entries {
                if let Err(refusal) = write(&core, entry, deadline).await? {
                    return Ok(Err(refusal));
                }
            }
            Ok(Ok(()))
        })
        .await?
    }

    /// Runs work that holds Raft's locks on Raft's runtime, because the caller's may stall. Dropping
    /// the future cancels the work.
    pub(crate) async fn on_own_runtime<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, ProposeError> {
        let mut task = JoinSet::new();
        task.spawn_on(work, &self.runtime);
        let outcome = task.join_next().await.and_then(Result::ok);
        outcome.ok_or_else(|| ProposeError::Fatal("the process is exiting".to_owned()))
    }

    /// Uses a new address for the member with this store, until the membership is updated.
    pub fn override_address(&self, store: &StoreId, address: &str) {
        let server = self.core.server_metrics();
        let membership = server.membership_config.membership();
        let known = membership.nodes().map(|(_, peer)| peer);
        let mut known = known.filter(|peer| peer.store_id == *store && peer.address != address);
        if let Some(peer) = known.next() {
            let channels = &self.core.transport.channels;
            if channels.address(store, &peer.address) != address {
                tracing::info!(name = %peer.name, address, "found a member at a different address");
                channels.override_address(store, &peer.address, address);
            }
        }
    }

    /// A linearizable read (Raft paper, section 8). Once a quorum has confirmed this member's
    /// leadership, returns a state that includes everything committed before the call.
    pub async fn confirm_quorum(&self, deadline: Duration) -> Result<Arc<StateView>, ProposeError> {
        check_leadership(&self.core)?;
        let wait = self.extend_timeout(deadline);
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(wait);
        let read = self.core.raft.ensure_linearizable(option);
        // openraft does not time out while it is blocked in a write.
        match tokio::time::timeout(wait + HEARTBEAT_INTERVAL, read).await {
            Ok(Ok(_)) => Ok(self.core.state.borrow().clone()),
            Err(_) => Err(ProposeError::TimedOut(deadline)),
            Ok(Err(RaftError::Fatal(error))) => Err(ProposeError::Fatal(error.to_string())),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => {
                let leader = self.core.leader();
                Err(ProposeError::NotLeader { leader })
            }
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) => {
                let silent = self.quorum_age();
                Err(ProposeError::NoQuorum { silent })
            }
        }
    }

    /// Changes the membership. Changes are made one at a time, in the order of the calls.
    pub async fn change_membership(
        &self,
        change: MembershipChange,
        deadline: Duration,
    ) -> Result<(), MembershipError> {
        // A change is up to three entries.
        let deadline = self.extend_timeout(self.extend_timeout(self.extend_timeout(deadline)));
        self.changes.submit(change, deadline).await
    }

    /// Extends a timeout by the time to commit one entry, given the measured round-trip and fsync
    /// times.
    fn extend_timeout(&self, deadline: Duration) -> Duration {
        self.core.pace(clock::now()).commit_timeout(deadline)
    }

    /// The recent round-trip time to a member; zero if it is not known.
    pub fn round_trip(&self, to: RaftId) -> Duration {
        self.core.transport.pace([to.0], clock::now()).round_trip
    }

    /// The recent round-trip time to each other member that answers.
    pub fn round_trips(&self) -> BTreeMap<MemberName, Duration> {
        let (config, now) = (self.core.server_metrics().membership_config, clock::now());
        let reach = self.core.transport.reachability();
        let measured =
            |(id, peer): (&u64, &Peer)| Some((peer.name.clone(), reach.round_trip(*id, now)?));
        config.nodes().filter_map(measured).collect()
    }

    /// The replicated state; the receiver is notified of each applied entry.
    pub fn state(&self) -> watch::Receiver<Arc<StateView>> {
        self.core.state.clone()
    }

    /// This member's role in the Raft group; the receiver is notified of each change.
    pub fn role(&self) -> watch::Receiver<RoleView> {
        self.roles.clone()
    }

    /// Holds the reason once Raft has stopped on this member; the process must then exit.
    pub fn fatal(&self) -> watch::Receiver<Option<RaftFailure>> {
        self.fatal.clone()
    }

    /// Time since a quorum last acknowledged this member as leader, counted from the send; `None`
    /// if it is not the leader or was never acknowledged.
    pub fn quorum_age(&self) -> Option<Duration> {
        let now = clock::now();
        self.core.quorum_ack(now).map(|acked| now.since(acked))
    }

    /// When a leader's message last arrived.
    pub fn last_leader_contact(&self) -> Option<Mono> {
        self.core.leader_contact.current().at
    }

    /// The Raft leader, if known.
    pub fn leader(&self) -> Option<Leader> {
        self.core.leader()
    }

    /// Reports that the process of `leader` has exited: it sent a release, or its port refused a
    /// connection. This member immediately stops waiting for it. Ignored if there is another leader
    /// by now.
    pub fn mark_leader_gone(&self, leader: RaftId) {
        self.core.mark_gone(leader.0);
    }

    /// The number of writes to this member's store ([`Store::sequence`]).
    pub fn store_sequence(&self) -> u64 {
        self.core.store.sequence()
    }

    /// Reports that another member has confirmed that this member's store is not a stale copy, so
    /// it may vote again (see [`Self::start`]).
    pub fn confirm_store(&self) {
        self.core.confirm_store();
    }

    /// The highest generation of this cluster that any member has reported. If it is above this
    /// member's own, the cluster was recovered without this member.
    pub fn generation_seen(&self) -> watch::Receiver<Generation> {
        self.core.transport.generation_seen.subscribe()
    }

    /// Records the generation in another member's refusal. This happens automatically for Raft's
    /// own messages.
    pub fn observe_refusal(&self, refusal: &tonic::Status) {
        self.core.transport.observe_refusal(refusal);
    }

    /// The identity to put on a message to another member.
    pub fn identity_to(&self, to: RaftId, to_store: Option<StoreId>) -> v1::Identity {
        self.core.transport.identity_to(to, to_store)
    }

    /// Checks the identity on a message that came from another member.
    pub fn check_identity(
        &self,
        identity: Option<&v1::Identity>,
    ) -> Result<Parties, IdentityError> {
        self.core.check_identity(identity)
    }

    /// Checks the identity on a request, and that the certificate of its sender is that member's.
    pub fn check_sender(
        &self,
        names: &ProvenNames,
        identity: Option<&v1::Identity>,
    ) -> Result<Parties, tonic::Status> {
        self.core.check_sender(names, identity)
    }

    /// The store.
    pub fn store(&self) -> &Store {
        &self.core.store
    }

    /// Stops Raft on this member. The store stays open until its last clone is dropped.
    pub async fn shutdown(&self) {
        if let Err(why) = self.try_shutdown().await {
            tracing::warn!("{why}");
        }
    }

    async fn try_shutdown(&self) -> Result<(), String> {
        self.stop_tasks();
        match tokio::time::timeout(SHUTDOWN_TIMEOUT, self.core.raft.shutdown()).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(format!("Raft did not shut down cleanly: {error}")),
            Err(_) => Err(format!(
                "Raft did not shut down within {SHUTDOWN_TIMEOUT:?}"
            )),
        }
    }

    fn stop_tasks(&self) {
        self.service.attach(None);
        for task in &self.tasks {
            task.abort();
        }
    }
}

async fn write(core: &Core, command: Command, deadline: Duration) -> Result<Applied, ProposeError> {
    let written = async {
        let _shared = core.proposals.read().await;
        check_leadership(core)?;
        core.await_first_ack().await;
        Ok::<_, ProposeError>(core.raft.client_write(command).await)
    };
    let wait = core.pace(clock::now()).commit_timeout(deadline);
    let outcome = match tokio::time::timeout(wait, written).await {
        Ok(outcome) => Ok(outcome?),
        Err(elapsed) => Err(elapsed),
    };
    match outcome {
        Ok(Ok(response)) => Ok(response.data),
        Err(_) => Err(ProposeError::TimedOut(deadline)),
        Ok(Err(RaftError::Fatal(error))) => Err(ProposeError::Fatal(error.to_string())),
        // A command that this member refused is treated like one that a new leader's entries
        // replaced in the log, which is the worse case.
        Ok(Err(RaftError::APIError(
            ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_),
        ))) => Err(ProposeError::LeadershipLost {
            leader: core.leader(),
        }),
        Ok(Err(RaftError::APIError(error))) => Err(ProposeError::Fatal(error.to_string())),
    }
}

impl Drop for RaftNode {
    fn drop(&mut self) {
        self.stop_tasks();
    }
}
