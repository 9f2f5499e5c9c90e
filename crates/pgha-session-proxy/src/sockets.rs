//! Moves bytes between a session and its two sockets.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use pgha_session::{Need, Session};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf, copy, sink};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::shared::now;
use crate::upstream::Stream;

/// How long a peer may take to accept the last bytes, and the client to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

thread_local! {
    /// Shared by the sessions of one thread.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; 64 << 10].into_boxed_slice());
}

pub(crate) struct Sockets {
    pub(crate) client: TcpStream,
    pub(crate) server: Option<Stream>,
}

/// Everything about a session that its driver reacts to.
fn observable(session: &Session) -> impl PartialEq + use<> {
    let need = session.need();
    let is_urgent = need != Need::Nothing && session.is_client_waiting();
    (need, is_urgent, session.is_asking(), session.has_events())
}

impl Sockets {
    /// Transfers bytes until the session needs its driver. Cancel safe.
    pub(crate) async fn transfer(&mut self, session: &mut Session) {
        let before = observable(session);
        poll_fn(|cx| {
            SCRATCH.with_borrow_mut(|scratch| {
                self.poll_transfer(cx, session, scratch, |it| observable(it) != before)
            })
        })
        .await;
    }

    fn poll_transfer(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut Session,
        scratch: &mut [u8],
        is_done: impl Fn(&Session) -> bool,
    ) -> Poll<()> {
        let (mut is_client_ready, mut is_server_ready) = (true, true);
        loop {
            self.write(cx, session);
            if is_done(session) {
                return Poll::Ready(());
            }
            let server = self
                .server
                .as_mut()
                .filter(|_| is_server_ready && session.wants_server_bytes());
            // The server comes first: a statement must not go to one that has already closed.
            if let Some(server) = server {
                match read(cx, server, scratch) {
                    Poll::Ready([]) => session.server_lost(),
                    Poll::Ready(bytes) => session.receive_from_server(bytes, now()),
                    Poll::Pending => is_server_ready = false,
                }
            } else if is_client_ready && session.wants_client_bytes() {
                match read(cx, &mut self.client, scratch) {
                    Poll::Ready([]) => session.client_closed(),
                    Poll::Ready(bytes) => session.receive_from_client(bytes),
                    Poll::Pending => is_client_ready = false,
                }
            } else {
                return Poll::Pending;
            }
        }
    }

    fn write(&mut self, cx: &mut Context<'_>, session: &mut Session) {
        while let Some(count) = write(cx, &mut self.client, session.for_client()) {
            match count {
                Some(count) => session.sent_to_client(count),
                None => session.client_failed(),
            }
        }
        while let Some(server) = &mut self.server
            && let Some(count) = write(cx, server, session.for_server())
        {
            // After a failed write, reading still has to find the server's last error.
            session.sent_to_server(count.unwrap_or(usize::MAX));
        }
    }

    /// Gives up the server connection, after sending what fits into the socket.
    pub(crate) fn close_server(&mut self, session: &mut Session) -> Option<Stream> {
        if let Some(server) = &mut self.server {
            let mut cx = Context::from_waker(std::task::Waker::noop());
            write(&mut cx, server, session.for_server());
        }
        session.sent_to_server(usize::MAX);
        self.server.take()
    }

    /// Sends the session's last bytes.
    pub(crate) async fn flush(&mut self, session: &Session) {
        let server = self.server.take();
        let to_server = async { server?.write_all(session.for_server()).await.ok() };
        let both = async { tokio::join!(to_server, self.client.write_all(session.for_client())) };
        let _ = timeout(CLOSE_TIMEOUT, both).await;
    }
}

/// Waits for the client to close. Closing with unread input would reset the connection, and could
/// destroy the last error.
pub(crate) async fn linger(mut client: TcpStream) {
    if client.shutdown().await.is_ok() {
        wait_for_close(client).await;
    }
}

/// Discards what the peer sends until it closes, or takes too long.
pub(crate) async fn wait_for_close(mut stream: impl AsyncRead + Unpin) {
    let _ = timeout(CLOSE_TIMEOUT, copy(&mut stream, &mut sink())).await;
}

/// Returns no bytes at the end of the stream, and after an error.
fn read<'a>(
    cx: &mut Context<'_>,
    stream: &mut (impl AsyncRead + Unpin),
    scratch: &'a mut [u8],
) -> Poll<&'a [u8]> {
    let mut buffer = ReadBuf::new(scratch);
    let result = std::task::ready!(Pin::new(stream).poll_read(cx, &mut buffer));
    let count = result.map_or(0, |()| buffer.filled().len());
    Poll::Ready(&scratch[..count])
}

/// Returns `None` if nothing can be written now, and `Some(None)` if the stream has failed.
fn write(
    cx: &mut Context<'_>,
    stream: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
) -> Option<Option<usize>> {
    if bytes.is_empty() {
        return None;
    }
    match Pin::new(stream).poll_write(cx, bytes) {
        Poll::Ready(result) => Some(result.ok().filter(|count| *count > 0)),
        Poll::Pending => None,
    }
}
