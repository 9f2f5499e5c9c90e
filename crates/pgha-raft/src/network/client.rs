//! The client side of Raft's gRPC service: openraft's network implementation.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{AppendError, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::{Mutex, MutexGuard};
use pgha_core::{Generation, Mono, RaftId, StoreId};
use pgha_proto::v1;
use pgha_proto::v1::raft_client::RaftClient;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::acks::Acks;
use super::codec::{self, AppendRequest, AppendResponse};
use super::identity::{self, LocalIdentity};
use super::reachability::Reachability;
use crate::clock::{self, HEARTBEAT_INTERVAL};
use crate::encoding::Outdated;
use crate::network::channels::{AppendStream, Channels, unless_replaced};
use crate::pace::Pace;
use crate::state_machine::StateView;
use crate::store::DiskTimes;
use crate::types::{Peer, Snapshot, TypeConfig, Vote, log_id_to_proto};

/// A late vote is still useful.
const VOTE_TIMEOUT: Duration = Duration::from_secs(30);
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between tries at a member that cannot be reached.
const BACKOFF: Duration = Duration::from_millis(100);

/// The network state shared by all senders of this member.
pub(crate) struct Transport {
    pub me: LocalIdentity,
    pub channels: Channels,
    pub acks: Acks,
    pub reachability: Mutex<Reachability>,
    pub disk: Arc<DiskTimes>,
    /// Set while heartbeats are paused for a leadership transfer.
    pub transferring: AtomicBool,
    /// The highest generation of this cluster that any member has reported.
    pub generation_seen: watch::Sender<Generation>,
    /// The term in which this member stands for election at the old leader's own request; 0 for
    /// none.
    pub transfer_term: AtomicU64,
    /// The replicated state as applied here.
    pub state: watch::Receiver<Arc<StateView>>,
    /// Set once another member's message carries a feature level that this binary does not support.
    pub outdated: watch::Sender<Option<Outdated>>,
}

impl Transport {
    /// A client for `peer`, and the identity to put on what it sends.
    pub(crate) fn client_for(
        &self,
        id: u64,
        peer: &Peer,
    ) -> Result<(RaftClient<Channel>, v1::Identity), tonic::transport::Error> {
        let channel = self.channels.connection(peer)?.borrow().clone();
        Ok((RaftClient::new(channel), self.identity_for_peer(id, peer)))
    }

    /// The identity to put on a message to `peer`.
    pub(crate) fn identity_for_peer(&self, id: u64, peer: &Peer) -> v1::Identity {
        let store_id = Some(peer.store_id.clone()).filter(|id| !id.0.is_empty());
        self.identity_to(RaftId(id), store_id)
    }

    pub(crate) fn reachability(&self) -> MutexGuard<'_, Reachability> {
        self.reachability.lock()
    }

    /// The measured latencies for the farthest of these members.
    pub(crate) fn pace(&self, members: impl IntoIterator<Item = u64>, now: Mono) -> Pace {
        let reach = self.reachability();
        let round_trips = members.into_iter().map(|id| reach.round_trip(id, now));
        Pace {
            round_trip: round_trips.max().flatten().unwrap_or_default(),
            fsync: self.disk.latest(now),
            gap: reach.recurring_gap(now),
        }
    }

    /// Notes the time between two heartbeats of a member, or between two of its acknowledgements.
    pub(crate) fn record_gap(&self, member: u64, gap: Option<Duration>) {
        let now = clock::now();
        let late = self
            .pace([member], now)
            .request_timeout(HEARTBEAT_INTERVAL * 2);
        if let Some(gap) = gap.filter(|gap| *gap > late) {
            self.reachability().record_gap(now, gap);
        }
    }

    /// The identity to put on a message.
    pub(crate) fn identity_to(&self, to: RaftId, to_store: Option<StoreId>) -> v1::Identity {
        let level = self.state.borrow().state.level;
        self.me.for_message_to(to, to_store, level)
    }

    /// Notes the generation that another member of this cluster is in.
    pub(crate) fn observe_generation(&self, theirs: Generation) {
        self.generation_seen.send_if_modified(|seen| {
            let is_newer = theirs > *seen;
            *seen = (*seen).max(theirs);
            is_newer
        });
    }

    /// Records the generation of a member that rejected a message because of a generation mismatch.
    pub(crate) fn observe_refusal(&self, refusal: &Status) {
        if let Some(theirs) = identity::generation_of(refusal) {
            self.observe_generation(theirs);
        }
    }

    fn handle_refusal(&self, refusal: Status) -> RpcError {
        tracing::debug!(%refusal, "Raft request to a member failed");
        self.observe_refusal(&refusal);
        unreachable_error(refusal)
    }
}

/// Makes a [`Sender`] for each member.
pub(crate) struct Factory {
    pub transport: Arc<Transport>,
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Sender;

    async fn new_client(&mut self, target: u64, node: &Peer) -> Sender {
        Sender {
            transport: self.transport.clone(),
            target,
            peer: node.clone(),
            appends: None,
        }
    }
}

/// Sends to one member.
pub(crate) struct Sender {
    transport: Arc<Transport>,
    target: u64,
    peer: Peer,
    /// The open stream, kept from one append to the next.
    appends: Option<AppendStream>,
}

impl Sender {
    async fn append(
        &mut self,
        connection: watch::Receiver<Channel>,
        request: v1::AppendRequest,
    ) -> Result<v1::AppendReply, Status> {
        let asked = match self.appends.take() {
            // The stream may have died with its connection or the remote process; if so, open a new
            // one.
            Some(appends) => appends.send(request.clone()).await.ok(),
            None => None,
        };
        let (appends, reply) = match asked {
            Some(answered) => answered,
            None => AppendStream::open(connection, request).await?,
        };
        self.appends = Some(appends);
        Ok(reply)
    }
}

type RpcError = RPCError<TypeConfig>;

impl RaftNetworkV2<TypeConfig> for Sender {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        rpc: AppendRequest,
        _option: RPCOption,
    ) -> Result<AppendResponse, RpcError> {
        let connection = self.transport.channels.connection(&self.peer);
        let connection = connection.map_err(unreachable_error)?.subscribe();
        let identity = self.transport.identity_for_peer(self.target, &self.peer);
        let request = codec::append_to_proto(identity, &rpc).map_err(unreachable_error)?;
        let sent = clock::now();
        let deadline = self.transport.pace([self.target], sent).append_timeout();
        let reply = timeout(deadline, self.append(connection, request)).await;
        let late = |_| Err(Status::deadline_exceeded("request timed out"));
        let reply = reply.unwrap_or_else(late);
        let reply = reply.map_err(|status| self.transport.handle_refusal(status))?;
        let response = codec::append_reply_from_proto(&reply, &rpc).map_err(unreachable_error)?;
        let acks = &self.transport.acks;
        match &response {
            Err(AppendError::HigherVote(_)) => return Ok(response),
            // openraft considers this reply impossible, and a build with its assertions would
            // abort. The member learns from the others that its store is stale, and rejoins under a
            // new Raft id.
            Err(AppendError::Conflict { .. })
                if acks.had_stored(&rpc.vote, self.target, rpc.prev_log_id) =>
            {
                return Err(unreachable_error(Status::data_loss(
                    "the member is missing entries that it had stored: its Raft store was restored from an old copy",
                )));
            }
            Err(AppendError::Conflict { .. }) => {}
            Ok(last) => acks.record_stored(&rpc.vote, self.target, *last),
        }
        let gap = acks.record(&rpc.vote, self.target, sent);
        self.transport.record_gap(self.target, gap);
        Ok(response)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let (mut client, identity) = self
            .transport
            .client_for(self.target, &self.peer)
            .map_err(unreachable_error)?;
        let transfer =
            self.transport.transfer_term.load(Ordering::SeqCst) == rpc.vote.leader_id.term;
        let mut request = Request::new(v1::VoteRequest {
            identity: Some(identity),
            vote: Some(codec::vote_to_proto(&rpc.vote)),
            last_log: rpc.last_log_id.as_ref().map(log_id_to_proto),
            transfer,
        });
        request.set_timeout(VOTE_TIMEOUT);
        let sent = clock::now();
        let reply = client.vote(request).await;
        let reply = reply
            .map_err(|status| self.transport.handle_refusal(status))?
            .into_inner();
        let response = codec::vote_reply_from_proto(&reply).map_err(unreachable_error)?;
        if response.vote_granted {
            self.transport.acks.record(&rpc.vote, self.target, sent);
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let connection = self.transport.channels.connection(&self.peer);
        let mut connection = connection.map_err(unreachable_error)?.subscribe();
        let mut client = RaftClient::new(connection.borrow().clone());
        let identity = self.transport.identity_for_peer(self.target, &self.peer);
        let chunks = codec::chunks(identity, &vote, &snapshot);
        let mut request = Request::new(tokio_stream::iter(chunks));
        request.set_timeout(SNAPSHOT_TIMEOUT);
        let sent = clock::now();
        let reply = tokio::select! {
            closed = cancel => return Err(closed.into()),
            reply = unless_replaced(&mut connection, client.install_snapshot(request)) => reply,
        };
        let reply = reply.map_err(|status| self.transport.handle_refusal(status))?;
        let theirs = codec::vote_from_proto("vote", reply.into_inner().vote.as_ref())
            .map_err(unreachable_error)?;
        if theirs <= vote {
            let acks = &self.transport.acks;
            acks.record(&vote, self.target, sent);
            acks.record_stored(&vote, self.target, snapshot.meta.last_log_id);
        }
        Ok(SnapshotResponse::new(theirs))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}

/// Reports every failure as "unreachable", so that openraft backs off. It retries a "network error"
/// immediately, which quickly exhausted a host's ports.
fn unreachable_error(error: impl std::error::Error + 'static) -> RpcError {
    RPCError::Unreachable(Unreachable::new(&error))
}

#[cfg(test)]
mod tests;
