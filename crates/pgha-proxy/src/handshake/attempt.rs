//! A single attempt to connect to a server and get its first response.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use pgha_core::alias_address::{AliasMap, POOLED};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};

use super::first_bytes::{Client, write_all};
use super::plan::{Address, Candidate};
use super::proxy_header;
use crate::balance::LoadTicket;
use crate::gate::Permit;
use crate::login_queue::QueueFull;
use crate::preamble::{Origins, PortKind, Preamble};
use crate::protocol::is_cannot_connect_now;
use crate::relay::Upstream;
use crate::shared::Shared;
use crate::socket::{connect_local, connect_member};
use crate::stats::count;

/// Enough for an authentication request or a whole error; the relay forwards the rest.
const ANSWER_BYTES: usize = 1024;
/// A member that forwards a login does not see the primary's queue advance. The primary closes the
/// connection if it does not, so this is only a backstop.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(300);

/// The side on which an attempt failed.
pub(super) enum AttemptError {
    /// The client left.
    Client,
    /// The server did not answer; another one may serve the client.
    Server(String),
    /// The login queue is full.
    QueueFull,
}

impl AttemptError {
    fn named(self, server: &str) -> Self {
        match self {
            Self::Server(why) => Self::Server(format!("{server}: {why}")),
            Self::Client | Self::QueueFull => self,
        }
    }
}

/// Decides how long a login waits for its server's first response. It waits while the server answers
/// other logins, because giving up would lose its place in the queue.
struct Waiting {
    server: String,
    since: Instant,
    limit: Duration,
}

impl Waiting {
    /// A login has no reason to leave its last resort before the hold time is over.
    fn begin(candidate: &Candidate, is_last_resort: bool, shared: &Shared) -> Self {
        let limit = match &candidate.address {
            Address::Sidecar(_, preamble) if preamble.kind == PortKind::ReadWrite => {
                PRIMARY_TIMEOUT
            }
            _ if is_last_resort => shared.routes().hold_timeout,
            _ => Duration::ZERO,
        };
        Self {
            server: candidate.name.clone(),
            since: Instant::now(),
            limit: limit.max(shared.limits.answer_timeout),
        }
    }

    /// Returns when to check again, or why the wait is over.
    fn check(&self, permit: &Permit, shared: &Shared) -> Result<Instant, AttemptError> {
        if permit.is_closed() || permit.is_draining() {
            let why = "no response before the end of the epoch";
            return Err(AttemptError::Server(why.to_owned()));
        }
        // After a network outage, a new connection is faster than TCP's next retransmission.
        let limit = match permit.is_silent() {
            true => shared.limits.answer_timeout,
            false => self.limit,
        };
        let answered_at = shared.answered_at.lock().get(&self.server).copied();
        let deadline = answered_at.map_or(self.since, |at| at.max(self.since)) + limit;
        match Instant::now() < deadline {
            true => Ok(deadline),
            false => Err(AttemptError::Server(format!(
                "no response within {limit:?}"
            ))),
        }
    }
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
    let forwarded = matches!(candidate.address, Address::Sidecar(..));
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
    let Candidate {
        name,
        address,
        permit,
        load,
    } = candidate;
    let load = load.map(|(_, sessions)| LoadTicket::take(sessions));
    let failed = |why: &dyn std::fmt::Display| AttemptError::Server(format!("{name}: {why}"));
    let origins = shared.routes().origins.clone();
    let connecting = connect(&address, Some((client, &origins)), shared);
    let server = tokio::select! {
        server = connecting => server.map_err(|error| failed(&error))?,
        // A host that is gone does not even refuse the connection: stop waiting for it when its
        // epoch ends.
        () = wait_until_closed(&permit, shared) => return Err(failed(&"the epoch ended while connecting")),
    };
    let (mut greeting, login) = match &address {
        // Count the login before the first check of the gate: either this attempt sees a handover,
        // or the handover sees the login.
        Address::Postgres(_) => {
            let from = server.local_addr().ok();
            (Vec::new(), from.map(|from| permit.begin_login(from)))
        }
        Address::Sidecar(_, preamble) => (preamble_of(preamble, client, &origins), None),
        Address::Member(port, _) => {
            let client = client.origin.filter(|_| origins.sends_proxy_header);
            let header = client.map(|client| proxy_header::write(client, *port));
            (header.unwrap_or_default(), None)
        }
    };
    let addresses = server.local_addr().ok().zip(client.origin);
    let client_entry = match (&address, &shared.client_map, addresses) {
        (Address::Postgres(_), Some(client_map), Some((alias, client))) => {
            let registered = client_map.register(alias, client);
            let registered = timeout(shared.limits.answer_timeout, registered).await;
            Some(registered.map_err(|_| failed(&"its disk is not responding"))?)
        }
        _ => None,
    };
    greeting.extend_from_slice(client.buffered());
    let answer = exchange(client, &server, &greeting, (&permit, waiting), shared).await;
    let answer = answer.map_err(|error| error.named(&name))?;
    Ok(Upstream {
        server,
        answer,
        permit,
        login,
        load,
        client_entry,
    })
}

/// Encodes the preamble, with the client's address if this member has the key to sign it.
fn preamble_of(preamble: &Preamble, client: &Client, origins: &Origins) -> Vec<u8> {
    match (client.origin, origins.key) {
        (Some(client), Some(key)) => preamble.encode_with_client(client, &key),
        _ => preamble.encode().to_vec(),
    }
}

/// The alias address under which PostgreSQL sees the client.
async fn alias_address(client: &Client, aliases: &AliasMap, shared: &Shared) -> Ipv4Addr {
    let address = client.origin.map(|origin| origin.ip());
    let name = match address.filter(|_| aliases.needs_host_names()) {
        Some(address) => {
            let limit = shared.limits.resolve_timeout;
            shared.names.name_of(address, limit).await
        }
        None => None,
    };
    // The rules may have changed since.
    let routes = shared.routes();
    let newest = routes.origins.aliases.as_deref();
    newest
        .unwrap_or(aliases)
        .alias_for(address, name.as_deref())
}

async fn wait_until_closed(permit: &Permit, shared: &Shared) {
    let mut ticks = shared.ticks.subscribe();
    while !permit.is_closed() {
        if ticks.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Connects to `address` within the timeouts. Cancel requests pass no client, since address rules
/// do not apply to them.
pub(super) async fn connect(
    address: &Address,
    client: Option<(&Client, &Origins)>,
    shared: &Shared,
) -> Result<TcpStream, String> {
    let limit = shared.limits.connect_timeout;
    match address {
        Address::Postgres(postgres) => {
            let known =
                client.and_then(|(client, origins)| Some((client, origins.aliases.as_ref()?)));
            let from = match known {
                Some((client, known)) => Some(alias_address(client, known, shared).await),
                None => None,
            };
            let connected = connect_local(*postgres, from, limit).await;
            connected
                .map_err(|error| format!("could not connect to PostgreSQL on {postgres}: {error}"))
        }
        Address::Member(port, kind) => {
            let connected = connect_member(*port, *kind, limit).await;
            connected.map_err(|error| format!("could not connect: {error}"))
        }
        Address::Sidecar(address, preamble) => {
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
async fn exchange(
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

/// Continues with a server that has declined to encrypt.
pub(super) async fn continue_unencrypted(
    client: &mut Client,
    upstream: Upstream,
    shared: &Shared,
) -> Result<Upstream, AttemptError> {
    let buffered = client.buffered().to_vec();
    // Its backend runs already, so other logins say nothing about it.
    let waiting = Waiting {
        server: String::new(),
        since: Instant::now(),
        limit: shared.limits.answer_timeout,
    };
    let answer = exchange(
        client,
        &upstream.server,
        &buffered,
        (&upstream.permit, &waiting),
        shared,
    )
    .await?;
    Ok(Upstream { answer, ..upstream })
}
