//! Cancel requests (PostgreSQL manual, 55.2.8 "Canceling Requests in Progress").
//!
//! A cancel request does not name a server. So every server that may run the query gets it, and a
//! server that does not know its key ignores it. The server does not answer, but closes the
//! connection.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::attempt::connect;
use super::first_bytes::write_all;
use super::plan::{Address, Candidate, plan_cancel};
use crate::preamble::PortKind;
use crate::shared::Shared;
use crate::stats::count;

/// The maximum number of servers that receive one request; more than any cluster has.
const SERVERS_MAX: usize = 16;

/// Sends `request` to every server that may run the query. The request is never held: without a
/// server there is no query.
pub(super) async fn forward(request: &[u8], port: PortKind, shared: &Arc<Shared>) {
    let mut candidates = plan_cancel(shared, port);
    // A member forwards the request to every server that may run the query, so one member is
    // enough.
    while let Some(Address::Member(..)) = candidates.first().map(|first| &first.address) {
        if send(request, candidates.remove(0), shared).await {
            return;
        }
    }
    let candidates = candidates.into_iter().take(SERVERS_MAX);
    join_all(candidates.map(|candidate| send(request, candidate, shared))).await;
}

/// Sends `request` to one server and waits until the server closes the connection, after it has
/// acted. Returns whether it did.
pub(super) async fn send(request: &[u8], candidate: Candidate, shared: &Shared) -> bool {
    let name = candidate.name.clone();
    let limit = shared.limits.answer_timeout;
    let sent = timeout(limit, deliver(request, candidate, shared)).await;
    match &sent {
        Ok(Ok(())) => count(&shared.stats.cancels_total),
        Ok(Err(why)) => tracing::info!(%name, %why, "could not deliver cancel request"),
        Err(_) => tracing::info!(%name, "cancel request timed out"),
    }
    matches!(sent, Ok(Ok(())))
}

async fn deliver(request: &[u8], candidate: Candidate, shared: &Shared) -> Result<(), String> {
    let server = connect(&candidate.address, None, shared).await?;
    let mut bytes = match &candidate.address {
        Address::Postgres(_) | Address::Member(..) => Vec::new(),
        Address::Sidecar(_, preamble) => preamble.encode().to_vec(),
    };
    bytes.extend_from_slice(request);
    write_all(&server, &bytes, || candidate.permit.may_pass())
        .await
        .map_err(|error| error.to_string())?;
    // If the server closes or resets the connection, it has read the request.
    let _ = server.readable().await;
    Ok(())
}
