//! A single attempt to reach a server and get its first response.

use pgha_core::clients::POOLED;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};

use super::backend::Backend;
use super::first_bytes::Client;
use super::member;
use super::plan::{Address, Candidate, Member};
use super::waiting::{AttemptError, Waiting};
use crate::balance::LoadTicket;
use crate::gate::Permit;
use crate::login_queue::QueueFull;
use crate::shared::Shared;
use crate::stats::count;

/// A server that has responded.
pub(super) struct Upstream {
    pub(super) server: Server,
    /// The first bytes of the response, not yet forwarded.
    pub(super) answer: Vec<u8>,
    pub(super) permit: Permit,
    pub(super) load: Option<LoadTicket>,
}

pub(super) enum Server {
    Backend(Backend),
    Member(TcpStream),
}

/// Connects, sends the client's buffered bytes, and waits for the first bytes of the response. The
/// client has received nothing until then, so a failed attempt can be retried transparently.
pub(super) async fn attempt(
    client: &mut Client,
    candidate: Candidate,
    is_last_resort: bool,
    shared: &Shared,
) -> Result<Upstream, AttemptError> {
    let name = candidate.name.clone();
    let target = candidate.load.as_ref().map(|(key, _)| key.clone());
    let forwarded = matches!(candidate.address, Address::Member(Member::Sidecar(..)));
    let begins = |target: &String| shared.balancer.record_session(client.address(), target);
    let own = target.as_ref().and_then(begins);
    // Counted from now on: an application opens many sessions at once.
    let _tried = own.clone().map(LoadTicket::take);
    let waiting = Waiting::begin(&candidate, is_last_resort, shared);
    let mut result = try_in_turn(client, candidate, &waiting, shared).await;
    if result.is_ok() {
        shared
            .answered_at
            .lock()
            .insert(waiting.server, Instant::now());
    }
    if let Ok(Upstream {
        load: Some(load), ..
    }) = &mut result
    {
        load.count_with(own);
    }
    match &result {
        Ok(_) if forwarded => count(&shared.stats.forwarded_out_total),
        Ok(_) | Err(AttemptError::Client | AttemptError::QueueFull) => {}
        Err(AttemptError::Server(why)) => {
            count(&shared.stats.attempts_failed_total);
            tracing::debug!(%name, %why, "connection attempt failed before the server responded");
            if let Some(key) = target {
                shared.balancer.avoid(&key);
            }
        }
    }
    result
}

/// Waits in the login queue first, if the server is this host's PostgreSQL. A pooler does not: many
/// clients depend on each of its few logins.
async fn try_in_turn(
    client: &mut Client,
    candidate: Candidate,
    waiting: &Waiting,
    shared: &Shared,
) -> Result<Upstream, AttemptError> {
    if !matches!(candidate.address, Address::Postgres(_)) || client.address() == POOLED {
        return try_candidate(client, candidate, waiting, shared).await;
    }
    let mut ticks = shared.ticks.subscribe();
    let mut entering = std::pin::pin!(shared.logins.enter(&shared.stats));
    let turn = loop {
        let check_at = waiting.check(&candidate.permit, shared);
        let check_at = check_at.map_err(|error| error.named(&candidate.name))?;
        tokio::select! {
            biased;
            turn = &mut entering => break turn.map_err(|QueueFull| AttemptError::QueueFull)?,
            more = client.read_more() => { more.map_err(|_| AttemptError::Client)?; }
            _ = ticks.changed() => {}
            () = sleep_until(check_at) => {}
        }
    };
    turn.hold_until(try_candidate(client, candidate, waiting, shared))
        .await
}

async fn try_candidate(
    client: &mut Client,
    candidate: Candidate,
    waiting: &Waiting,
    shared: &Shared,
) -> Result<Upstream, AttemptError> {
    let load = candidate
        .load
        .map(|(_, sessions)| LoadTicket::take(sessions));
    let waiting = (&candidate.permit, waiting);
    let answered = match &candidate.address {
        Address::Postgres(postmaster) => Backend::log_in(client, postmaster, waiting, shared)
            .await
            .map(|(backend, answer)| (Server::Backend(backend), answer)),
        Address::Member(member) => member::log_in(client, member, waiting, shared)
            .await
            .map(|(stream, answer)| (Server::Member(stream), answer)),
    };
    let (server, answer) = answered.map_err(|error| error.named(&candidate.name))?;
    Ok(Upstream {
        server,
        answer,
        permit: candidate.permit,
        load,
    })
}

/// Continues with a server that has declined to encrypt.
pub(super) async fn continue_unencrypted(
    client: &mut Client,
    mut upstream: Upstream,
    shared: &Shared,
) -> Result<Upstream, AttemptError> {
    let (packet, waiting) = (client.buffered().to_vec(), Waiting::begin_alone(shared));
    let waiting = (&upstream.permit, &waiting);
    upstream.answer = match &mut upstream.server {
        Server::Backend(backend) => backend.continue_with(&packet, waiting, shared).await?,
        Server::Member(stream) => {
            member::exchange(client, stream, &packet, waiting, shared).await?
        }
    };
    Ok(upstream)
}
