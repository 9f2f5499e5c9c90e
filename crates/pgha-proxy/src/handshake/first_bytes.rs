//! A client that has no server yet. Its first bytes are buffered, so that they can be resent to
//! another server.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::Duration;

use pgha_core::clients::POOLED;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::{HandshakeEnd, proxy_header};
use crate::gate::Permit;
use crate::limits::Limits;
use crate::protocol::{FIRST_BYTES_MAX, FirstPacket, ProtocolError, parse_first_packet};
use crate::shared::Shared;

/// First packets are small; a longer one is read in several steps.
const READ_BYTES: usize = 1024;

/// Why a client's first packet was not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum StartupError {
    #[error("the client disconnected")]
    Closed,
    #[error("no startup packet within {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    NotPostgres(#[from] ProtocolError),
    #[error("the client sent too many encryption requests")]
    TooManyOffers,
    #[error("{0}")]
    Header(&'static str),
    #[error("too many connections from this address have not sent a startup packet")]
    TooManySilent,
    #[error(
        "rejected a PROXY protocol connection from untrusted address {0}; if this is your load \
         balancer, add its address to proxy.trusted_proxies"
    )]
    UntrustedProxyHeader(IpAddr),
}

pub(super) struct Client {
    /// The client's real address.
    pub(super) origin: SocketAddr,
    peer: SocketAddr,
    /// The address of this host that the client has connected to.
    pub(super) destination: Option<IpAddr>,
    /// The connection comes from a local pooler.
    pub(super) is_pooled: bool,
    /// The peer is in `proxy.trusted_proxies` and has not sent its PROXY header yet.
    pub(super) expects_proxy_header: bool,
    stream: TcpStream,
    buffered: Vec<u8>,
}

impl Client {
    pub(super) fn new(stream: TcpStream, peer: SocketAddr, shared: &Shared) -> Self {
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        let destination = stream.local_addr().ok().map(|it| it.ip().to_canonical());
        let is_pooled = destination.is_some_and(|it| it == POOLED);
        let mut trusted = shared.limits.trusted_proxies.iter();
        Self {
            origin: match is_pooled {
                true => (POOLED, peer.port()).into(),
                false => peer,
            },
            peer,
            destination,
            is_pooled,
            expects_proxy_header: !is_pooled && trusted.any(|network| network.contains(&peer.ip())),
            stream,
            buffered: Vec::new(),
        }
    }

    /// The address that identifies connections of the same client.
    pub(super) fn address(&self) -> IpAddr {
        self.origin.ip()
    }

    /// Consumes a PROXY header, if any, and takes the client's address from it. Returns true while
    /// the header is incomplete.
    fn read_proxy_header(&mut self) -> Result<bool, StartupError> {
        if !proxy_header::is_header(&self.buffered) {
            return Ok(false);
        }
        if !self.expects_proxy_header {
            return Err(StartupError::UntrustedProxyHeader(self.peer.ip()));
        }
        let Some((client, size)) =
            proxy_header::read(&self.buffered).map_err(StartupError::Header)?
        else {
            return Ok(true);
        };
        self.expects_proxy_header = false;
        // A client on the load balancer's own host is not on this one.
        let is_here = self.peer.ip().is_loopback();
        let client =
            client.map(|client| SocketAddr::new(client.ip().to_canonical(), client.port()));
        let client = client.filter(|client| is_here || !client.ip().is_loopback());
        self.origin = client.unwrap_or(self.origin);
        self.consume(size);
        Ok(false)
    }

    /// The bytes that the client has sent and no server has dealt with.
    pub(super) fn buffered(&self) -> &[u8] {
        &self.buffered
    }

    /// Drops bytes that have been dealt with.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.buffered.drain(..bytes.min(self.buffered.len()));
    }

    /// Replaces the buffered bytes.
    pub(super) fn replace_buffered(&mut self, bytes: Vec<u8>) {
        self.buffered = bytes;
    }

    /// Drops the first packet, whatever it is.
    pub(super) fn consume_first_packet(&mut self) {
        if let Ok(Some((_, size))) = parse_first_packet(&self.buffered) {
            self.consume(size);
        }
    }

    pub(super) fn socket(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    pub(super) fn into_stream(self) -> TcpStream {
        self.stream
    }

    /// Reads until the first packet is complete.
    pub(super) async fn first_packet(
        &mut self,
        limit: Duration,
    ) -> Result<(FirstPacket, usize), StartupError> {
        let deadline = Instant::now() + limit;
        loop {
            if !self.read_proxy_header()?
                && let Some(found) = parse_first_packet(&self.buffered)?
            {
                return Ok(found);
            }
            match timeout_at(deadline, self.read_more()).await {
                Ok(Ok(_)) => {}
                Ok(Err(_)) => return Err(StartupError::Closed),
                Err(_) => return Err(StartupError::Timeout(limit)),
            }
        }
    }

    /// Reads more bytes into the buffer, up to the size of the longest first packet. Cancel safe.
    /// End of stream is an error, since no client half-closes before it is served.
    pub(super) async fn read_more(&mut self) -> io::Result<usize> {
        let capacity = FIRST_BYTES_MAX
            .saturating_sub(self.buffered.len())
            .min(READ_BYTES);
        if capacity == 0 {
            // The client may go on once it has a server. Until then the kernel holds its bytes.
            return std::future::pending().await;
        }
        loop {
            self.stream.readable().await?;
            let mut buffer = [0; READ_BYTES];
            match self.stream.try_read(&mut buffer[..capacity]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    self.buffered.extend_from_slice(&buffer[..count]);
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Forwards a server's response before the session is established.
    pub(super) async fn forward_response(
        &self,
        bytes: &[u8],
        permit: &Permit,
        limits: &Limits,
    ) -> Result<(), HandshakeEnd> {
        let writing = write_all(&self.stream, bytes, || permit.may_pass());
        match tokio::time::timeout(limits.answer_timeout, writing).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(HandshakeEnd::ClientGone),
        }
    }

    /// Sends a message of the proxy's own.
    pub(super) async fn send(&self, bytes: &[u8], limit: Duration) -> io::Result<()> {
        match tokio::time::timeout(limit, write_all(&self.stream, bytes, || true)).await {
            Ok(result) => result,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}

/// Writes all of `bytes`, asking `may_pass` immediately before each write. The caller sets the
/// deadline.
pub(super) async fn write_all(
    stream: &TcpStream,
    mut bytes: &[u8],
    may_pass: impl Fn() -> bool,
) -> io::Result<()> {
    while !bytes.is_empty() {
        stream.writable().await?;
        if !may_pass() {
            return Err(io::Error::other(
                "the server is not accepting client traffic",
            ));
        }
        match stream.try_write(bytes) {
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
