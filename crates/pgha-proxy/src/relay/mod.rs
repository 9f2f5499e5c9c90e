//! Relays an established session in both directions, checking the gate before each write.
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

use crate::balance::LoadTicket;
use crate::client_map::Visit;
use crate::gate::{Cell, Login, Pass};
use crate::runtime::{Registration, Worker};
use crate::socket::bound_silence;
use crate::stats::count;
use end::{End, LINGER};
use flow::{Flow, Step};

/// Shared by the sessions of one worker. One read of this size empties a socket that a fast
/// server fills.
const SCRATCH_BYTES: usize = 64 * 1024;

thread_local! {
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; SCRATCH_BYTES].into_boxed_slice());
}

/// A connection to a server that has responded.
pub(crate) struct Reached {
    pub(crate) server: TcpStream,
    /// The first bytes of the response, not yet forwarded.
    pub(crate) answer: Vec<u8>,
    pub(crate) pass: Pass,
    /// Set if the server is the local PostgreSQL.
    pub(crate) login: Option<Login>,
    pub(crate) load: Option<LoadTicket>,
    /// The session's entry in the client map, for operators.
    pub(crate) visit: Option<Visit>,
}

pub(crate) struct Relay {
    client: TcpStream,
    server: TcpStream,
    to_server: Flow,
    to_client: Flow,
    pass: Pass,
    /// Whether the session ends when the server's host does not acknowledge what was sent.
    bounded: bool,
    /// Kept until the client has the server's first ReadyForQuery; for good if the relay cannot see
    /// that message.
    login: Option<Login>,
    visibility: Visibility,
    registration: Registration,
    linger: Option<Pin<Box<Sleep>>>,
    last_words: Option<Pin<Box<Sleep>>>,
    _load: Option<LoadTicket>,
    _visit: Option<Visit>,
}

impl Relay {
    pub(crate) fn new(
        client: TcpStream,
        reached: Reached,
        visibility: Visibility,
        worker: &Arc<Worker>,
    ) -> Self {
        let Reached {
            server,
            answer,
            pass,
            login,
            load,
            visit,
        } = reached;
        count(&worker.stats.sessions_total);
        worker.stats.sessions_now.fetch_add(1, Ordering::Relaxed);
        let mut visibility = visibility;
        // No commit is among the first answers.
        let _ = visibility.server_said(&answer);
        Self {
            client,
            server,
            to_server: Flow::default(),
            to_client: Flow::with(answer),
            pass,
            bounded: false,
            login,
            visibility,
            registration: Registration::enter(worker),
            linger: None,
            last_words: None,
            _load: load,
            _visit: visit,
        }
    }

    fn turn(&mut self, cx: &mut Context<'_>, scratch: &mut [u8]) -> Poll<End> {
        if self.linger.is_some() {
            return self.linger(cx, scratch);
        }
        let lane = self.registration.worker.lane();
        let visibility = &mut self.visibility;
        let up = self.to_server.pump(
            cx,
            (&mut self.client, &mut self.server),
            &|| self.pass.may_pass(),
            scratch,
            |chunk| {
                lane.count(false, chunk.len());
                visibility.client_said(chunk);
                None
            },
        );
        let down = self.tell_client(cx, scratch, Cell::may_answer);
        match (up, down) {
            (Step::Shut, _) | (_, Step::Shut) if !self.pass.keeps_sessions() => {
                Poll::Ready(End::Cut)
            }
            (_, Step::Stopped { whole }) => Poll::Ready(self.doubt(cx, whole)),
            (_, Step::Finished) => {
                // PostgreSQL never half-closes. Its final messages may still be in flight, and a
                // reset caused by further client data would destroy them.
                self.linger = Some(Box::pin(sleep(LINGER)));
                self.login = None;
                self.linger(cx, scratch)
            }
            (Step::Broken | Step::Stopped { .. }, _) | (_, Step::Broken) => {
                Poll::Ready(End::Broken)
            }
            // The bytes wait until the gate is extended or closed.
            (Step::Shut, _) | (_, Step::Shut) => Poll::Pending,
            (Step::Waiting | Step::Finished, Step::Waiting) => {
                if self.visibility.is_ready() && self.to_client.is_empty() {
                    self.login = None;
                }
                self.drain(cx)
            }
        }
    }

    fn tell_client(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut [u8],
        may_pass: fn(&Cell) -> bool,
    ) -> Step {
        let lane = self.registration.worker.lane();
        let visibility = &mut self.visibility;
        self.to_client.pump(
            cx,
            (&mut self.server, &mut self.client),
            &|| may_pass(&self.pass),
            scratch,
            |chunk| {
                lane.count(true, chunk.len());
                visibility.server_said(chunk)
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
        let silent = this.pass.is_silent();
        if std::mem::replace(&mut this.bounded, silent) != silent {
            bound_silence(&this.server, silent);
        }
        let end = SCRATCH.with_borrow_mut(|scratch| {
            if !this.pass.is_over() {
                let end = this.turn(cx, scratch);
                // The epoch may have ended during this turn.
                if !matches!(end, Poll::Ready(End::Cut)) {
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
