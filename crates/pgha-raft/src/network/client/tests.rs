//! Tests that a late reply does not affect the next request.

use openraft::raft::AppendEntriesRequest;
use pgha_core::{ClusterId, StoreId};
use pgha_proto::v1::raft_server::{Raft, RaftServer};
use tokio::sync::Notify;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Response, Streaming};

use super::*;
use crate::clock::APPEND_TIMEOUT;
use crate::network::channels::{Replies, serve_appends};
use crate::types::{Binding, entry_id};

/// Answers the first request when the test lets it, and no other.
#[derive(Default)]
struct LateServer {
    answers: Arc<Notify>,
}

#[tonic::async_trait]
impl Raft for LateServer {
    type AppendStream = Replies;

    async fn append(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Replies>, Status> {
        let answers = self.answers.clone();
        let replies = serve_appends(request.into_inner(), move |request| {
            let answers = answers.clone();
            async move {
                if request.previous.is_some_and(|previous| previous.index > 1) {
                    std::future::pending::<()>().await;
                }
                answers.notified().await;
                Ok(codec::append_reply_to_proto(&Ok(None), None))
            }
        });
        Ok(Response::new(replies))
    }

    async fn vote(&self, _: Request<v1::VoteRequest>) -> Result<Response<v1::VoteReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn pre_vote(
        &self,
        _: Request<v1::PreVoteRequest>,
    ) -> Result<Response<v1::PreVoteReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn install_snapshot(
        &self,
        _: Request<Streaming<v1::SnapshotChunk>>,
    ) -> Result<Response<v1::SnapshotReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn elect(
        &self,
        _: Request<v1::ElectRequest>,
    ) -> Result<Response<v1::ElectReply>, Status> {
        Err(Status::unimplemented(""))
    }
}

fn sender(address: String) -> Sender {
    let binding = Binding {
        cluster: "c".to_owned(),
        cluster_id: ClusterId::from("c"),
        generation: Generation(1),
        raft_id: RaftId(1),
        members: Vec::new(),
    };
    let transport = Transport {
        state: watch::channel(Arc::default()).1,
        outdated: watch::Sender::new(None),
        me: LocalIdentity::new(&binding, StoreId::from("s1")),
        channels: Channels::default(),
        acks: Acks::default(),
        reachability: Mutex::default(),
        disk: Arc::default(),
        transferring: AtomicBool::new(false),
        generation_seen: watch::Sender::new(Generation(1)),
        transfer_term: AtomicU64::new(0),
    };
    let peer = Peer {
        address,
        ..Peer::default()
    };
    Sender {
        transport: Arc::new(transport),
        target: 2,
        peer,
        appends: None,
    }
}

/// Otherwise the leader would count entries as stored that the member never received (Raft paper,
/// 5.3).
#[tokio::test]
async fn late_reply_is_not_matched_to_next_request() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut sender = sender(listener.local_addr().unwrap().to_string());
    let late = LateServer::default();
    let answers = late.answers.clone();
    let serve = tonic::transport::Server::builder()
        .add_service(RaftServer::new(late))
        .serve_with_incoming(TcpListenerStream::new(listener));
    tokio::spawn(serve);
    for index in [1, 2] {
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(entry_id(1, 1, index)),
            entries: Vec::new(),
            leader_commit: None,
        };
        let answer = sender.append_entries(request, RPCOption::new(APPEND_TIMEOUT));
        let answer = answer.await;
        assert!(answer.is_err(), "{index}: {answer:?}");
        // The leader has timed out, so this reply is late.
        answers.notify_one();
    }
}
