//! Passes the listening sockets to a new proxy process, while the old one serves its sessions on.
//!
//! Later releases must keep the exchange: the new process connects to an abstract Unix socket, gets
//! one message with the descriptors and their NUL-terminated names, and confirms with one byte.

use std::io::{self, IoSlice, IoSliceMut, Write as _};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixDatagram, UnixListener, UnixStream};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, getsockopt, recvmsg, sendmsg,
};
use tokio::io::{AsyncReadExt as _, Interest};
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Linux passes no more descriptors in one message.
const DESCRIPTORS_MAX: usize = 253;
const MESSAGE_BYTES_MAX: usize = 16 << 10;
/// The name of each socket that leads to a [`CancelRelay`].
const CANCEL: &str = "cancel";

/// The sockets that outlive a process.
#[derive(Default)]
pub struct Listeners {
    inherited: Vec<(String, OwnedFd)>,
    /// Copies of those in use.
    open: Vec<(String, OwnedFd)>,
    predecessor: Option<UnixStream>,
}

fn control_address(port: SocketAddr) -> io::Result<net::SocketAddr> {
    net::SocketAddr::from_abstract_name(format!("pgha proxy {port}"))
}

impl Listeners {
    /// Gets the sockets of the proxy that listens on `port`, if one does.
    pub fn inherit(port: SocketAddr) -> anyhow::Result<Self> {
        let predecessor = match UnixStream::connect_addr(&control_address(port)?) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return Ok(Self::default());
            }
            connected => connected?,
        };
        check_user(&predecessor)?;
        predecessor.set_read_timeout(Some(TIMEOUT))?;
        let (names, sockets) = receive(&predecessor).context("it does not respond")?;
        let names = str::from_utf8(&names)?.split('\0').map(str::to_owned);
        Ok(Self {
            inherited: names.zip(sockets).collect(),
            open: Vec::new(),
            predecessor: Some(predecessor),
        })
    }

    /// Returns the inherited socket of that name, or else a new one.
    pub fn get_or_bind<T: From<OwnedFd> + AsFd, E: From<io::Error>>(
        &mut self,
        name: &str,
        bind: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let socket = match self.inherited.iter().position(|it| it.0 == name) {
            Some(index) => self.inherited.swap_remove(index).1.into(),
            None => bind()?,
        };
        self.open
            .push((name.to_owned(), socket.as_fd().try_clone_to_owned()?));
        Ok(socket)
    }

    pub fn tcp(&mut self, address: SocketAddr) -> io::Result<tokio::net::TcpListener> {
        self.get_or_bind(&address.to_string(), || pgha_proxy::listen(address))?
            .try_into()
    }

    /// The socket for [`Self::hand_over`].
    pub fn control(&mut self, port: SocketAddr) -> io::Result<tokio::net::UnixListener> {
        let listener = self.get_or_bind("control", || {
            UnixListener::bind_addr(&control_address(port)?)
        })?;
        listener.set_nonblocking(true)?;
        listener.try_into()
    }

    pub(crate) fn cancel_relay(&mut self) -> io::Result<CancelRelay> {
        let inherited = self
            .inherited
            .extract_if(.., |it| it.0 == CANCEL)
            .map(|it| it.1);
        let is_running = |it: &OwnedFd| {
            send(it, &[], &[])
                .map_or_else(|error| error.kind() == io::ErrorKind::WouldBlock, |()| true)
        };
        let predecessors: Vec<_> = inherited.filter(is_running).collect();
        let (sender, receiver) = UnixDatagram::pair()?;
        receiver.set_nonblocking(true)?;
        for socket in predecessors.iter().chain([&sender.into()]) {
            self.open.push((CANCEL.to_owned(), socket.try_clone()?));
        }
        Ok(CancelRelay {
            predecessors,
            receiver: receiver.try_into()?,
        })
    }

    /// Tells the old process to stop accepting. Until now, an error leaves it unaffected.
    pub fn confirm(&mut self) -> io::Result<()> {
        self.inherited.clear();
        self.predecessor
            .take()
            .map_or(Ok(()), |mut it| it.write_all(&[1]))
    }

    /// Returns once a new process has taken over.
    pub async fn hand_over(self, control: tokio::net::UnixListener) {
        while let Err(error) = self.offer(&control).await {
            tracing::warn!("a new process could not take over: {error:#}");
            sleep(RETRY_DELAY).await;
        }
    }

    async fn offer(&self, control: &tokio::net::UnixListener) -> anyhow::Result<()> {
        let (mut successor, _) = control.accept().await?;
        check_user(&successor)?;
        let (names, sockets): (String, Vec<_>) = self
            .open
            .iter()
            .map(|(name, socket)| (format!("{name}\0"), socket.as_raw_fd()))
            .unzip();
        send(&successor, names.as_bytes(), &sockets)?;
        timeout(TIMEOUT, successor.read_u8())
            .await?
            .context("it has exited")?;
        Ok(())
    }
}

/// Cancel requests reach the newest process, also those for the sessions of its predecessors.
pub(crate) struct CancelRelay {
    predecessors: Vec<OwnedFd>,
    receiver: tokio::net::UnixDatagram,
}

impl CancelRelay {
    /// Includes the client's connection: its end tells the client that the request was delivered.
    pub(crate) fn forward(&self, key: &[u8], client: &impl AsFd) {
        for predecessor in &self.predecessors {
            // It may have exited.
            let _ = send(predecessor, key, &[client.as_fd().as_raw_fd()]);
        }
    }

    pub(crate) async fn next(&self) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
        self.receiver
            .async_io(Interest::READABLE, || receive(&self.receiver))
            .await
    }
}

/// Whichever process has the sockets gets the clients' passwords.
fn check_user(socket: &impl AsFd) -> anyhow::Result<()> {
    let (own, peer) = (
        nix::unistd::geteuid().as_raw(),
        getsockopt(socket, PeerCredentials)?.uid(),
    );
    ensure!(
        own == peer,
        "it runs as user {peer}, and this process as user {own}: run both as the same user"
    );
    Ok(())
}

fn send(to: &impl AsFd, bytes: &[u8], descriptors: &[RawFd]) -> io::Result<()> {
    let rights = [ControlMessage::ScmRights(descriptors)];
    sendmsg::<()>(
        to.as_fd().as_raw_fd(),
        &[IoSlice::new(bytes)],
        &rights,
        MsgFlags::MSG_DONTWAIT,
        None,
    )?;
    Ok(())
}

#[allow(unsafe_code)]
fn receive(from: &impl AsFd) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
    let (mut bytes, mut space) = (
        vec![0; MESSAGE_BYTES_MAX],
        nix::cmsg_space!([RawFd; DESCRIPTORS_MAX]),
    );
    let mut buffers = [IoSliceMut::new(&mut bytes)];
    let message = recvmsg::<()>(
        from.as_fd().as_raw_fd(),
        &mut buffers,
        Some(&mut space),
        MsgFlags::MSG_CMSG_CLOEXEC,
    )?;
    let (length, mut descriptors) = (message.bytes, Vec::new());
    for part in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(received) = part {
            // SAFETY: the kernel has just opened these descriptors, and nothing else owns them.
            descriptors.extend(
                received
                    .into_iter()
                    .map(|it| unsafe { OwnedFd::from_raw_fd(it) }),
            );
        }
    }
    bytes.truncate(length);
    Ok((bytes, descriptors))
}
