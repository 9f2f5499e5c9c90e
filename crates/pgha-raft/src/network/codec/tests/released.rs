//! Wire compatibility: this version accepts raw requests from released versions at their original
//! gRPC paths, and decodes the same values.

use std::sync::Arc;

use parking_lot::Mutex;
use pgha_proto::v1::raft_server::{Raft, RaftServer};
use serde_json::{Value, json};
use tokio_stream::Iter;
use tonic::codegen::{Service as _, http};
use tonic::service::AxumBody;
use tonic::{Request, Response, Status, Streaming};

use super::*;
use crate::tests::compare::{difference, fixtures};

/// A server that only decodes and records requests.
#[derive(Clone, Default)]
struct Reader(Arc<Mutex<Value>>);

impl Reader {
    fn record(&self, read: Value) {
        *self.0.lock() = read;
    }
}

#[tonic::async_trait]
impl Raft for Reader {
    type AppendStream = Iter<std::vec::IntoIter<Result<v1::AppendReply, Status>>>;

    async fn append(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let request = request.into_inner().message().await?.unwrap();
        let read = append_from_proto(&request).map_err(invalid)?;
        self.record(json!({
            "vote": read.vote,
            "previous": read.prev_log_id,
            "entries": read.entries,
            "committed": read.leader_commit,
        }));
        Ok(Response::new(tokio_stream::iter(Vec::new())))
    }

    async fn vote(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<Response<v1::VoteReply>, Status> {
        let read = vote_request_from_proto(request.get_ref()).map_err(invalid)?;
        self.record(json!({ "vote": read.vote, "last": read.last_log_id }));
        Ok(Response::new(v1::VoteReply::default()))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotChunk>>,
    ) -> Result<Response<v1::SnapshotReply>, Status> {
        let mut chunks = request.into_inner();
        let first = chunks.message().await?.unwrap();
        let read = receive_snapshot(&first, &mut chunks, || ()).await?;
        let state: Value = serde_json::from_slice(&read.snapshot).unwrap();
        self.record(json!({ "meta": read.meta, "state": state }));
        Ok(Response::new(v1::SnapshotReply::default()))
    }

    async fn pre_vote(
        &self,
        _: Request<v1::PreVoteRequest>,
    ) -> Result<Response<v1::PreVoteReply>, Status> {
        Err(Status::unimplemented("read in the tests of pgha-proto"))
    }

    async fn elect(
        &self,
        _: Request<v1::ElectRequest>,
    ) -> Result<Response<v1::ElectReply>, Status> {
        Err(Status::unimplemented("read in the tests of pgha-proto"))
    }
}

/// Sends a release's request `name` to `method`, and returns what this version decodes.
async fn read(release: &str, name: &str, method: &str) -> Value {
    let path = fixtures(release).join("messages").join(name);
    let bytes = std::fs::read(path).unwrap();
    let reader = Reader::default();
    let request = http::Request::post(format!("http://member/pgha.v1.Raft/{method}"))
        .header("content-type", "application/grpc")
        .body(AxumBody::from(bytes))
        .unwrap();
    let response = RaftServer::new(reader.clone()).call(request).await.unwrap();
    let refused = response.headers().get("grpc-status");
    assert!(refused.is_none(), "{name}: {:?}", response.headers());
    reader.0.lock().clone()
}

#[tokio::test]
async fn released_requests_decode_unchanged() {
    let release = "0.6.0";
    let text = std::fs::read(fixtures(release).join("messages/requests.json")).unwrap();
    let released: Value = serde_json::from_slice(&text).unwrap();
    for (name, method) in [
        ("append", "Append"),
        ("vote", "Vote"),
        ("snapshot", "InstallSnapshot"),
    ] {
        let present = read(release, &format!("{name}.grpc"), method).await;
        if let Some(difference) = difference(&released[name], &present, name) {
            panic!("the request of {release} is read differently: {difference}");
        }
    }
}
