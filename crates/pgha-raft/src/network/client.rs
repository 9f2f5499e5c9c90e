//! The client side of Raft's gRPC service: openraft's network implementation.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::error::{
    Fatal, Infallible, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{AnyError, OptionalSend, RaftNetwork, RaftNetworkFactory};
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
use super::identity::{self, Me};
use super::reachability::Reach;
use crate::clock::{self, HEARTBEAT};
use crate::encoding::Outdated;
use crate::network::channels::{Appends, Channels, unless_replaced};
use crate::pace::Pace;
use crate::state_machine::StateView;
use crate::store::DiskTimes;
use crate::types::{Peer, Snapshot, TypeConfig, Vote, log_id_out};

const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(30);
/// Pause between tries at a member that cannot be reached.
const BACKOFF: Duration = Duration::from_millis(100);

/// The network state shared by all senders of this member.
pub(crate) struct Links {
    pub me: Me,
    pub channels: Channels,
    pub acks: Acks,
    pub reach: Mutex<Reach>,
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

impl Links {
    /// A client for `peer`, and the identity to put on what it sends.
    pub(crate) fn to(
        &self,
        id: u64,
        peer: &Peer,
    ) -> Result<(RaftClient<Channel>, v1::Identity), tonic::transport::Error> {
        let channel = self.channels.connection(peer)?.borrow().clone();
        Ok((RaftClient::new(channel), self.identity_of(id, peer)))
    }

    /// The identity to put on a message to `peer`.
    pub(crate) fn identity_of(&self, id: u64, peer: &Peer) -> v1::Identity {
        let store_id = Some(peer.store_id.clone()).filter(|id| !id.0.is_empty());
        self.identity_to(RaftId(id), store_id)
    }

    pub(crate) fn reach(&self) -> MutexGuard<'_, Reach> {
        self.reach.lock()
    }

    /// The measured latencies for the farthest of these members.
    pub(crate) fn pace(&self, members: impl IntoIterator<Item = u64>, now: Mono) -> Pace {
        let reach = self.reach();
        let round_trips = members.into_iter().map(|id| reach.round_trip(id, now));
        Pace {
            round_trip: round_trips.max().flatten().unwrap_or_default(),
            fsync: self.disk.latest(now),
            gap: reach.recurring_gap(now),
        }
    }

    /// Notes the time between two heartbeats of a member, or between two of its acknowledgements.
    pub(crate) fn note_gap(&self, member: u64, gap: Option<Duration>) {
        let now = clock::now();
        let late = self.pace([member], now).exchange(HEARTBEAT * 2);
        if let Some(gap) = gap.filter(|gap| *gap > late) {
            self.reach().note_gap(now, gap);
        }
    }

    /// The identity to put on a message.
    pub(crate) fn identity_to(&self, to: RaftId, to_store: Option<StoreId>) -> v1::Identity {
        let level = self.state.borrow().state.level;
        self.me.to(to, to_store, level)
    }

    /// Notes the generation that another member of this cluster is in.
    pub(crate) fn hear_generation(&self, theirs: Generation) {
        self.generation_seen.send_if_modified(|seen| {
            let news = theirs > *seen;
            *seen = (*seen).max(theirs);
            news
        });
    }

    /// Records the generation of a member that rejected a message because of a generation mismatch.
    pub(crate) fn hear_refusal(&self, refusal: &Status) {
        if let Some(theirs) = identity::generation_of(refusal) {
            self.hear_generation(theirs);
        }
    }

    fn refused(&self, refusal: Status) -> RpcError {
        tracing::debug!(%refusal, "a member does not take what Raft sends");
        self.hear_refusal(&refusal);
        failed(refusal)
    }
}

/// Makes a [`Sender`] for each member.
pub(crate) struct Factory {
    pub links: Arc<Links>,
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Sender;

    async fn new_client(&mut self, target: u64, node: &Peer) -> Sender {
        Sender {
            links: self.links.clone(),
            target,
            peer: node.clone(),
            appends: None,
        }
    }
}

/// Sends to one member.
pub(crate) struct Sender {
    links: Arc<Links>,
    target: u64,
    peer: Peer,
    /// The open stream, kept from one append to the next.
    appends: Option<Appends>,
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
            Some(appends) => appends.ask(request.clone()).await.ok(),
            None => None,
        };
        let (appends, reply) = match asked {
            Some(answered) => answered,
            None => Appends::open(connection, request).await?,
        };
        self.appends = Some(appends);
        Ok(reply)
    }
}

type RpcError = RPCError<u64, Peer, RaftError<u64, Infallible>>;

impl RaftNetwork<TypeConfig> for Sender {
    async fn append_entries(
        &mut self,
        rpc: AppendRequest,
        _option: RPCOption,
    ) -> Result<AppendResponse, RpcError> {
        let connection = self.links.channels.connection(&self.peer);
        let connection = connection.map_err(failed)?.subscribe();
        let identity = self.links.identity_of(self.target, &self.peer);
        let request = codec::append_out(identity, &rpc).map_err(failed)?;
        let sent = clock::now();
        let deadline = self.links.pace([self.target], sent).append();
        let reply = timeout(deadline, self.append(connection, request)).await;
        let late = |_| Err(Status::deadline_exceeded("no answer in time"));
        let reply = reply.unwrap_or_else(late);
        let reply = reply.map_err(|status| self.links.refused(status))?;
        let response = codec::append_reply_in(&reply).map_err(failed)?;
        let acks = &self.links.acks;
        match &response {
            AppendEntriesResponse::HigherVote(_) => return Ok(response),
            // openraft considers this reply impossible, and a build with its assertions would
            // abort. The member learns from the others that its store is stale, and rejoins under a
            // new Raft id.
            AppendEntriesResponse::Conflict
                if acks.had(&rpc.vote, self.target, rpc.prev_log_id) =>
            {
                return Err(failed(Status::data_loss(
                    "the member lacks entries that it had stored: an old copy of its Raft store was put back",
                )));
            }
            AppendEntriesResponse::Conflict => {}
            AppendEntriesResponse::PartialSuccess(last) => {
                acks.stored(&rpc.vote, self.target, *last);
            }
            AppendEntriesResponse::Success => {
                let last = rpc.entries.last().map(|entry| entry.log_id);
                acks.stored(&rpc.vote, self.target, last.or(rpc.prev_log_id));
            }
        }
        let gap = acks.record(&rpc.vote, self.target, sent);
        self.links.note_gap(self.target, gap);
        Ok(response)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        _option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError> {
        let (mut client, identity) = self.links.to(self.target, &self.peer).map_err(failed)?;
        let transfer = self.links.transfer_term.load(Ordering::SeqCst) == rpc.vote.leader_id.term;
        let request = Request::new(v1::VoteRequest {
            identity: Some(identity),
            vote: Some(codec::vote_out(&rpc.vote)),
            last_log: rpc.last_log_id.as_ref().map(log_id_out),
            transfer,
        });
        let sent = clock::now();
        let reply = client.vote(request).await;
        let reply = reply
            .map_err(|status| self.links.refused(status))?
            .into_inner();
        let response = codec::vote_reply_in(&reply).map_err(failed)?;
        if response.vote_granted {
            self.links.acks.record(&rpc.vote, self.target, sent);
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let unreachable = |error: AnyError| StreamingError::Unreachable(Unreachable::from(error));
        let connection = self.links.channels.connection(&self.peer);
        let connection = connection.map_err(|error| unreachable(AnyError::new(&error)));
        let mut connection = connection?.subscribe();
        let mut client = RaftClient::new(connection.borrow().clone());
        let identity = self.links.identity_of(self.target, &self.peer);
        let chunks = codec::chunks(identity, &vote, &snapshot);
        let mut request = Request::new(tokio_stream::iter(chunks));
        request.set_timeout(SNAPSHOT_DEADLINE);
        let sent = clock::now();
        let reply = tokio::select! {
            closed = cancel => return Err(closed.into()),
            reply = unless_replaced(&mut connection, client.install_snapshot(request)) => reply,
        };
        let reply = reply.map_err(|status| {
            self.links.hear_refusal(&status);
            unreachable(AnyError::new(&status))
        })?;
        let theirs = codec::vote_in("vote", reply.into_inner().vote.as_ref())
            .map_err(|error| unreachable(AnyError::new(&error)))?;
        if theirs <= vote {
            let acks = &self.links.acks;
            acks.record(&vote, self.target, sent);
            acks.stored(&vote, self.target, snapshot.meta.last_log_id);
        }
        Ok(SnapshotResponse::new(theirs))
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}

/// Reports every failure as "unreachable", so that openraft backs off. It retries a "network error"
/// immediately, which quickly exhausted a host's ports.
fn failed(error: impl std::error::Error + 'static) -> RpcError {
    RPCError::Unreachable(Unreachable::new(&error))
}

#[cfg(test)]
mod tests;
