//! The hold queue: a connection waits here until a server answers it.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::attempt::{Upstream, attempt, continue_unencrypted};
use super::first_bytes::Client;
use super::plan::{Candidate, Plan, plan};
use super::waiting::AttemptError;
use super::{Handshake, HandshakeEnd};
use crate::limits::Limits;
use crate::protocol::{
    CANNOT_CONNECT_NOW, FirstPacket, NO_ENCRYPTION, READ_ONLY, REJECTED, TOO_MANY_CONNECTIONS,
    error_response,
};
use crate::routes::Routes;
use crate::shared::Shared;
use crate::stats::{Gauge, count};
use crate::unreachable::{RETRY_FIRST, RETRY_MAX};

/// Finds a server that answers `packet`. Tries `declined` first, which has declined to encrypt.
/// Waits for changes of gate and routes until the hold time is over.
pub(super) async fn wait_for_server(
    handshake: &mut Handshake,
    packet: FirstPacket,
    mut declined: Option<Upstream>,
) -> Result<Upstream, HandshakeEnd> {
    let mut started = Instant::now();
    let shared = handshake.shared.clone();
    let place = shared.held.join();
    let mut retry = RETRY_FIRST;
    let mut held = None;
    loop {
        let routes = shared.routes();
        // Checked each time: a member that is still joining holds clients without knowing the setting.
        if let Some(why) = closed_address(&handshake.client, &routes) {
            return Err(refused(packet, REJECTED, why));
        }
        let (why, again_at) = match declined.take() {
            Some(upstream) => {
                match continue_unencrypted(&mut handshake.client, upstream, &shared).await {
                    Ok(upstream) => return Ok(upstream),
                    Err(error) => (retry_reason(error, packet, &shared)?, Some(Instant::now())),
                }
            }
            None if handshake.client.is_pooled
                && shared.pooler_fence.blocks(handshake.port, &routes) =>
            {
                (
                    "the pooler has not switched to the new primary".to_owned(),
                    None,
                )
            }
            None => match plan(&shared, handshake.port, &routes, handshake.client.address()) {
                Plan::Hold(why) => (why, None),
                Plan::Refuse(why) => return Err(refused(packet, READ_ONLY, why)),
                Plan::Try(candidates) => {
                    match try_each(handshake, candidates, &mut started).await {
                        Ok(upstream) => return Ok(upstream),
                        Err(error) => (
                            retry_reason(error, packet, &shared)?,
                            Some(Instant::now() + retry),
                        ),
                    }
                }
            },
        };
        let deadline = started + routes.hold_timeout;
        if shared.is_stopping() || Instant::now() >= deadline {
            return Err(refused(packet, CANNOT_CONNECT_NOW, why));
        }
        if held.is_none() {
            let max = shared.limits.held_max;
            held = Gauge::enter_below(&shared.stats.held_now, max);
            if held.is_none() {
                let why = format!("{why}, and {max} other connections are already waiting");
                return Err(refused(packet, CANNOT_CONNECT_NOW, why));
            }
            count(&shared.stats.held_total);
        }
        let retry_at = again_at.map_or(deadline, |at| at.min(deadline));
        loop {
            tokio::select! {
                () = place.woken() => { retry = RETRY_FIRST; break }
                () = sleep_until(retry_at) => { retry = (retry * 2).min(RETRY_MAX); break }
                more = handshake.client.read_more() => { more.map_err(|_| HandshakeEnd::ClientGone)?; }
            }
        }
    }
}

fn closed_address(client: &Client, routes: &Routes) -> Option<String> {
    let networks = routes.listen_networks.as_ref()?;
    let is_open = |address| networks.iter().any(|it| it.contains(&address));
    (!client.destination.is_some_and(is_open))
        .then(|| "this address of the server is not in proxy.listen_addresses".to_owned())
}

/// Returns why a failed attempt may be repeated, or else how the connection ends.
pub(super) fn retry_reason(
    error: AttemptError,
    packet: FirstPacket,
    shared: &Shared,
) -> Result<String, HandshakeEnd> {
    match error {
        AttemptError::Server(why) => Ok(why),
        AttemptError::Client => Err(HandshakeEnd::ClientGone),
        AttemptError::QueueFull => {
            let why = format!(
                "{} logins are already waiting for PostgreSQL: retry later, or use a connection pool",
                shared.limits.queued_max
            );
            if shared.queue_warnings.is_due() {
                tracing::warn!("refusing connections because {why}");
            }
            Err(refused(packet, TOO_MANY_CONNECTIONS, why))
        }
    }
}

const fn refused(packet: FirstPacket, sqlstate: &'static str, why: String) -> HandshakeEnd {
    HandshakeEnd::Refused {
        packet,
        sqlstate,
        why,
    }
}

/// Time in a login queue that advances is no hold time, and is added to `held_since`.
async fn try_each(
    handshake: &mut Handshake,
    candidates: Vec<Candidate>,
    held_since: &mut Instant,
) -> Result<Upstream, AttemptError> {
    let (mut last, count) = (AttemptError::Server(String::new()), candidates.len());
    for (number, candidate) in (1..).zip(candidates) {
        let (server, began) = (candidate.name.clone(), Instant::now());
        match attempt(
            &mut handshake.client,
            candidate,
            number == count,
            &handshake.shared,
        )
        .await
        {
            Ok(upstream) => return Ok(upstream),
            Err(AttemptError::Client) => return Err(AttemptError::Client),
            Err(error) => last = error,
        }
        let answered_at = handshake.shared.answered_at.lock().get(&server).copied();
        *held_since += answered_at.map_or_default(|at| at.duration_since(began));
    }
    Err(last)
}

/// How long a client may take to receive the error. The error is small, so only a client that reads
/// nothing takes longer.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends the client the reason for its refusal, if the protocol allows. Encryption is declined
/// first; if the client insists on it, the connection is closed without a message.
pub(super) async fn refuse(
    client: &mut Client,
    packet: FirstPacket,
    (sqlstate, why): (&str, &str),
    limits: &Limits,
) {
    let mut packet = packet;
    // GSSAPI, then TLS, then plain.
    for _ in 0..3 {
        match packet {
            FirstPacket::Startup => {
                let message = format!("pgha cannot serve this connection now: {why}");
                let error = error_response(sqlstate, &message);
                // The client may have gone meanwhile, and nothing can be done about that.
                let _ = client.send(&error, SEND_TIMEOUT).await;
                return;
            }
            FirstPacket::Ssl | FirstPacket::GssEncryption => {
                if client.send(&[NO_ENCRYPTION], SEND_TIMEOUT).await.is_err() {
                    return;
                }
                client.consume_first_packet();
                match client.first_packet(limits.startup_timeout).await {
                    Ok((next, _)) => packet = next,
                    Err(_) => return,
                }
            }
            FirstPacket::Cancel | FirstPacket::DirectTls | FirstPacket::Forward(_) => return,
        }
    }
}
