//! How a session ends, and what its client still receives.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::sleep;

use super::Relay;
use super::flow::FlowStatus;
use crate::gate::GateCell;
use crate::protocol::{ADMIN_SHUTDOWN, error_response};
use crate::socket::reset;
use crate::stats::count;

/// How long a client may take to close after its server has closed.
pub(super) const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a server's final messages. Those sent before it exited have already
/// arrived. A dead server sends none, and its clients must move on to the next primary.
const FINAL_MESSAGES_TIMEOUT: Duration = Duration::from_millis(20);

/// How a session ended.
pub(super) enum SessionEnd {
    /// Both sides closed.
    Closed,
    /// One side was reset or failed: the other is reset too.
    Broken,
    /// The gate shut.
    Cut,
    /// Closed at an idle point because the ports stop.
    Drained,
}

impl Relay {
    /// Terminates the session because the epoch is over. If the server exited in time, the client
    /// still gets its final error, which the gate's closing can overtake if this thread was not
    /// scheduled.
    pub(super) fn finish(&mut self, cx: &mut Context<'_>, scratch: &mut [u8]) -> Poll<SessionEnd> {
        if !self.permit.may_finish() {
            return Poll::Ready(SessionEnd::Cut);
        }
        if self.linger.is_some() {
            return Poll::Ready(SessionEnd::Closed);
        }
        match self.pump_to_client(cx, scratch, GateCell::may_finish) {
            FlowStatus::Finished => Poll::Ready(SessionEnd::Closed),
            FlowStatus::Broken | FlowStatus::GateShut => Poll::Ready(SessionEnd::Cut),
            FlowStatus::Waiting => self
                .final_messages_timer
                .get_or_insert_with(|| Box::pin(sleep(FINAL_MESSAGES_TIMEOUT)))
                .as_mut()
                .poll(cx)
                .map(|()| SessionEnd::Cut),
        }
    }

    /// While the ports stop, closes the session with an error between two transactions.
    pub(super) fn drain(&mut self, cx: &mut Context<'_>) -> Poll<SessionEnd> {
        let idle = self.permit.is_draining()
            && self.visibility.is_idle()
            && self.to_server.is_empty()
            && self.to_client.is_empty();
        if !idle {
            return Poll::Pending;
        }
        let message =
            "pgha is terminating this connection between transactions; reconnect to continue";
        let response = error_response(ADMIN_SHUTDOWN, message);
        match self.to_client.finish_with(
            cx,
            &mut self.client,
            &|| self.permit.may_pass(),
            &response,
        ) {
            FlowStatus::GateShut => Poll::Ready(SessionEnd::Cut),
            _ => Poll::Ready(SessionEnd::Drained),
        }
    }

    /// Discards what the client sends until it closes.
    pub(super) fn linger(&mut self, cx: &mut Context<'_>, scratch: &mut [u8]) -> Poll<SessionEnd> {
        loop {
            let mut buffer = ReadBuf::new(scratch);
            match Pin::new(&mut self.client).poll_read(cx, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {}
                Poll::Ready(Ok(()) | Err(_)) => return Poll::Ready(SessionEnd::Closed),
                Poll::Pending => break,
            }
        }
        match &mut self.linger {
            Some(sleep) => sleep.as_mut().poll(cx).map(|()| SessionEnd::Closed),
            None => Poll::Ready(SessionEnd::Closed),
        }
    }

    pub(super) fn end(&self, end: &SessionEnd) {
        let stats = &self.registration.worker.stats;
        match end {
            SessionEnd::Closed => {}
            SessionEnd::Broken => self.reset(),
            SessionEnd::Cut => {
                count(&stats.cut_total);
                self.reset();
            }
            SessionEnd::Drained => count(&stats.drained_total),
        }
    }

    fn reset(&self) {
        reset(&self.client);
        reset(&self.server);
    }
}
