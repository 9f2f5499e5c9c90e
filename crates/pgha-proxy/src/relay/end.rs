//! How a session ends, and what its client still receives.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::sleep;

use super::Relay;
use super::flow::Step;
use crate::gate::Cell;
use crate::protocol::{ADMIN_SHUTDOWN, TRANSACTION_RESOLUTION_UNKNOWN, error_response};
use crate::socket::reset_on_close;
use crate::stats::count;

/// How long a client may take to close after its server has closed.
pub(super) const LINGER: Duration = Duration::from_secs(2);
/// How long to wait for a server's final messages. Those sent before it exited have already
/// arrived. A dead server sends none, and its clients must move on to the next primary.
const LAST_WORDS_WAIT: Duration = Duration::from_millis(20);

/// How a session ended.
pub(super) enum End {
    /// Both sides closed.
    Closed,
    /// One side was reset or failed: the other is reset too.
    Broken,
    /// The gate shut.
    Cut,
    /// Closed at an idle point because of a handover.
    Drained,
    /// Closed before the client was given a success that no standby has confirmed.
    Unconfirmed,
}

impl Relay {
    /// Terminates the session because the epoch is over. If the server exited in time, the client
    /// still gets its final error, which the gate's closing can overtake if this thread was not
    /// scheduled.
    pub(super) fn finish(&mut self, cx: &mut Context<'_>, scratch: &mut [u8]) -> Poll<End> {
        if !self.pass.may_finish() {
            return Poll::Ready(End::Cut);
        }
        if self.linger.is_some() {
            return Poll::Ready(End::Closed);
        }
        match self.tell_client(cx, scratch, Cell::may_finish) {
            Step::Finished => Poll::Ready(End::Closed),
            Step::Broken | Step::Shut | Step::Stopped { .. } => Poll::Ready(End::Cut),
            Step::Waiting => self
                .last_words
                .get_or_insert_with(|| Box::pin(sleep(LAST_WORDS_WAIT)))
                .as_mut()
                .poll(cx)
                .map(|()| End::Cut),
        }
    }

    /// During a handover, closes the session with an error between two transactions.
    pub(super) fn drain(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        let idle = self.pass.is_draining()
            && self.visibility.is_idle()
            && self.to_server.is_empty()
            && self.to_client.is_empty();
        if !idle {
            return Poll::Pending;
        }
        let message = "pgha ends this session between two transactions: connect again";
        let farewell = error_response(ADMIN_SHUTDOWN, message);
        match self
            .to_client
            .finish_with(cx, &mut self.client, &|| self.pass.may_pass(), &farewell)
        {
            Step::Shut => Poll::Ready(End::Cut),
            _ => Poll::Ready(End::Drained),
        }
    }

    /// Reports to the client that the outcome of its commit is unknown, if only `whole` messages
    /// were forwarded so far.
    pub(super) fn doubt(&mut self, cx: &mut Context<'_>, whole: bool) -> End {
        let message = "the wait for the replicas was cancelled: the commit is on this member, and a failover may take it back";
        let farewell = error_response(TRANSACTION_RESOLUTION_UNKNOWN, message);
        if whole {
            let gate = || self.pass.may_pass();
            let _ = self
                .to_client
                .finish_with(cx, &mut self.client, &gate, &farewell);
        }
        End::Unconfirmed
    }

    /// Discards what the client sends until it closes.
    pub(super) fn linger(&mut self, cx: &mut Context<'_>, scratch: &mut [u8]) -> Poll<End> {
        loop {
            let mut buffer = ReadBuf::new(scratch);
            match Pin::new(&mut self.client).poll_read(cx, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {}
                Poll::Ready(Ok(()) | Err(_)) => return Poll::Ready(End::Closed),
                Poll::Pending => break,
            }
        }
        match &mut self.linger {
            Some(sleep) => sleep.as_mut().poll(cx).map(|()| End::Closed),
            None => Poll::Ready(End::Closed),
        }
    }

    pub(super) fn end(&self, end: &End) {
        let stats = &self.registration.worker.stats;
        match end {
            End::Closed => {}
            End::Broken => self.reset(),
            End::Cut => {
                count(&stats.cut_total);
                self.reset();
            }
            End::Drained => count(&stats.drained_total),
            End::Unconfirmed => {
                count(&stats.unconfirmed_total);
                reset_on_close(&self.server);
            }
        }
    }

    fn reset(&self) {
        reset_on_close(&self.client);
        reset_on_close(&self.server);
    }
}
