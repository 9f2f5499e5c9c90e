//! Long-polls each member's `/sessions`, and confirms its drains.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use pgha_core::continuity::{MemberStatus, ServerId};
use pgha_http_client::{Connection, StatusCode};
use pgha_postgres::LibpqTls;
use pgha_proxy::Route;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::config::MemberAddress;
use crate::shared::{Shared, now};

/// Members answer a poll within half a second.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2500);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// During a drain, how often the sessions are counted and how often the member is polled.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(2);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(250);
const BODY_BYTES_MAX: usize = 64 << 10;

/// Runs one poller for each member.
pub(crate) async fn poll_members(
    shared: &Arc<Shared>,
    mut members: watch::Receiver<Vec<MemberAddress>>,
) -> ! {
    let mut pollers = BTreeMap::new();
    loop {
        let addresses = members.borrow_and_update().clone();
        shared.update_view(|view| view.set_members(&addresses));
        pollers.retain(|address, _| addresses.contains(address));
        for address in addresses {
            let poller = poll_member(Arc::clone(shared), address.clone());
            pollers
                .entry(address)
                .or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(poller)));
        }
        if members.changed().await.is_err() {
            std::future::pending::<!>().await;
        }
    }
}

async fn poll_member(shared: Arc<Shared>, address: MemberAddress) {
    let mut client = Client::new(&shared, &address);
    let (mut last, mut has_warned): (Option<MemberStatus>, _) = (None, false);
    loop {
        let path = next_request(&shared, &address, last.as_ref()).await;
        let asked_at = now();
        let result = client.get::<MemberStatus>(&path).await;
        if let Err(error) = &result
            && !has_warned
        {
            tracing::warn!(
                "could not get the session status from {}: {error:#}; sessions cannot move to this member until it responds",
                address.health
            );
        }
        // An HTTP or certificate error says nothing against the member's open sessions.
        let empty = result
            .as_ref()
            .is_err_and(|it| !is_unreachable(it) || is_reachable_primary(&shared, &address))
            .then(MemberStatus::default);
        (has_warned, last) = (result.is_err(), result.ok());
        let before = shared.history.read().primary();
        if let Some(status) = &last {
            shared.history.write().record(status, asked_at);
            shared.scale_early_turns(status.cores.unwrap_or_default());
        }
        let primary = shared.history.read().primary();
        shared.update_view(|view| {
            view.record(&address, last.as_ref().or(empty.as_ref()), primary, now());
        });
        if primary != before {
            tracing::info!("keeping sessions on the primary at {address}");
        }
        if last.is_none() {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Whether the member is the latest primary and still accepts connections, as when a firewall
/// blocks only its HTTP port.
fn is_reachable_primary(shared: &Shared, address: &MemberAddress) -> bool {
    let (view, primary) = (shared.view(), shared.history.read().primary());
    let member = primary.and_then(|it| view.member_of(it));
    let route = &shared.routes.borrow().read_write;
    member.is_some_and(|it| *it.address == *address)
        && matches!(route, Route::Members { ports, .. } if ports.contains(&address.read_write))
}

fn is_unreachable(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref().map(std::io::Error::kind);
    error.is::<Elapsed>()
        || matches!(
            kind,
            Some(ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable)
        )
}

/// Builds the next poll. During a drain, first waits a while for the sessions to leave.
async fn next_request(
    shared: &Shared,
    address: &MemberAddress,
    last: Option<&MemberStatus>,
) -> String {
    let mut path = format!("/sessions?proxy={}", shared.id);
    let emptied = async {
        while shared
            .view()
            .member(address)
            .is_some_and(|it| shared.registry.has_sessions_on(it))
        {
            sleep(DRAIN_CHECK_INTERVAL).await;
        }
    };
    // Without `seen`, the member responds at once.
    let _ = match last.map(|status| (status.version, status.drain)) {
        Some((seen, None)) => write!(path, "&seen={seen}"),
        Some((seen, Some(drain))) => match timeout(DRAIN_POLL_INTERVAL, emptied).await {
            Ok(()) => write!(path, "&seen={seen}&drained={drain}"),
            Err(_) => Ok(()),
        },
        None => Ok(()),
    };
    let (restoring, counts) = (shared.metrics.held.get(), shared.metrics.counts());
    let ended: Vec<_> = counts
        .ended
        .iter()
        .map(|(reason, count)| format!("{reason}:{count}"))
        .collect();
    format!(
        "{path}&replays={}&restoring={restoring}&kept={}&ended={}",
        shared.config.session.replays,
        counts.kept,
        ended.join(",")
    )
}

/// Whether the server's member confirms that the server is shutting down or has stopped.
pub(crate) async fn is_shutting_down(shared: &Shared, server: ServerId) -> bool {
    let (needed_at, view) = (now(), shared.view());
    let mut cached = shared.shutdowns.lock(server).await;
    match (*cached, view.member_of(server)) {
        (Some((asked_at, answer)), _) if answer || asked_at >= needed_at => answer,
        (_, None) => false,
        (_, Some(member)) => {
            let (asked_at, mut client) = (now(), Client::new(shared, &member.address));
            let running = client.get::<Option<i64>>("/sessions/running").await;
            let answer = running.is_ok_and(|started_at| started_at != Some(server.started_at));
            *cached = Some((asked_at, answer));
            answer
        }
    }
}

/// A connection to a member's HTTP port that is opened on demand.
struct Client<'a> {
    address: &'a MemberAddress,
    verifier: Option<&'a LibpqTls>,
    connection: Option<Connection>,
}

impl<'a> Client<'a> {
    const fn new(shared: &'a Shared, address: &'a MemberAddress) -> Self {
        Self {
            address,
            verifier: shared.config.health_tls.as_ref(),
            connection: None,
        }
    }

    async fn get<T: DeserializeOwned>(&mut self, path: &str) -> anyhow::Result<T> {
        let response = timeout(REQUEST_TIMEOUT, self.request(path)).await;
        let (status, body) =
            response.with_context(|| format!("timed out after {REQUEST_TIMEOUT:?}"))??;
        let is_outdated = matches!(status, StatusCode::NOT_FOUND | StatusCode::UNAUTHORIZED);
        ensure!(
            !is_outdated,
            "HTTP status {status}: the member must run pgha 0.4 or later"
        );
        ensure!(
            status == StatusCode::OK,
            "HTTP status {status}: {:.100?}",
            body.trim()
        );
        Ok(serde_json::from_str(&body)?)
    }

    async fn request(&mut self, path: &str) -> anyhow::Result<(StatusCode, String)> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.open(self.verifier).await?,
        };
        let mut response = connection.get(path).await?;
        // A TLS port answers plain HTTP with 400.
        if response.0 == StatusCode::BAD_REQUEST && self.verifier.is_none() {
            connection = self.open(Some(&LibpqTls::unverified()?)).await?;
            response = connection.get(path).await?;
        }
        // A member that refuses the poll counts the connection against its health checks.
        self.connection = (response.0 == StatusCode::OK).then_some(connection);
        Ok(response)
    }

    async fn open(&self, tls: Option<&LibpqTls>) -> std::io::Result<Connection> {
        let MemberAddress { host, health, .. } = self.address;
        let stream = TcpStream::connect(health).await?;
        stream.set_nodelay(true)?;
        match tls {
            Some(tls) => {
                let stream = tls.connect(host, stream).await.map_err(|error| {
    std::io::Error::other(format!("HTTPS failed (check http.tls on the member, and --health-rootcert): {error}"))
})?;
                Connection::open(stream, health, BODY_BYTES_MAX).await
            }
            None => Connection::open(stream, health, BODY_BYTES_MAX).await,
        }
    }
}
