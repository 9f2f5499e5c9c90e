//! Hands clients to this host's PostgreSQL. [`pgha_board::offer`] describes the exchange.

use std::io::{self, IoSlice, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::Path;
use std::sync::Arc;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use pgha_board::gate::Client;
use pgha_board::offer::{ANSWERED, DECLINED, Offer};
use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};

use crate::protocol::{FIRST_BYTES_MAX, SSL_REQUEST_PACKET, parse_first_packet};

/// The inbox of one running postmaster.
#[derive(Clone, Debug)]
pub struct Postmaster(Arc<UnixDatagram>);

impl PartialEq for Postmaster {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Postmaster {}

impl Postmaster {
    /// Connects to the inbox at `path`. Later offers do not touch the file system.
    pub fn connect(path: &Path) -> io::Result<Self> {
        let inbox = UnixDatagram::unbound()?;
        inbox.connect(path)?;
        inbox.set_nonblocking(true)?;
        Ok(Self(Arc::new(inbox)))
    }

    /// Proves that a backend's `recv` and `send` pass through pgha's library: only there can a
    /// request come from the ticket, and its answer go back to it. Waits while PostgreSQL starts.
    pub async fn test_login(&self) -> io::Result<()> {
        let (socket, _other_end) = UnixStream::pair()?;
        let offer = Offer::new(Client::Sidecar, (Ipv4Addr::LOCALHOST, 0).into());
        let mut ticket = self
            .offer(socket.as_fd(), offer, &SSL_REQUEST_PACKET)
            .await?;
        // PostgreSQL never encrypts a Unix socket.
        match ticket.report().await {
            Some(DECLINED) => Ok(()),
            _ => Err(io::Error::other("no backend answered")),
        }
    }

    /// Offers the postmaster a client that has sent `first_bytes`.
    pub(crate) async fn offer(
        &self,
        socket: BorrowedFd<'_>,
        offer: Offer,
        first_bytes: &[u8],
    ) -> io::Result<Ticket> {
        let (mut ticket, backends_end) = UnixStream::pair()?;
        ticket.set_nonblocking(true)?;
        ticket.write_all(first_bytes)?;
        let fds = [socket.as_raw_fd(), backends_end.as_raw_fd()];
        let send = || {
            let (parts, rights) = ([IoSlice::new(&offer.0)], [ControlMessage::ScmRights(&fds)]);
            Ok(sendmsg::<()>(
                self.0.as_raw_fd(),
                &parts,
                &rights,
                MsgFlags::MSG_NOSIGNAL,
                None,
            )?)
        };
        // Each worker has its own event loop, and the inbox may hold as few as 10 offers.
        let inbox = tokio::net::UnixDatagram::from_std(self.0.try_clone()?)?;
        inbox.async_io(Interest::WRITABLE, send).await?;
        Ok(Ticket(ticket.try_into()?))
    }
}

/// The port's line to the backend of an offered client.
pub(crate) struct Ticket(tokio::net::UnixStream);

impl Ticket {
    /// The backend's next report, or `None` once it has exited. Cancel safe.
    pub(crate) async fn report(&mut self) -> Option<u8> {
        self.0.read_u8().await.ok()
    }

    /// Passes on the packet that follows a declined request for encryption.
    pub(crate) async fn send(&mut self, packet: &[u8]) -> io::Result<()> {
        self.0.write_all(packet).await
    }

    /// Reads the cancel request that the backend has announced.
    pub(crate) async fn cancel_request(&mut self) -> Option<Vec<u8>> {
        let mut request = Vec::new();
        while parse_first_packet(&request).ok()?.is_none() {
            let mut limited = (&mut self.0).take(FIRST_BYTES_MAX as u64);
            limited
                .read_buf(&mut request)
                .await
                .ok()
                .filter(|count| *count > 0)?;
        }
        Some(request)
    }

    /// Takes the client back. Returns false if the backend has already answered it. No further
    /// report arrives either way.
    pub(crate) fn withdraw(&self) -> bool {
        let (socket, mut report) = (SockRef::from(&self.0), [0]);
        let _ = socket.shutdown(Shutdown::Read);
        let _ = (&*socket).read(&mut report);
        report != [ANSWERED]
    }

    /// Asks the kernel, as the event loop may not have seen the backend's exit yet.
    pub(crate) fn has_exited(&self) -> bool {
        let mut ticket = [PollFd::new(self.0.as_fd(), PollFlags::empty())];
        poll(&mut ticket, PollTimeout::ZERO).is_ok_and(|hung_up| hung_up > 0)
    }
}
