//! The server side of Raft's gRPC service.

use std::sync::Arc;
use std::time::Duration;

use openraft::raft::VoteResponse;
use parking_lot::RwLock;
use pgha_proto::v1;
use pgha_proto::v1::raft_server::{Raft, RaftServer};
use pgha_tls::ProvenNames;
use tonic::{Request, Response, Status, Streaming};

use crate::core::Core;
use crate::core::leader_contact::LeaderPresence;
use crate::election::{self, prevote};
use crate::network::channels::{Replies, serve_appends};
use crate::network::codec::{self, invalid};
use crate::types::Vote;
use crate::{clock, ping};

/// How long this member may take to catch up with the log of a leader that hands over.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(300);

/// The Raft gRPC service. It exists before the member takes part in Raft, and answers "unavailable"
/// until [`RaftNode::start`](crate::RaftNode::start) attaches a running member.
#[derive(Clone, Default)]
pub struct RaftService {
    core: Arc<RwLock<Option<Arc<Core>>>>,
}

impl RaftService {
    /// Creates a service with no member attached.
    pub fn new() -> Self {
        Self::default()
    }

    /// For `tonic`'s router.
    pub fn server(&self) -> RaftServer<Self> {
        RaftServer::new(self.clone())
    }

    pub(crate) fn attach(&self, core: Option<Arc<Core>>) {
        *self.core.write() = core;
    }

    fn core(&self) -> Result<Arc<Core>, Status> {
        let core = self.core.read();
        let absent = || Status::unavailable("Raft is not running on this member");
        core.clone().ok_or_else(absent)
    }

    fn admit(
        &self,
        names: &ProvenNames,
        identity: Option<&v1::Identity>,
    ) -> Result<Arc<Core>, Status> {
        let core = self.core()?;
        core.check_sender(names, identity)?;
        core.vote_hold.mark_reached();
        Ok(core)
    }

    pub(crate) async fn handle_append(
        &self,
        names: &ProvenNames,
        request: v1::AppendRequest,
    ) -> Result<v1::AppendReply, Status> {
        let core = self.admit(names, request.identity.as_ref())?;
        let rpc = codec::append_from_proto(&request).map_err(invalid)?;
        let (vote, committed, last) = (rpc.vote, rpc.leader_commit, rpc.last_log_id());
        record_leader_contact(&core, &vote);
        // While the disk is stalled, the leader keeps resending entries. Without a limit they would
        // exhaust memory.
        let _one = core.appends.try_acquire().map_err(|_| {
            Status::unavailable("the disk is stalled: earlier entries are still being written")
        })?;
        let response = core.raft.append_entries(rpc).await.map_err(stopped)?;
        if response.is_ok() {
            core.leader_contact.record_commit(&vote, committed.as_ref());
        }
        Ok(codec::append_reply_to_proto(&response, last))
    }
}

#[tonic::async_trait]
impl Raft for RaftService {
    type AppendStream = Replies;

    async fn append(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Replies>, Status> {
        let names = ProvenNames::of(&request);
        let service = self.clone();
        let replies = serve_appends(request.into_inner(), move |request| {
            let (service, names) = (service.clone(), names.clone());
            async move { service.handle_append(&names, request).await }
        });
        Ok(Response::new(replies))
    }

    async fn vote(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<Response<v1::VoteReply>, Status> {
        let names = ProvenNames::of(&request);
        let request = request.into_inner();
        let core = self.admit(&names, request.identity.as_ref())?;
        let mut rpc = codec::vote_request_from_proto(&request).map_err(invalid)?;
        // Check again here: a candidate may come without a PreVote, or long after it.
        let now = clock::now();
        let present =
            !request.transfer && matches!(core.leader_presence(now), LeaderPresence::Fresh(_));
        if present || core.vote_hold_remaining(now).is_some() {
            let refusal = VoteResponse {
                vote: core.server_metrics().vote,
                vote_granted: false,
                last_log_id: core.store.log_bounds().1,
            };
            return Ok(Response::new(codec::vote_reply_to_proto(&refusal)));
        }
        // The only way to override openraft's own lease. The published vote is the last stored one,
        // so the override fails only while a newer leader's vote is being stored.
        rpc.leadership_transfer_from = Some(core.server_metrics().vote);
        let response = core.raft.vote(rpc).await.map_err(stopped)?;
        Ok(Response::new(codec::vote_reply_to_proto(&response)))
    }

    async fn pre_vote(
        &self,
        request: Request<v1::PreVoteRequest>,
    ) -> Result<Response<v1::PreVoteReply>, Status> {
        let names = ProvenNames::of(&request);
        let request = request.into_inner();
        let core = self.admit(&names, request.identity.as_ref())?;
        let keepalive = request.keepalive.as_ref();
        Ok(Response::new(v1::PreVoteReply {
            follows: keepalive.is_some_and(|it| ping::handle_keepalive(&core, it)),
            ..prevote::handle_request(&core, &request).await
        }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotChunk>>,
    ) -> Result<Response<v1::SnapshotReply>, Status> {
        let names = ProvenNames::of(&request);
        let mut stream = request.into_inner();
        let nothing = || Status::invalid_argument("the snapshot stream is empty");
        let first = stream.message().await?.ok_or_else(nothing)?;
        let core = self.admit(&names, first.identity.as_ref())?;
        let vote = codec::vote_from_proto("vote", first.vote.as_ref()).map_err(invalid)?;
        record_leader_contact(&core, &vote);
        let snapshot =
            codec::receive_snapshot(&first, &mut stream, || record_leader_contact(&core, &vote))
                .await?;
        let response = core.raft.install_full_snapshot(vote, snapshot).await;
        let vote = response.map_err(stopped)?.vote;
        Ok(Response::new(v1::SnapshotReply {
            vote: Some(codec::vote_to_proto(&vote)),
        }))
    }

    async fn elect(
        &self,
        request: Request<v1::ElectRequest>,
    ) -> Result<Response<v1::ElectReply>, Status> {
        let names = ProvenNames::of(&request);
        let request = request.into_inner();
        let core = self.admit(&names, request.identity.as_ref())?;
        let deadline = core.pace(clock::now()).store_timeout(CATCH_UP_TIMEOUT);
        let outcome = election::accept_transfer(&core, request.at_least.as_ref(), deadline).await;
        Ok(Response::new(v1::ElectReply {
            started: outcome.is_ok(),
            reason: outcome.err().unwrap_or_default(),
        }))
    }
}

/// Records a message from the leader, before any wait for the disk. Ignores deposed leaders.
fn record_leader_contact(core: &Core, vote: &Vote) {
    if vote.is_committed() && *vote >= core.server_metrics().vote {
        let (before, now) = (core.leader_contact.current(), clock::now());
        let leader = vote.leader_id.node_id;
        let last = before.at.filter(|_| before.leader == Some(leader));
        core.transport
            .record_gap(leader, last.map(|at| now.since(at)));
        core.leader_contact.record_message(vote, now);
    }
}

fn stopped(error: impl std::error::Error) -> Status {
    Status::unavailable(format!("Raft has stopped on this member: {error}"))
}
