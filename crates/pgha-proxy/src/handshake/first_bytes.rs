//! A client that has no server yet. Its first bytes are buffered, so that they can be resent to
//! another server.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pgha_core::alias_address::POOLED;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::{End, proxy_header};
use crate::gate::Pass;
use crate::limits::Limits;
use crate::protocol::{FIRST_BYTES_MAX, FirstPacket, ProtocolError, parse_first_packet};
use crate::shared::Shared;

/// First packets are small; a longer one is read in several steps.
const READ_BYTES: usize = 1024;

/// Why a client's first packet was not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unread {
    #[error("the client left")]
    Closed,
    #[error("no first packet within {0:?}")]
    Late(Duration),
    #[error(transparent)]
    NotPostgres(#[from] ProtocolError),
    #[error("the client asked for encryption again and again")]
    TooManyOffers,
    #[error("{0}")]
    Header(&'static str),
    #[error("its address has too many silent connections")]
    TooManySilent,
    #[error(
        "a connection from {0} begins with the PROXY protocol and is refused: if that is your load balancer, add its address \
         to proxy.trusted_proxies"
    )]
    Introduced(IpAddr),
}

pub(super) struct Client {
    /// The client's real address, if known.
    pub(super) origin: Option<SocketAddr>,
    peer: SocketAddr,
    /// The connection comes from a local pooler.
    pub(super) is_pooled: bool,
    /// The peer is in `proxy.trusted_proxies` and has not sent its PROXY header yet.
    pub(super) owes_header: bool,
    stream: TcpStream,
    kept: Vec<u8>,
}

impl Client {
    pub(super) fn new(stream: TcpStream, peer: SocketAddr, shared: &Shared) -> Self {
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        let is_pooled = stream
            .local_addr()
            .is_ok_and(|here| here.ip().to_canonical() == POOLED);
        let mut trusted = shared.limits.trusted_proxies.iter();
        Self {
            origin: Some(match is_pooled {
                true => (POOLED, peer.port()).into(),
                false => peer,
            }),
            peer,
            is_pooled,
            owes_header: !is_pooled && trusted.any(|network| network.contains(&peer.ip())),
            stream,
            kept: Vec::new(),
        }
    }

    /// The address that identifies connections of the same client.
    pub(super) fn address(&self) -> IpAddr {
        self.origin.unwrap_or(self.peer).ip()
    }

    /// Consumes a PROXY header, if any, and takes the client's address from it. Returns true while
    /// the header is incomplete.
    fn awaits_introduction(&mut self) -> Result<bool, Unread> {
        if !proxy_header::is_header(&self.kept) {
            return Ok(false);
        }
        if !self.owes_header {
            return Err(Unread::Introduced(self.peer.ip()));
        }
        let Some((client, size)) = proxy_header::read(&self.kept).map_err(Unread::Header)? else {
            return Ok(true);
        };
        self.owes_header = false;
        // A client on the load balancer's own host is not on this one.
        let is_here = self.peer.ip().is_loopback();
        let client = client.filter(|client| is_here || !client.ip().to_canonical().is_loopback());
        self.origin = client.or(self.origin);
        self.forget(size);
        Ok(false)
    }

    /// The bytes that the client has sent and no server has dealt with.
    pub(super) fn kept(&self) -> &[u8] {
        &self.kept
    }

    /// Drops bytes that have been dealt with.
    pub(super) fn forget(&mut self, bytes: usize) {
        self.kept.drain(..bytes.min(self.kept.len()));
    }

    /// Drops the first packet, whatever it is.
    pub(super) fn forget_first_packet(&mut self) {
        if let Ok(Some((_, size))) = parse_first_packet(&self.kept) {
            self.forget(size);
        }
    }

    pub(super) fn into_stream(self) -> TcpStream {
        self.stream
    }

    /// Reads until the first packet is complete.
    pub(super) async fn first_packet(
        &mut self,
        limit: Duration,
    ) -> Result<(FirstPacket, usize), Unread> {
        let deadline = Instant::now() + limit;
        loop {
            if !self.awaits_introduction()?
                && let Some(found) = parse_first_packet(&self.kept)?
            {
                return Ok(found);
            }
            match timeout_at(deadline, self.read_more()).await {
                Ok(Ok(_)) => {}
                Ok(Err(_)) => return Err(Unread::Closed),
                Err(_) => return Err(Unread::Late(limit)),
            }
        }
    }

    /// Reads more bytes into the buffer, up to the size of the longest first packet. Cancel safe.
    /// End of stream is an error, since no client half-closes before it is served.
    pub(super) async fn read_more(&mut self) -> io::Result<usize> {
        let room = FIRST_BYTES_MAX
            .saturating_sub(self.kept.len())
            .min(READ_BYTES);
        if room == 0 {
            // The client may go on once it has a server. Until then the kernel holds its bytes.
            return std::future::pending().await;
        }
        loop {
            self.stream.readable().await?;
            let mut buffer = [0; READ_BYTES];
            match self.stream.try_read(&mut buffer[..room]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    self.kept.extend_from_slice(&buffer[..count]);
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Forwards a server's response before the session is established.
    pub(super) async fn answer(
        &self,
        bytes: &[u8],
        pass: &Pass,
        limits: &Limits,
    ) -> Result<(), End> {
        let writing = write_all(&self.stream, bytes, || pass.may_pass());
        match tokio::time::timeout(limits.answer_timeout, writing).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(End::Gone),
        }
    }

    /// Sends a message of the proxy's own.
    pub(super) async fn say(&self, bytes: &[u8], limit: Duration) -> io::Result<()> {
        match tokio::time::timeout(limit, write_all(&self.stream, bytes, || true)).await {
            Ok(said) => said,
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
            return Err(io::Error::other("the gate is shut"));
        }
        match stream.try_write(bytes) {
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
