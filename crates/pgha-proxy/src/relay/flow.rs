//! One direction of a session.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The status of one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlowStatus {
    /// A socket failed.
    Broken,
    /// The source has closed, and all its bytes were forwarded.
    Finished,
    /// The gate shut before a write.
    GateShut,
    /// A read or write would block; the task is woken when that changes.
    Waiting,
}

#[derive(Default)]
pub(super) struct Flow {
    /// Bytes that were read and could not be written yet.
    pending: Vec<u8>,
    /// How much of `pending` was written.
    written: usize,
    source_closed: bool,
    closed: bool,
}

impl Flow {
    pub(super) fn with(pending: Vec<u8>) -> Self {
        Self {
            pending,
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Moves bytes until a read or write would block. Calls `may_pass` immediately before each
    /// write.
    ///
    /// After a read that does not fill the buffer, the runtime takes the socket for empty, so the
    /// next read costs no system call. The runtime's budget ends the loop of a session that always
    /// has more to read.
    pub(super) fn pump(
        &mut self,
        cx: &mut Context<'_>,
        (from, to): (&mut TcpStream, &mut TcpStream),
        may_pass: &impl Fn() -> bool,
        scratch: &mut [u8],
        mut inspect: impl FnMut(&[u8]),
    ) -> FlowStatus {
        loop {
            if !self.pending.is_empty()
                && let Some(status) = self.flush(cx, to, may_pass)
            {
                return status;
            }
            if self.source_closed {
                return self.close(cx, to);
            }
            let mut buffer = ReadBuf::new(scratch);
            match Pin::new(&mut *from).poll_read(cx, &mut buffer) {
                Poll::Pending => return FlowStatus::Waiting,
                Poll::Ready(Err(_)) => return FlowStatus::Broken,
                Poll::Ready(Ok(())) => {}
            }
            let chunk = buffer.filled();
            if chunk.is_empty() {
                self.source_closed = true;
                continue;
            }
            inspect(chunk);
            match write(cx, to, may_pass, chunk) {
                Written::All => {}
                Written::Partial(count) => self.pending = chunk[count..].to_vec(),
                Written::Failed(status) => {
                    // Keep the bytes: they may still pass as the server's final messages.
                    self.pending = chunk.to_vec();
                    return status;
                }
            }
        }
    }

    /// Writes a final message and closes this direction, as far as possible without waiting.
    pub(super) fn finish_with(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut TcpStream,
        may_pass: &impl Fn() -> bool,
        message: &[u8],
    ) -> FlowStatus {
        match write(cx, to, may_pass, message) {
            Written::All | Written::Partial(_) => self.close(cx, to),
            Written::Failed(status) => status,
        }
    }

    fn flush(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut TcpStream,
        may_pass: &impl Fn() -> bool,
    ) -> Option<FlowStatus> {
        loop {
            match write(cx, to, may_pass, &self.pending[self.written..]) {
                Written::All => {
                    // Free the buffer: an idle session owns none.
                    self.pending = Vec::new();
                    self.written = 0;
                    return None;
                }
                Written::Partial(0) => return Some(FlowStatus::Waiting),
                Written::Partial(count) => self.written += count,
                Written::Failed(status) => return Some(status),
            }
        }
    }

    fn close(&mut self, cx: &mut Context<'_>, to: &mut TcpStream) -> FlowStatus {
        if !self.closed {
            self.closed = true;
            if let Poll::Ready(Err(error)) = Pin::new(to).poll_shutdown(cx)
                && error.kind() != io::ErrorKind::NotConnected
            {
                return FlowStatus::Broken;
            }
        }
        FlowStatus::Finished
    }
}

enum Written {
    All,
    /// Only this many bytes were written. After a retry, the task is woken once the socket is
    /// writable.
    Partial(usize),
    Failed(FlowStatus),
}

fn write(
    cx: &mut Context<'_>,
    to: &mut TcpStream,
    may_pass: &impl Fn() -> bool,
    bytes: &[u8],
) -> Written {
    if !may_pass() {
        return Written::Failed(FlowStatus::GateShut);
    }
    match Pin::new(to).poll_write(cx, bytes) {
        Poll::Ready(Ok(count)) if count == bytes.len() => Written::All,
        Poll::Ready(Ok(0)) | Poll::Ready(Err(_)) => Written::Failed(FlowStatus::Broken),
        Poll::Ready(Ok(count)) => Written::Partial(count),
        Poll::Pending => Written::Partial(0),
    }
}
