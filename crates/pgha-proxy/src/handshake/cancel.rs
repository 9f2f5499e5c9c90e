//! Cancel requests (PostgreSQL manual, 55.2.8 "Canceling Requests in Progress").
//!
//! A cancel request does not name a server. So every server that may run the query gets it, and a
//! server that does not know its key ignores it. The server does not answer, but closes the
//! connection.

use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;

use futures_util::future::join_all;
use pgha_board::offer::Offer;
use tokio::time::timeout;

use super::first_bytes::write_all;
use super::member::connect;
use super::plan::{Address, Candidate, Member, plan_cancel};
use crate::postmaster::{Postmaster, Ticket};
use crate::preamble::PortKind;
use crate::shared::Shared;
use crate::stats::count;

/// A cancel request, and whether its client has encrypted it.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) packet: &'a [u8],
    pub(super) is_secret: bool,
}

impl<'a> Request<'a> {
    pub(super) const fn plain(packet: &'a [u8]) -> Self {
        Self {
            packet,
            is_secret: false,
        }
    }
}

/// The maximum number of servers that receive one request; more than any cluster has.
const SERVERS_MAX: usize = 16;

/// Sends `request` to every server that may run the query. The request is never held: without a
/// server there is no query.
pub(super) async fn forward(packet: &[u8], port: PortKind, shared: &Shared) {
    let request = Request::plain(packet);
    let mut candidates = plan_cancel(shared, port);
    // A member forwards the request to every server that may run the query, so one member is
    // enough.
    while let Some(Address::Member(Member::Port(..))) =
        candidates.first().map(|first| &first.address)
    {
        if send(request, candidates.remove(0), shared).await {
            return;
        }
    }
    let candidates = candidates.into_iter().take(SERVERS_MAX);
    join_all(candidates.map(|candidate| send(request, candidate, shared))).await;
}

/// Sends the request that a backend has decrypted to the other servers that may run the query.
pub(super) async fn forward_decrypted(ticket: &mut Ticket, port: PortKind, shared: &Shared) {
    let packet = timeout(shared.limits.answer_timeout, ticket.cancel_request()).await;
    let Ok(Some(packet)) = packet else { return };
    let request = Request {
        packet: &packet,
        is_secret: true,
    };
    let mut others = plan_cancel(shared, port);
    others.retain(|candidate| matches!(candidate.address, Address::Member(_)));
    join_all(
        others
            .into_iter()
            .map(|candidate| send(request, candidate, shared)),
    )
    .await;
}

/// Sends `request` to one server and waits until the server closes the connection, after it has
/// acted. Returns whether it did.
pub(super) async fn send(request: Request<'_>, candidate: Candidate, shared: &Shared) -> bool {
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

async fn deliver(
    request: Request<'_>,
    candidate: Candidate,
    shared: &Shared,
) -> Result<(), String> {
    let member = match &candidate.address {
        Address::Member(member) => member,
        Address::Postgres(postmaster) => {
            let offer = Offer::new(candidate.permit.client(), ([127, 0, 0, 1], 0).into());
            let delivered = deliver_locally(request.packet, postmaster, offer).await;
            return delivered.map_err(|error| error.to_string());
        }
    };
    let bytes = match (member, shared.routes().origins.key) {
        (Member::Sidecar(_, preamble), Some(key)) if request.is_secret => {
            preamble.encode_with_cancel(request.packet, &key)
        }
        _ if request.is_secret => return Err("the request cannot be encrypted".to_owned()),
        (Member::Sidecar(_, preamble), _) => [&preamble.encode(), request.packet].concat(),
        (Member::Port(..), _) => request.packet.to_vec(),
    };
    let server = connect(member, shared).await?;
    write_all(&server, &bytes, || candidate.permit.may_pass())
        .await
        .map_err(|error| error.to_string())?;
    // If the server closes or resets the connection, it has read the request.
    let _ = server.readable().await;
    Ok(())
}

/// The backend finds the whole request in its ticket, so it needs no real client.
async fn deliver_locally(
    packet: &[u8],
    postmaster: &Postmaster,
    offer: Offer,
) -> std::io::Result<()> {
    let (socket, _other_end) = UnixStream::pair()?;
    let mut ticket = postmaster.offer(socket.as_fd(), offer, packet).await?;
    ticket.report().await;
    Ok(())
}
