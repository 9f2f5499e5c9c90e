//! Carries renewals to one voter, and its answers back, including late ones.
//!
//! After an outage a TCP connection waits for its next retransmission, which can take as long as
//! the outage did. So while answers are overdue, new connections are opened beside the old one, and
//! the first one that answers is kept. Each election opens one too, which saves the winner 2 round
//! trips.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use pgha_core::{Epoch, Mono, RaftId};
use pgha_guard::clock;
use pgha_proto::v1;
use pgha_runtime::net;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

use crate::lease::HolderShared;

/// Renewals that may be queued on one connection. Further ones are dropped, which is safe because
/// an unsent renewal yields no grant.
pub(super) const SEND_QUEUE_CAPACITY: usize = 8;
/// How many unanswered renewals are remembered to match their replies.
const PENDING_MAX: usize = 64;
/// A reply is overdue after twice the last round trip plus this margin. One lost packet costs 200
/// ms.
const OVERDUE_AFTER: Duration = Duration::from_millis(250);
/// The limit on concurrent connection attempts.
const ATTEMPTS_MAX: u32 = 16;
/// The delay between attempts grows with the silence, so that a slow handshake can complete.
const MAX_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// A connection that was opened for an election is closed if no renewal follows within this time.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(30);

/// What a grantor answered.
pub(super) struct GrantorReply {
    pub(super) by: RaftId,
    pub(super) send: u64,
    pub(super) epoch: Epoch,
    pub(super) granted: bool,
    pub(super) adopted: Epoch,
}

/// The stream to one grantor, opened again for as long as there are renewals to send.
pub(super) struct GrantorStream {
    pub(super) by: RaftId,
    pub(super) address: String,
    pub(super) answers: mpsc::UnboundedSender<GrantorReply>,
    pub(super) shared: Arc<HolderShared>,
    /// Changes when an election begins.
    pub(super) adopted: watch::Receiver<Epoch>,
}

/// An answer, with the time at which its connection was opened.
type Reply = (Mono, v1::RenewReply);

/// One connection. Dropping it closes it.
struct Connection {
    opened_at: Mono,
    requests: mpsc::Sender<v1::RenewRequest>,
    task: AbortOnDropHandle<()>,
}

impl Connection {
    fn open(address: &str, opened_at: Mono, replies: mpsc::UnboundedSender<Reply>) -> Option<Self> {
        let mut client = v1::lease_client::LeaseClient::new(net::channel(address)?);
        let (requests, outgoing) = mpsc::channel(SEND_QUEUE_CAPACITY);
        let task = tokio::spawn(async move {
            let Ok(response) = client.renew(ReceiverStream::new(outgoing)).await else {
                return;
            };
            let mut incoming = response.into_inner();
            while let Ok(Some(reply)) = incoming.message().await {
                let _ = replies.send((opened_at, reply));
            }
        });
        Some(Self {
            opened_at,
            requests,
            task: AbortOnDropHandle::new(task),
        })
    }
}

#[derive(Default)]
struct Connections {
    /// The connection that answered last.
    established: Option<Connection>,
    /// Connections that have not answered yet, oldest first.
    attempts: VecDeque<Connection>,
    /// When the first renewal was sent since the last answer.
    waiting_since: Option<Mono>,
    round_trip: Duration,
}

impl Connections {
    /// Drops broken connections, and returns whether a renewal sent at `now` needs a new one.
    fn need_attempt(&mut self, now: Mono) -> bool {
        self.established.take_if(|it| it.task.is_finished());
        self.attempts.retain(|it| !it.task.is_finished());
        let silence = now.since(*self.waiting_since.get_or_insert(now));
        let pause = (silence / ATTEMPTS_MAX).min(MAX_ATTEMPT_DELAY);
        let is_overdue = silence > OVERDUE_AFTER + self.round_trip * 2;
        match self.attempts.back() {
            Some(last) => is_overdue && now >= last.opened_at + pause,
            None => is_overdue || self.established.is_none(),
        }
    }

    fn add_attempt(&mut self, connection: Connection) {
        if self.attempts.len() >= ATTEMPTS_MAX as usize {
            self.attempts.pop_front();
        }
        self.attempts.push_back(connection);
    }

    fn keep_only(&mut self, opened_at: Mono) {
        let answered = self.attempts.drain(..).find(|it| it.opened_at == opened_at);
        self.established = answered.or_else(|| self.established.take());
        self.waiting_since = None;
    }
}

impl GrantorStream {
    pub(super) async fn run(mut self, mut sends: mpsc::Receiver<v1::RenewRequest>) {
        let (reply_sender, mut replies) = mpsc::unbounded_channel::<Reply>();
        let mut connections = Connections::default();
        // Renewals without an answer yet: when they were sent, and for which epoch.
        let mut pending = BTreeMap::new();
        let mut prepared = None;
        loop {
            tokio::select! {
                biased;
                Some((opened_at, reply)) = replies.recv() => {
                    let (sent, epoch) = pending.remove(&reply.send).unzip();
                    if let Some(sent) = sent {
                        let took = clock::now().since(sent);
                        self.shared.renewal_times.observe(took.as_secs_f64());
                        // Replies delayed by an outage do not reflect the network latency.
                        connections.round_trip = took.min(OVERDUE_AFTER * 2);
                    }
                    connections.keep_only(opened_at);
                    self.forward_reply(&reply, epoch.unwrap_or_default());
                }
                request = sends.recv() => {
                    let Some(request) = request else { return };
                    let now = clock::now();
                    if let Some(connection) = prepared.take() {
                        connections.add_attempt(connection);
                    }
                    if connections.need_attempt(now) {
                        match Connection::open(&self.address, now, reply_sender.clone()) {
                            Some(connection) => connections.add_attempt(connection),
                            None => return,
                        }
                    }
                    pending.insert(request.send, (now, Epoch(request.epoch)));
                    if pending.len() > PENDING_MAX {
                        pending.pop_first();
                    }
                    for connection in connections.established.iter().chain(&connections.attempts) {
                        let _ = connection.requests.try_send(request.clone());
                    }
                }
                Ok(()) = self.adopted.changed() => {
                    prepared = Connection::open(&self.address, clock::now(), reply_sender.clone());
                }
                () = tokio::time::sleep(UNUSED_TIMEOUT), if prepared.is_some() => prepared = None,
            }
        }
    }

    fn forward_reply(&self, reply: &v1::RenewReply, epoch: Epoch) {
        let _ = self.answers.send(GrantorReply {
            by: self.by,
            send: reply.send,
            epoch,
            granted: reply.granted,
            adopted: Epoch(reply.adopted_epoch),
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn connects_when_an_election_begins() {
        let voter = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let adopted = watch::Sender::new(Epoch(1));
        let stream = GrantorStream {
            by: RaftId(2),
            address: voter.local_addr().expect("bound").to_string(),
            answers: mpsc::unbounded_channel().0,
            shared: Arc::new(HolderShared::default()),
            adopted: adopted.subscribe(),
        };
        let (_renewals, sends) = mpsc::channel(SEND_QUEUE_CAPACITY);
        tokio::spawn(stream.run(sends));
        adopted.send_replace(Epoch(2));
        let connection = tokio::time::timeout(Duration::from_secs(5), voter.accept()).await;
        assert!(connection.is_ok(), "it waits for the first renewal");
    }

    /// The voter's kernel accepted the connection and the request, then its host silently lost
    /// power.
    #[tokio::test]
    async fn reconnects_to_a_voter_that_never_answers() {
        let voter = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let stream = GrantorStream {
            by: RaftId(2),
            address: voter.local_addr().expect("bound").to_string(),
            answers: mpsc::unbounded_channel().0,
            shared: Arc::new(HolderShared::default()),
            adopted: watch::channel(Epoch(1)).1,
        };
        let (renewals, sends) = mpsc::channel(SEND_QUEUE_CAPACITY);
        tokio::spawn(stream.run(sends));
        let renews = tokio::spawn(async move {
            loop {
                let _full = renewals.try_send(v1::RenewRequest::default());
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
        let first = voter.accept().await.expect("a connection");
        let second = tokio::time::timeout(Duration::from_secs(5), voter.accept()).await;
        assert!(second.is_ok(), "it waits for {:?} permanently", first.1);
        renews.abort();
    }
}
