//! Hands a client to this host's PostgreSQL, and watches its session until the backend exits.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use futures_util::FutureExt as _;
use pgha_board::offer::{ANSWERED, CANCEL, DECLINED, LOGGED_IN, NOT_READY, Offer};
use tokio::time::{sleep_until, timeout};

use super::cancel;
use super::first_bytes::Client;
use super::waiting::{AttemptError, Waiting};
use crate::gate::{Login, Permit};
use crate::postmaster::{Postmaster, Ticket};
use crate::preamble::PortKind;
use crate::protocol::NO_ENCRYPTION;
use crate::runtime::{Registration, Worker};
use crate::shared::Shared;
use crate::socket::reset;
use crate::stats::count;

/// The backend to which a client was offered.
pub(super) struct Backend {
    ticket: Ticket,
    login: Option<Login>,
}

impl Backend {
    /// Offers the client, and waits as [`Self::first_answer`] does.
    pub(super) async fn log_in(
        client: &Client,
        postmaster: &Postmaster,
        (permit, waiting): (&Permit, &Waiting),
        shared: &Shared,
    ) -> Result<(Self, Vec<u8>), AttemptError> {
        // Count the login first: either this attempt sees a switchover, or the switchover sees the
        // login.
        let login = Some(permit.begin_login());
        waiting.check(permit, shared)?;
        let offer = Offer::new(permit.client(), client.origin);
        let offered = postmaster.offer(client.socket(), offer, client.buffered());
        let ticket = timeout(shared.limits.answer_timeout, offered).await;
        let ticket = ticket
            .unwrap_or_else(|late| Err(late.into()))
            .map_err(|error| {
                AttemptError::Server(format!(
                    "could not hand the connection to PostgreSQL: {error}"
                ))
            })?;
        let mut backend = Self { ticket, login };
        let answer = backend.first_answer((permit, waiting), shared).await?;
        Ok((backend, answer))
    }

    /// Passes on the client's next packet after the backend has declined to encrypt.
    pub(super) async fn continue_with(
        &mut self,
        packet: &[u8],
        waiting: (&Permit, &Waiting),
        shared: &Shared,
    ) -> Result<Vec<u8>, AttemptError> {
        // If the backend has exited, its answer says so.
        let _ = self.ticket.send(packet).await;
        self.first_answer(waiting, shared).await
    }

    /// Returns what the port still has to send to the client: the refusal to encrypt, or nothing
    /// once the backend has taken over. Meanwhile, the port must not read the client's socket.
    async fn first_answer(
        &mut self,
        (permit, waiting): (&Permit, &Waiting),
        shared: &Shared,
    ) -> Result<Vec<u8>, AttemptError> {
        let mut ticks = shared.ticks.subscribe();
        let report = loop {
            let check_at = match waiting.check(permit, shared) {
                Ok(check_at) => check_at,
                Err(_) if let Some(report) = self.ticket.report().now_or_never() => break report,
                Err(error) if self.ticket.withdraw() => return Err(error),
                Err(_) => break Some(ANSWERED),
            };
            tokio::select! {
                report = self.ticket.report() => break report,
                _ = ticks.changed() => {}
                () = sleep_until(check_at) => {}
            }
        };
        let failed = |why: &str| Err(AttemptError::Server(why.to_owned()));
        match report {
            Some(ANSWERED) => Ok(Vec::new()),
            Some(DECLINED) => Ok(vec![NO_ENCRYPTION]),
            Some(NOT_READY) => failed("not currently accepting connections"),
            _ => failed("closed the connection without responding"),
        }
    }

    /// Keeps a copy of the client's socket while the session lasts, so that the end of its term
    /// disconnects the client even if the backend is idle, suspended or stuck. The session outlives
    /// the port.
    pub(super) async fn watch(
        mut self,
        (client, port): (Client, PortKind),
        permit: Permit,
        shared: &Shared,
        worker: &Arc<Worker>,
    ) {
        let address = client.origin.ip();
        // This removes it from the event loop, which each query would otherwise wake.
        let Ok(socket) = client.into_stream().into_std() else {
            return;
        };
        let (stats, registration) = (&shared.stats, Registration::enter(worker));
        let session = stats.local.insert(socket, address);
        count(&stats.sessions_total);
        stats.sessions_now.fetch_add(1, Ordering::Relaxed);
        loop {
            let is_over = poll_fn(|cx| {
                registration.waker.register(cx.waker());
                match permit.is_closed() || shared.is_stopping() {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                }
            });
            let report = tokio::select! {
                report = self.ticket.report() => report,
                () = is_over => None,
            };
            match report {
                Some(LOGGED_IN) => self.login = None,
                Some(CANCEL) => {
                    break Box::pin(cancel::forward_decrypted(&mut self.ticket, port, shared))
                        .await;
                }
                _ => break,
            }
        }
        stats.local.remove(&session);
        stats.sessions_now.fetch_sub(1, Ordering::Relaxed);
        // A reset discards what the kernel has not sent yet. That is right for replies from before a
        // lapse of the lease, but not for the last words of a backend that exited in time.
        let is_cut = match self.ticket.has_exited() {
            true => !permit.is_in_time(),
            false => permit.is_closed(),
        };
        if is_cut {
            count(&stats.cut_total);
            reset(&session.socket);
        }
    }
}
