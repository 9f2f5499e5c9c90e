//! Connects a client to another member's port.

use std::io;

use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};

use super::first_bytes::{Client, write_all};
use super::plan::Member;
use super::proxy_header;
use super::waiting::{AttemptError, Waiting};
use crate::gate::Permit;
use crate::preamble::PortKind;
use crate::protocol::is_cannot_connect_now;
use crate::shared::Shared;
use crate::socket::connect_member;

/// Enough for an authentication request or a whole error; the relay forwards the rest.
const ANSWER_BYTES: usize = 1024;

/// Connects, sends the client's buffered bytes, and returns the first bytes of the response.
pub(super) async fn log_in(
    client: &mut Client,
    member: &Member,
    (permit, waiting): (&Permit, &Waiting),
    shared: &Shared,
) -> Result<(TcpStream, Vec<u8>), AttemptError> {
    let server = tokio::select! {
        server = connect(member, shared) => server.map_err(AttemptError::Server)?,
        // A host that is gone does not even refuse the connection: stop waiting for it when its
        // epoch ends.
        () = wait_until_closed(permit, shared) => {
            return Err(AttemptError::Server("the epoch ended while connecting".to_owned()));
        }
    };
    let origins = shared.routes().origins.clone();
    let mut greeting = match (member, origins.key) {
        (Member::Sidecar(_, preamble), Some(key)) => {
            preamble.encode_with_client(client.origin, &key)
        }
        (Member::Port(port, _), _) if origins.sends_proxy_header => {
            proxy_header::write(client.origin, *port)
        }
        (Member::Sidecar(_, preamble), None) => preamble.encode().to_vec(),
        (Member::Port(..), _) => Vec::new(),
    };
    greeting.extend_from_slice(client.buffered());
    let answer = exchange(client, &server, &greeting, (permit, waiting), shared).await?;
    Ok((server, answer))
}

async fn wait_until_closed(permit: &Permit, shared: &Shared) {
    let mut ticks = shared.ticks.subscribe();
    while !permit.is_closed() {
        if ticks.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Connects within the timeouts.
pub(super) async fn connect(member: &Member, shared: &Shared) -> Result<TcpStream, String> {
    let limit = shared.limits.connect_timeout;
    match member {
        Member::Port(port, kind) => {
            let connected = connect_member(*port, *kind, limit).await;
            connected.map_err(|error| format!("could not connect: {error}"))
        }
        Member::Sidecar(address, preamble) => {
            let (epoch, limits) = (preamble.epoch, &shared.limits);
            let within = limits.connect_timeout + limits.resolve_timeout;
            let unreachable = &shared.unreachable;
            unreachable.begin_attempt(address, epoch, Instant::now(), within)?;
            match connect_sidecar(address, preamble.kind, shared).await {
                Ok(stream) => {
                    if unreachable.record_success(address, epoch) {
                        // Wake the clients that wait for this attempt's result.
                        shared.tick();
                    }
                    Ok(stream)
                }
                Err(why) => {
                    unreachable.record_failure(address, epoch, Instant::now(), &why);
                    Err(why)
                }
            }
        }
    }
}

async fn connect_sidecar(
    address: &str,
    kind: PortKind,
    shared: &Shared,
) -> Result<TcpStream, String> {
    let limit = shared.limits.resolve_timeout;
    let resolved = shared.resolver.resolve(address, limit).await?;
    let mut last = format!("{address} did not resolve to any address");
    // All addresses share one limit, so that a name with many of them does not hold the client for
    // long. Each gets only its share, so that a first address that drops packets leaves time to the
    // others.
    let deadline = Instant::now() + shared.limits.connect_timeout;
    let shares = (1..=u32::try_from(resolved.len()).unwrap_or(u32::MAX)).rev();
    for (candidate, shares) in resolved.into_iter().zip(shares) {
        let left = deadline.saturating_duration_since(Instant::now());
        match connect_member(candidate, kind, left / shares).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = format!("could not connect to {address}: {error}"),
        }
    }
    Err(last)
}

/// Sends `greeting` and waits for the response. Forwards what the client sends meanwhile.
pub(super) async fn exchange(
    client: &mut Client,
    server: &TcpStream,
    greeting: &[u8],
    (permit, waiting): (&Permit, &Waiting),
    shared: &Shared,
) -> Result<Vec<u8>, AttemptError> {
    let mut ticks = shared.ticks.subscribe();
    let mut forwarded = client.buffered().len();
    let mut greeted = false;
    loop {
        let check_at = waiting.check(permit, shared)?;
        let unsent = if greeted {
            &client.buffered()[forwarded..]
        } else {
            greeting
        };
        let sending = write_all(server, unsent, || permit.may_pass());
        let sent = timeout(shared.limits.answer_timeout, sending).await;
        let sent = sent.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        sent.map_err(server_error)?;
        greeted = true;
        forwarded = client.buffered().len();
        tokio::select! {
            answer = read_answer(server) => return answer,
            more = client.read_more() => { more.map_err(|_| AttemptError::Client)?; }
            _ = ticks.changed() => {}
            () = sleep_until(check_at) => {}
        }
    }
}

async fn read_answer(server: &TcpStream) -> Result<Vec<u8>, AttemptError> {
    let refused = |why: &str| Err(AttemptError::Server(why.to_owned()));
    loop {
        server.readable().await.map_err(server_error)?;
        let mut answer = [0; ANSWER_BYTES];
        match server.try_read(&mut answer) {
            Ok(0) => return refused("closed the connection without responding"),
            Ok(count) if is_cannot_connect_now(&answer[..count]) => {
                return refused("not currently accepting connections");
            }
            Ok(count) => return Ok(answer[..count].to_vec()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(server_error(error)),
        }
    }
}

fn server_error(error: io::Error) -> AttemptError {
    AttemptError::Server(error.to_string())
}
