//! The hold queue: a connection waits here until a server answers it.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::attempt::{Failed, attempt, go_on};
use super::first_bytes::Client;
use super::plan::{Candidate, Plan, plan};
use super::{End, Entry};
use crate::limits::Limits;
use crate::protocol::{CANNOT_CONNECT_NOW, FirstPacket, NO_ENCRYPTION, READ_ONLY, error_response};
use crate::relay::Reached;
use crate::stats::{Gauge, count};
use crate::unreachable::{RETRY_FIRST, RETRY_MAX};

/// Finds a server that answers `packet`. Tries `declined` first, which has declined to encrypt.
/// Waits for changes of gate and routes until the hold time is over.
pub(super) async fn reach(
    entry: &mut Entry,
    packet: FirstPacket,
    mut declined: Option<Reached>,
) -> Result<Reached, End> {
    let started = Instant::now();
    let shared = entry.shared.clone();
    let mut ticks = shared.ticks.subscribe();
    let mut retry = RETRY_FIRST;
    let mut held = None;
    loop {
        // Mark the state as seen before reading it: a change in between ends the wait below at
        // once.
        ticks.borrow_and_update();
        let routes = shared.routes();
        let deadline = started + routes.hold_timeout;
        let (why, again_at) = match declined.take() {
            Some(reached) => match go_on(&mut entry.client, reached, &shared).await {
                Ok(reached) => return Ok(reached),
                Err(Failed::Client) => return Err(End::Gone),
                Err(Failed::Server(why)) => (why, Instant::now()),
            },
            None if entry.client.is_pooled && shared.pooler_fence.blocks(entry.port, &routes) => (
                "the pooler has not switched to the new primary".to_owned(),
                deadline,
            ),
            None => match plan(&shared, entry.port, &routes, entry.client.address()) {
                Plan::Hold(why) => (why, deadline),
                Plan::Refuse(why) => return Err(refused(packet, READ_ONLY, why)),
                Plan::Try(candidates) => match try_each(entry, candidates).await {
                    Ok(reached) => return Ok(reached),
                    Err(Failed::Client) => return Err(End::Gone),
                    Err(Failed::Server(why)) => (why, Instant::now() + retry),
                },
            },
        };
        if shared.is_stopping() || Instant::now() >= deadline {
            return Err(refused(packet, CANNOT_CONNECT_NOW, why));
        }
        if held.is_none() {
            let max = shared.limits.held_max;
            held = Gauge::enter_below(&shared.stats.held_now, max);
            if held.is_none() {
                let why = format!("{why}, and {max} others wait already");
                return Err(refused(packet, CANNOT_CONNECT_NOW, why));
            }
            count(&shared.stats.held_total);
        }
        let retry_at = again_at.min(deadline);
        loop {
            tokio::select! {
                _ = ticks.changed() => { retry = RETRY_FIRST; break }
                () = sleep_until(retry_at) => { retry = (retry * 2).min(RETRY_MAX); break }
                more = entry.client.read_more() => { more.map_err(|_| End::Gone)?; }
            }
        }
    }
}

const fn refused(packet: FirstPacket, sqlstate: &'static str, why: String) -> End {
    End::Refused {
        packet,
        sqlstate,
        why,
    }
}

async fn try_each(entry: &mut Entry, candidates: Vec<Candidate>) -> Result<Reached, Failed> {
    let mut last = String::new();
    for candidate in candidates {
        match attempt(&mut entry.client, candidate, &entry.shared).await {
            Ok(reached) => return Ok(reached),
            Err(Failed::Client) => return Err(Failed::Client),
            Err(Failed::Server(why)) => last = why,
        }
    }
    Err(Failed::Server(last))
}

/// How long a client may take to receive the error. The error is small, so only a client that reads
/// nothing takes longer.
const SAY_LIMIT: Duration = Duration::from_secs(1);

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
                let _ = client.say(&error, SAY_LIMIT).await;
                return;
            }
            FirstPacket::Ssl | FirstPacket::GssEncryption => {
                if client.say(&[NO_ENCRYPTION], SAY_LIMIT).await.is_err() {
                    return;
                }
                client.forget_first_packet();
                match client.first_packet(limits.startup_timeout).await {
                    Ok((next, _)) => packet = next,
                    Err(_) => return,
                }
            }
            FirstPacket::Cancel | FirstPacket::DirectTls | FirstPacket::Forward(_) => return,
        }
    }
}
