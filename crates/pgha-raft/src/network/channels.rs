//! Connections to the other members.

use std::collections::HashMap;
use std::future::Future;
use std::io::ErrorKind;
use std::time::Duration;

use parking_lot::Mutex;
use pgha_core::StoreId;
use pgha_proto::v1;
use pgha_proto::v1::raft_client::RaftClient;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Status, Streaming};

use crate::types::Peer;

/// Timeout for TCP and TLS together. It can be long, because the dialer repeats its connection
/// attempts meanwhile.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection that is made at its first use, and again after each failure.
pub(crate) fn open(address: &str) -> Result<Channel, Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT);
    Ok(pgha_tls::open_lazy(&endpoint))
}

/// One lazily opened connection to each address.
#[derive(Default)]
pub(crate) struct Channels {
    open: Mutex<HashMap<String, watch::Sender<Channel>>>,
    /// Members found at a new address: the address in the membership, and the new one. An override
    /// applies until the membership has a different address.
    address_overrides: Mutex<HashMap<StoreId, (String, String)>>,
}

impl Channels {
    /// The effective address of the member that the membership lists at `address`.
    pub(crate) fn address(&self, store: &StoreId, address: &str) -> String {
        let moved = self.address_overrides.lock();
        let found = moved.get(store).filter(|(from, _)| from == address);
        found.map_or(address, |(_, to)| to).to_owned()
    }

    /// Notes that the member was found at `to`.
    pub(crate) fn override_address(&self, store: &StoreId, from: &str, to: &str) {
        let mut moved = self.address_overrides.lock();
        moved.insert(store.clone(), (from.to_owned(), to.to_owned()));
    }

    /// The connection to a member. `ping` replaces it when it is dead.
    pub(crate) fn connection(&self, peer: &Peer) -> Result<watch::Sender<Channel>, Error> {
        let address = self.address(&peer.store_id, &peer.address);
        let mut known = self.open.lock();
        if let Some(connection) = known.get(&address) {
            return Ok(connection.clone());
        }
        let connection = watch::Sender::new(open(&address)?);
        known.insert(address, connection.clone());
        Ok(connection)
    }

    /// Closes connections to addresses that no member has any more.
    pub(crate) fn retain(&self, wanted: impl Fn(&str) -> bool) {
        let mut open = self.open.lock();
        open.retain(|address, _| wanted(address));
    }
}

/// Waits for `call`, and fails when its connection is replaced.
pub(super) async fn unless_replaced<T>(
    connection: &mut watch::Receiver<Channel>,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    tokio::select! {
        biased;
        _ = connection.changed() => Err(Status::unavailable("the connection was replaced")),
        result = call => result,
    }
}

/// A stream with one reply per request, in sequence.
pub(crate) type Replies = ReceiverStream<Result<v1::AppendReply, Status>>;

/// The leader's end of the stream that carries its entries and heartbeats to one member. A separate
/// call for each would cost both ends more than the heartbeat does.
pub(super) struct AppendStream {
    connection: watch::Receiver<Channel>,
    requests: mpsc::Sender<v1::AppendRequest>,
    replies: Streaming<v1::AppendReply>,
}

impl AppendStream {
    /// Opens the stream with its first request, which saves a round trip.
    pub(super) async fn open(
        mut connection: watch::Receiver<Channel>,
        first: v1::AppendRequest,
    ) -> Result<(Self, v1::AppendReply), Status> {
        let mut client = RaftClient::new(connection.borrow_and_update().clone());
        let (requests, sent) = mpsc::channel(1);
        let _ = requests.try_send(first);
        let opening = client.append(ReceiverStream::new(sent));
        let replies = unless_replaced(&mut connection, opening).await?;
        let appends = Self {
            connection,
            requests,
            replies: replies.into_inner(),
        };
        appends.reply().await
    }

    /// Sends a request, and returns the stream with the reply. A cancelled call drops the stream,
    /// because a late reply would be mistaken for that of the next request.
    pub(super) async fn send(
        self,
        request: v1::AppendRequest,
    ) -> Result<(Self, v1::AppendReply), Status> {
        // The send fails if the stream has closed; the reply then carries the reason.
        let _ = self.requests.send(request).await;
        self.reply().await
    }

    async fn reply(mut self) -> Result<(Self, v1::AppendReply), Status> {
        let reply = unless_replaced(&mut self.connection, self.replies.message()).await?;
        let ended = || Status::unavailable("the stream closed without a response");
        Ok((self, reply.ok_or_else(ended)?))
    }
}

/// The follower's end: calls `answer` for one request after the other, until it refuses one.
pub(crate) fn serve_appends<A>(
    mut requests: Streaming<v1::AppendRequest>,
    answer: impl Fn(v1::AppendRequest) -> A + Send + 'static,
) -> Replies
where
    A: Future<Output = Result<v1::AppendReply, Status>> + Send,
{
    let (replies, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        while let Ok(Some(request)) = requests.message().await {
            let reply = answer(request).await;
            let refused = reply.is_err();
            if replies.send(reply).await.is_err() || refused {
                return;
            }
        }
    });
    ReceiverStream::new(receiver)
}

/// The result of a connection attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The host refuses the connection, so no process listens: the member's process is gone.
    Gone,
    /// A process listens, although it may be frozen.
    Listening,
    /// No answer: host, network or name resolution may be at fault.
    Unknown,
}

/// Connects to `address` and disconnects at once.
pub(crate) async fn probe(address: &str, deadline: Duration) -> Probe {
    match timeout(deadline, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Probe::Listening,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Probe::Gone,
        Ok(Err(_)) | Err(_) => Probe::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn probe_distinguishes_closed_and_open_ports() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let second = Duration::from_secs(1);
        assert_eq!(probe(&address, second).await, Probe::Listening);
        drop(listener);
        assert_eq!(probe(&address, second).await, Probe::Gone);
        assert_eq!(probe("nowhere.invalid:1", second).await, Probe::Unknown);
    }
}
