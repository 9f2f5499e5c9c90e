//! The endpoints that `pgha proxy --keep-sessions` polls. Like health checks, they need no token.

use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Extension, Json, Router};
use pgha_core::Mono;
use pgha_core::continuity::{MemberStatus, WalSample};
use pgha_core::drill::SessionCounts;
use pgha_guard::clock;
use pgha_node::session_proxies::{PROXIES_MAX, ProxyReport};
use serde::Deserialize;
use tokio::time::timeout;

use super::HttpState;
use super::slot::ConnectionSlot;

/// How long a poll waits for a change. Each response carries a new WAL sample.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
const REASONS_MAX: usize = 32;
const REASON_BYTES_MAX: usize = 32;

pub(super) fn routes() -> Router<HttpState> {
    Router::new()
        .route("/sessions", get(status))
        .route("/sessions/running", get(running))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Poll {
    /// The random id of the proxy process.
    proxy: Option<u64>,
    /// The version of the status that the proxy has.
    seen: Option<u64>,
    drained: Option<u64>,
    replays: bool,
    restoring: u64,
    kept: u64,
    /// `REASON:COUNT,...`
    ended: String,
}

impl Poll {
    fn report(&self) -> ProxyReport {
        let parse = |pair: &str| {
            let (reason, count) = pair.split_once(':')?;
            let is_code = reason
                .bytes()
                .all(|it| it.is_ascii_lowercase() || it == b'_');
            let count = count.parse().ok()?;
            (is_code && reason.len() <= REASON_BYTES_MAX).then(|| (reason.to_owned(), count))
        };
        let ended = self.ended.split(',').take(REASONS_MAX).filter_map(parse);
        ProxyReport {
            drained: self.drained,
            is_restoring: self.restoring > 0,
            replays: self.replays,
            counts: SessionCounts {
                kept: self.kept,
                ended: ended.collect(),
            },
        }
    }
}

async fn status(
    State(http): State<HttpState>,
    Extension(slot): Extension<ConnectionSlot>,
    Query(poll): Query<Poll>,
) -> Result<Json<MemberStatus>, (StatusCode, String)> {
    let (arrived, proxies) = (clock::now(), &http.node.session_proxies);
    if !slot.move_to_proxies() {
        let why = format!("{PROXIES_MAX} proxies are already connected to this member\n");
        return Err((StatusCode::SERVICE_UNAVAILABLE, why));
    }
    if let Some(proxy) = poll.proxy
        && proxies.record(proxy, poll.report(), arrived)
    {
        http.node.wake.wake();
    }
    let mut updates = proxies.status.subscribe();
    let changed = updates.wait_for(|status| Some(status.version) != poll.seen);
    drop(timeout(POLL_TIMEOUT, changed).await);
    let mut status = updates.borrow().clone();
    if Some(status.version) == poll.seen {
        status.changes.clear();
    }
    status.wal = wal_sample(&http, &status, arrived);
    Ok(Json(status))
}

fn wal_sample(http: &HttpState, status: &MemberStatus, arrived: Mono) -> Option<WalSample> {
    let (at, wal) = http.node.server.as_ref()?.run.lock().wal?;
    // An open gate proves that no later primary had served when the positions were read.
    let is_current = at >= arrived && http.gate.open_epoch() == Some(status.server?.epoch);
    is_current.then_some(WalSample {
        after_ms: at.since(arrived).as_millis().try_into().ok()?,
        flush: wal.flush,
        insert: wal.insert,
    })
}

/// The start time of PostgreSQL, or `null` if it is shutting down or stopped. A shutdown and
/// `pg_terminate_backend` send clients the same error, and this tells them apart.
async fn running(State(http): State<HttpState>) -> Json<Option<i64>> {
    match &http.node.server {
        Some(server) => Json(server.running_since().await),
        None => Json(None),
    }
}
