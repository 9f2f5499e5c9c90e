//! Pings each other member: every few seconds, and whenever a heartbeat is late. A ping touches
//! neither openraft nor a disk, so it
//!
//! - measures the round-trip time,
//! - distinguishes a dead connection from a slow disk, and replaces the connection instead of
//!   waiting for TCP's retransmission,
//! - substitutes for heartbeats while openraft is blocked in a write at either end.
//!
//! On the wire a ping is a PreVote for term 0, which every release answers at once.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::rt::WatchReceiver as _;
use pgha_proto::v1;
use pgha_proto::v1::raft_client::RaftClient;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::clock::{self, APPEND_TIMEOUT};
use crate::core::Core;
use crate::network::channels::{self, CONNECT_TIMEOUT};
use crate::network::codec;
use crate::pace::{Pace, WRITE_MAX};
use crate::types::Peer;

const INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a failure, and while the measurement has not settled.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A second connection is tried when a ping has had no answer for this long.
const HEDGE_DELAY: Duration = Duration::from_millis(100);
/// Timeout of a ping on a new connection, excluding round trips.
const HEDGE_TIMEOUT: Duration = Duration::from_millis(600);

/// Pings exactly the other members of the effective membership, until openraft stops.
pub(crate) async fn run(core: Arc<Core>) {
    let mut roles = core.raft.server_metrics();
    let mut tasks = JoinSet::new();
    let mut watched = BTreeMap::new();
    loop {
        let config = roles.borrow_and_update().membership_config.clone();
        let others = config.nodes().filter(|(id, _)| **id != core.my_id());
        let others: BTreeMap<u64, Peer> = others.map(|(id, it)| (*id, it.clone())).collect();
        if others != watched {
            tasks.shutdown().await;
            let is_member = |id: &u64| others.contains_key(id);
            core.transport
                .reachability()
                .paths
                .retain(|id, _| is_member(id));
            core.pings.retain(is_member);
            for (id, peer) in others.clone() {
                tasks.spawn(watch_member(core.clone(), id, peer));
            }
            watched = others;
        }
        if roles.changed().await.is_err() {
            return;
        }
    }
}

async fn watch_member(core: Arc<Core>, id: u64, peer: Peer) {
    let wanted = core.pings.trigger(id);
    loop {
        let Ok(connection) = core.transport.channels.connection(&peer) else {
            return;
        };
        let pace = {
            let mut reach = core.transport.reachability();
            let path = reach.paths.entry(id).or_default();
            let pace = Pace {
                round_trip: path.round_trip().unwrap_or_default(),
                ..Pace::default()
            };
            path.record_ping(clock::now() + pace.request_timeout(APPEND_TIMEOUT));
            pace
        };
        let Some(sample) = hedged_ping(&core, id, &peer, &connection, pace).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        let (regained, settled) = {
            let mut reach = core.transport.reachability();
            let path = reach.paths.entry(id).or_default();
            (path.record_reply(clock::now(), sample), path.is_settled())
        };
        if regained {
            core.leader_contact.wake();
        }
        let pause = match settled {
            true => clock::until_next(INTERVAL),
            false => RETRY_DELAY,
        };
        let _ = timeout(pause, wanted.notified()).await;
    }
}

/// Pings on the current connection and, after a short delay, on new ones. Keeps the connection that
/// answers first. Returns `None` without an answer, and a round-trip time only for the current
/// connection.
async fn hedged_ping(
    core: &Core,
    id: u64,
    peer: &Peer,
    connection: &watch::Sender<Channel>,
    pace: Pace,
) -> Option<Option<Duration>> {
    let address = core
        .transport
        .channels
        .address(&peer.store_id, &peer.address);
    let hedge = async {
        sleep(pace.request_timeout(HEDGE_DELAY)).await;
        loop {
            let new = channels::open(&address).ok()?;
            let deadline = pace.request_timeout(pace.request_timeout(HEDGE_TIMEOUT));
            match timeout(deadline, ping(core, id, peer, new.clone())).await {
                Ok(Some(_)) => return Some(new),
                Ok(None) => sleep(RETRY_DELAY).await,
                Err(_) => {}
            }
        }
    };
    let current = connection.borrow().clone();
    tokio::select! {
        biased;
        took = ping(core, id, peer, current) => took.map(Some),
        new = timeout(CONNECT_TIMEOUT, hedge) => {
            let answered = new.ok().flatten();
            let result = answered.is_some().then_some(None);
            // Replace the connection even without an answer: only the current connection is allowed
            // a longer round trip.
            connection.send_replace(answered.or_else(|| channels::open(&address).ok())?);
            result
        }
    }
}

/// Sends one ping. Returns how long the answer took; a refusal is an answer too.
async fn ping(core: &Core, id: u64, peer: &Peer, channel: Channel) -> Option<Duration> {
    let sent = clock::now();
    let server = core.server_metrics();
    let is_leader = server.state == ServerState::Leader;
    let writing = core.transport.disk.current_write_time(sent);
    let request = v1::PreVoteRequest {
        identity: Some(core.transport.identity_for_peer(id, peer)),
        keepalive: is_leader.then(|| v1::Keepalive {
            vote: Some(codec::vote_to_proto(&server.vote)),
            writing_us: writing.map(|it| u64::try_from(it.as_micros()).unwrap_or(u64::MAX)),
            transferring: core.transport.transferring.load(Ordering::SeqCst),
        }),
        ..v1::PreVoteRequest::default()
    };
    match RaftClient::new(channel).pre_vote(request).await {
        Ok(reply) if reply.get_ref().follows => core.transport.acks.record(&server.vote, id, sent),
        Ok(_) => None,
        // A status with a source is a transport error.
        Err(status) if status.source().is_some() => return None,
        Err(status) => {
            core.transport.observe_refusal(&status);
            None
        }
    };
    Some(clock::now().since(sent))
}

/// Takes a leader's ping as a heartbeat if there is a good reason why heartbeats are missing.
/// Returns true if the leader may count it as acknowledged.
pub(crate) fn handle_keepalive(core: &Core, keepalive: &v1::Keepalive) -> bool {
    let Ok(vote) = codec::vote_from_proto("vote", keepalive.vote.as_ref()) else {
        return false;
    };
    // The store has a new vote before openraft publishes it, which is after the write.
    let is_current = vote.is_committed() && Some(vote) >= core.store.vote();
    if !is_current {
        return false;
    }
    let now = clock::now();
    let own = core.transport.disk.current_write_time(now);
    let excused = match keepalive.writing_us.map(Duration::from_micros) {
        Some(writing) => {
            // An idle member does not know how fast its disk is now.
            core.store.probe_fsync();
            core.pace(now).should_wait_for_write(writing)
        }
        None => keepalive.transferring || own.is_some(),
    };
    if excused {
        core.leader_contact.record_message(&vote, now);
    }
    excused && own.is_none_or(|writing| writing < WRITE_MAX)
}
