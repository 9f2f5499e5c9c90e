//! Long-polls each member's `/sessions`, and confirms its drains.

use std::fmt::Write as _;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use pgha_core::continuity::{MemberStatus, ServerId};
use pgha_http_client::StatusCode;
use serde::de::DeserializeOwned;
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};

use crate::config::MemberAddress;
use crate::members::Client;
use crate::shared::{Shared, now};

/// Members answer a poll within half a second.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2500);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// During a drain, how often the sessions are counted and how often the member is polled.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(2);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn poll_status(shared: Arc<Shared>, address: MemberAddress) {
    let mut client = Client::new(&address, shared.config.health_tls.as_ref());
    let (mut last, mut has_warned): (Option<MemberStatus>, _) = (None, false);
    loop {
        let path = next_request(&shared, &address, last.as_ref()).await;
        let asked_at = now();
        let result = get::<MemberStatus>(&mut client, &path).await;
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
            .is_err_and(|it| !is_unreachable(it))
            .then(MemberStatus::default);
        (has_warned, last) = (result.is_err(), result.ok());
        let before = shared.history.read().primary();
        if let Some(status) = &last {
            shared.history.write().record(status, asked_at);
            shared.scale_early_turns(status.cores.unwrap_or_default());
        }
        let primary = shared.history.read().primary();
        shared.update_view(|view| {
            view.record_status(&address, last.as_ref().or(empty.as_ref()), primary, now());
        });
        if primary != before {
            tracing::info!("keeping sessions on the primary at {address}");
        }
        if last.is_none() {
            sleep(RETRY_DELAY).await;
        }
    }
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
            let mut client = Client::new(&member.address, shared.config.health_tls.as_ref());
            let asked_at = now();
            let running = get::<Option<i64>>(&mut client, "/sessions/running").await;
            let answer = running.is_ok_and(|started_at| started_at != Some(server.started_at));
            *cached = Some((asked_at, answer));
            answer
        }
    }
}

async fn get<T: DeserializeOwned>(client: &mut Client<'_>, path: &str) -> anyhow::Result<T> {
    let response = timeout(REQUEST_TIMEOUT, client.get(path)).await;
    let (status, body) =
        response.with_context(|| format!("timed out after {REQUEST_TIMEOUT:?}"))??;
    if status != StatusCode::OK {
        // A member that refuses the poll counts the connection against its health checks.
        client.close();
        bail!("HTTP status {status}: {:.100?}", body.trim());
    }
    Ok(serde_json::from_str(&body)?)
}
