//! Relays an established session to another member, in both directions.
//!
//! One future serves both directions, and is polled when either socket is ready. It owns no buffer
//! while it can write at once everything that it reads: all sessions of a worker share one. Only
//! what a slow reader leaves over is kept, and until that is written, nothing more is read for that
//! direction.

mod end;
mod flow;
mod view;

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

pub(crate) use view::Visibility;

use crate::gate::{GateCell, Permit};
use crate::runtime::{Registration, Worker};
use crate::socket::set_user_timeout;
use crate::stats::count;
use end::{LINGER_TIMEOUT, SessionEnd};
use flow::{Flow, FlowStatus};

/// Shared by the sessions of one worker. One read of this size empties a socket that a fast
/// server fills.
const SCRATCH_BYTES: usize = 64 * 1024;

thread_local! {
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; SCRATCH_BYTES].into_boxed_slice());
}

pub(crate) struct Relay {
    client: TcpStream,
    server: TcpStream,
    to_server: Flow,
    to_client: Flow,
    permit: Permit,
    /// Whether the session ends when the server's host does not acknowledge what was sent.
    has_user_timeout: bool,
    visibility: Visibility,
    registration: Registration,
    linger: Option<Pin<Box<Sleep>>>,
    final_messages_timer: Option<Pin<Box<Sleep>>>,
}

impl Relay {
    /// `answer` is what the client has yet to get of the server's first response.
    pub(crate) fn new(
        (client, server): (TcpStream, TcpStream),
        answer: Vec<u8>,
        permit: Permit,
        mut visibility: Visibility,
        worker: &Arc<Worker>,
    ) -> Self {
        count(&worker.stats.sessions_total);
        worker.stats.sessions_now.fetch_add(1, Ordering::Relaxed);
        visibility.scan_server(&answer);
        Self {
            client,
            server,
            to_server: Flow::default(),
            to_client: Flow::with(answer),
            permit,
            has_user_timeout: false,
            visibility,
            registration: Registration::enter(worker),
            linger: None,
            final_messages_timer: None,
        }
    }

    fn poll_relay(&mut self, cx: &mut Context<'_>, scratch: &mut [u8]) -> Poll<SessionEnd> {
        if self.linger.is_some() {
            return self.linger(cx, scratch);
        }
        let counters = self.registration.worker.byte_counters();
        let visibility = &mut self.visibility;
        let up = self.to_server.pump(
            cx,
            (&mut self.client, &mut self.server),
            &|| self.permit.may_pass(),
            scratch,
            |chunk| {
                counters.count(false, chunk.len());
                visibility.scan_client(chunk);
            },
        );
        let down = self.pump_to_client(cx, scratch, GateCell::may_pass);
        match (up, down) {
            (FlowStatus::GateShut, _) | (_, FlowStatus::GateShut) => Poll::Ready(SessionEnd::Cut),
            (_, FlowStatus::Finished) => {
                // PostgreSQL never half-closes. Its final messages may still be in flight, and a
                // reset caused by further client data would destroy them.
                self.linger = Some(Box::pin(sleep(LINGER_TIMEOUT)));
                self.linger(cx, scratch)
            }
            (FlowStatus::Broken, _) | (_, FlowStatus::Broken) => Poll::Ready(SessionEnd::Broken),
            (FlowStatus::Waiting | FlowStatus::Finished, FlowStatus::Waiting) => self.drain(cx),
        }
    }

    fn pump_to_client(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut [u8],
        may_pass: fn(&GateCell) -> bool,
    ) -> FlowStatus {
        let counters = self.registration.worker.byte_counters();
        let visibility = &mut self.visibility;
        self.to_client.pump(
            cx,
            (&mut self.server, &mut self.client),
            &|| may_pass(&self.permit),
            scratch,
            |chunk| {
                counters.count(true, chunk.len());
                visibility.scan_server(chunk);
            },
        )
    }
}

impl Future for Relay {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        // Register before checking the permit, so that a change in between wakes this task again.
        this.registration.waker.register(cx.waker());
        let silent = this.permit.is_silent();
        if std::mem::replace(&mut this.has_user_timeout, silent) != silent {
            set_user_timeout(&this.server, silent);
        }
        let end = SCRATCH.with_borrow_mut(|scratch| {
            if !this.permit.is_closed() {
                let end = this.poll_relay(cx, scratch);
                // The epoch may have ended during this turn.
                if !matches!(end, Poll::Ready(SessionEnd::Cut)) {
                    return end;
                }
            }
            this.finish(cx, scratch)
        });
        end.map(|end| this.end(&end))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let stats = &self.registration.worker.stats;
        stats.sessions_now.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
