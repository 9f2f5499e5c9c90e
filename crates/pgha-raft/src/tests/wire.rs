//! The network of a test cluster, which can drop messages.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pgha_proto::v1;
use pgha_proto::v1::raft_server::{Raft, RaftServer};
use pgha_tls::ProvenNames;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status, Streaming};

use crate::RaftService;
use crate::network::channels::{Replies, serve_appends};

/// Pairs (from, to) whose messages are dropped.
pub(super) type Cuts = Arc<Mutex<BTreeSet<(u64, u64)>>>;

/// What affects all messages of a cluster.
#[derive(Default)]
pub(super) struct Network {
    pub one_way_ms: AtomicU64,
    /// Whether each connection is dead, by its client's address.
    connections: Mutex<BTreeMap<Option<SocketAddr>, bool>>,
}

impl Network {
    /// Drops all further traffic on the connections used so far.
    pub(super) fn kill_connections(&self) {
        let mut connections = self.connections.lock();
        connections.values_mut().for_each(|is_dead| *is_dead = true);
    }

    async fn delay(&self) {
        let delay = self.one_way_ms.load(Ordering::SeqCst);
        if delay > 0 {
            tokio::time::sleep(Duration::from_millis(delay)).await;
        }
    }

    async fn pass(&self, from: Option<SocketAddr>) {
        let is_dead = *self.connections.lock().entry(from).or_default();
        if is_dead {
            std::future::pending::<()>().await;
        }
    }
}

/// Wraps the Raft service to drop or delay messages.
#[derive(Clone)]
pub(super) struct Wire {
    pub service: RaftService,
    pub cuts: Cuts,
    pub network: Arc<Network>,
}

impl Wire {
    async fn pass(&self, identity: Option<&v1::Identity>) {
        let identity = identity.cloned().unwrap_or_default();
        let pair = (identity.from_raft_id, identity.to_raft_id);
        if self.cuts.lock().contains(&pair) {
            std::future::pending::<()>().await;
        }
        self.network.delay().await;
    }

    async fn append_one(&self, request: v1::AppendRequest) -> Result<v1::AppendReply, Status> {
        let identity = request.identity.clone();
        self.pass(identity.as_ref()).await;
        let reply = self
            .service
            .handle_append(&ProvenNames::default(), request)
            .await;
        self.pass_back(identity).await;
        reply
    }

    async fn pass_back(&self, identity: Option<v1::Identity>) {
        let turned = identity.map(|id| v1::Identity {
            from_raft_id: id.to_raft_id,
            to_raft_id: id.from_raft_id,
            ..id
        });
        self.pass(turned.as_ref()).await;
    }
}

#[tonic::async_trait]
impl Raft for Wire {
    type AppendStream = Replies;

    async fn append(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Replies>, Status> {
        let (wire, from) = (self.clone(), request.remote_addr());
        let replies = serve_appends(request.into_inner(), move |request| {
            let wire = wire.clone();
            async move {
                wire.network.pass(from).await;
                wire.append_one(request).await
            }
        });
        Ok(Response::new(replies))
    }

    async fn vote(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<Response<v1::VoteReply>, Status> {
        self.pass(request.get_ref().identity.as_ref()).await;
        self.service.vote(request).await
    }

    async fn pre_vote(
        &self,
        request: Request<v1::PreVoteRequest>,
    ) -> Result<Response<v1::PreVoteReply>, Status> {
        self.network.pass(request.remote_addr()).await;
        let identity = request.get_ref().identity.clone();
        self.pass(identity.as_ref()).await;
        let is_keepalive = request.get_ref().keepalive.is_some();
        let reply = self.service.pre_vote(request).await;
        match is_keepalive {
            true => self.pass_back(identity).await,
            false => self.network.delay().await,
        }
        reply
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotChunk>>,
    ) -> Result<Response<v1::SnapshotReply>, Status> {
        self.service.install_snapshot(request).await
    }

    async fn elect(
        &self,
        request: Request<v1::ElectRequest>,
    ) -> Result<Response<v1::ElectReply>, Status> {
        self.pass(request.get_ref().identity.as_ref()).await;
        self.service.elect(request).await
    }
}

pub(super) fn serve(address: &str, wire: impl Raft) {
    let listener = TcpListener::bind(address).unwrap();
    listener.set_nonblocking(true).unwrap();
    let listener = tokio::net::TcpListener::from_std(listener).unwrap();
    let router = tonic::transport::Server::builder()
        .tcp_nodelay(true)
        .add_service(RaftServer::new(wire));
    tokio::spawn(router.serve_with_incoming(TcpListenerStream::new(listener)));
}

/// A free port of loopback, below Linux's range for outgoing connections: a port that `bind(0)`
/// hands out can be taken by any connection before its member listens.
pub(super) fn free_address() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    loop {
        let drawn = u64::from(std::process::id()) * 61 + NEXT.fetch_add(1, Ordering::SeqCst);
        let port = 4000 + drawn % 8000;
        let address = format!("127.0.0.1:{port}");
        // Each test is a process. An abstract socket claims the port until that process exits.
        let name = net::SocketAddr::from_abstract_name(format!("pgha-test-port-{port}")).unwrap();
        if let Ok(claim) = net::UnixListener::bind_addr(&name)
            && TcpListener::bind(&address).is_ok()
        {
            std::mem::forget(claim);
            return address;
        }
    }
}
