//! Accepts connections and authenticates the caller before they are served.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use nix::unistd::{Uid, User, geteuid};
use parking_lot::Mutex;
use pgha_runtime::socket_owner::socket_owner;
use pgha_tls::{AcceptedStream, Caller, LocalCaller, ProvenNames, Role, listen_locally};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::transport::server::Connected;

use super::{Access, Sender};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay after a failed accept, which means that the process or system is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const NO_IDENTITY: Caller = Caller::Unauthenticated("none was given");
/// Connection limit across all hosts.
const MAX_CONNECTIONS: usize = 512;
/// Connection limit per host: enough for 25 members starting together on one host, plus operators.
const MAX_CONNECTIONS_PER_HOST: usize = 128;

/// Queue of accepted connections for a gRPC server.
pub(crate) type ConnectionQueue = mpsc::Sender<io::Result<IncomingConnection>>;

/// Accepts connections on the gRPC port. Members' connections go to `members`, the rest to
/// `others`. Handshakes run on `core` to keep them off the thread that answers lease renewals.
pub async fn accept_connections(
    listener: TcpListener,
    access: Arc<Access>,
    core: Handle,
    members: ConnectionQueue,
    others: ConnectionQueue,
) {
    let limits = Arc::new(ConnectionLimits::default());
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "could not accept a connection on the gRPC port");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        // A failure only costs latency: a renewal is one small packet.
        let _ = stream.set_nodelay(true);
        let is_trusted = access.trusts(&stream, address);
        if is_trusted && !access.has_secret() {
            let sender = Sender::new(NO_IDENTITY, Some(address), is_trusted);
            let _ = members
                .send(Ok(IncomingConnection::uncounted(stream, sender)))
                .await;
        } else if let Some(permit) = limits.try_acquire(address.ip()) {
            let access = Arc::clone(&access);
            let (members, others) = (members.clone(), others.clone());
            core.spawn(async move {
                let handshake = access.handshake(stream, address, is_trusted, permit);
                match timeout(HANDSHAKE_TIMEOUT, handshake).await {
                    Ok(Ok((link, true))) => drop(members.send(Ok(link)).await),
                    Ok(Ok((link, false))) => drop(others.send(Ok(link)).await),
                    Ok(Err(error)) => tracing::debug!(%address, %error, "handshake failed"),
                    Err(_) => tracing::debug!(%address, "handshake timed out"),
                }
            });
        }
    }
}

impl Sender {
    /// `address` is `None` for a local connection. A trusted one needs no credentials.
    fn new(caller: Caller, address: Option<SocketAddr>, is_trusted: bool) -> Self {
        let address = address.map(|address| address.ip().to_canonical().to_string());
        Self {
            is_unrestricted: is_trusted && matches!(caller, Caller::Unauthenticated(_)),
            caller,
            address: address.unwrap_or_default(),
            names: ProvenNames::default(),
        }
    }
}

impl Access {
    /// Whether this connection needs no credentials.
    fn trusts(&self, stream: &TcpStream, peer: SocketAddr) -> bool {
        let owner = || socket_owner(peer, stream.local_addr().ok()?);
        !self.requires_secret() && (self.admits_any_host || owner().is_some_and(is_local_admin))
    }

    /// Performs the handshake. Returns the connection and whether the caller may be a member.
    async fn handshake(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        is_trusted: bool,
        permit: ConnectionPermit,
    ) -> io::Result<(IncomingConnection, bool)> {
        let keyring = self.keyring.as_ref();
        let accepted = match keyring {
            Some(keyring) => keyring.accept(stream).await?,
            None => AcceptedStream::Open(stream),
        };
        let (stream, sender, may_be_member, is_valid): (Box<dyn Stream>, _, _, _) = match accepted {
            AcceptedStream::Open(stream) => {
                let sender = Sender::new(NO_IDENTITY, Some(address), is_trusted);
                // Members keep connections for days. Those opened before the cluster was closed
                // must not continue without TLS.
                let is_valid = is_trusted.then(|| Arc::clone(&self.is_secret_optional));
                (Box::new(stream), sender, is_trusted, is_valid)
            }
            AcceptedStream::Tls {
                stream,
                caller,
                is_valid,
            } => {
                let is_member = matches!(caller, Caller::Member(_));
                let sender = Sender {
                    names: ProvenNames::of_caller(&stream),
                    ..Sender::new(caller, Some(address), is_trusted)
                };
                (Box::new(stream), sender, is_member, Some(is_valid))
            }
        };
        let link = IncomingConnection {
            stream,
            sender,
            is_valid,
            _permit: (!may_be_member).then_some(permit),
        };
        Ok((link, may_be_member))
    }
}

/// Accepts connections from local accounts, which need no identity. Only needed if there is a
/// secret.
pub async fn accept_local_connections(
    listen: SocketAddr,
    access: Arc<Access>,
    queue: ConnectionQueue,
) {
    if !access.has_secret() {
        return;
    }
    let listener = match listen_locally(listen) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::warn!(%error, "could not listen on the local socket: pgha-ctl will need an identity even on this host");
            return;
        }
    };
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let account = LocalCaller::of(&stream).map(|caller| Uid::from_raw(caller.uid));
        let caller = match account {
            Ok(uid) if is_local_admin(uid) => Caller::Person {
                name: user_name(uid),
                role: Role::Admin,
            },
            _ => {
                Caller::Unauthenticated("this OS user is neither root nor the user that runs pgha")
            }
        };
        let sender = Sender::new(caller, None, access.is_open());
        let _ = queue
            .send(Ok(IncomingConnection::uncounted(stream, sender)))
            .await;
    }
}

fn is_local_admin(uid: Uid) -> bool {
    uid.is_root() || uid == geteuid()
}

fn user_name(uid: Uid) -> String {
    let user = User::from_uid(uid).ok().flatten();
    user.map_or_else(|| format!("user {uid}"), |user| user.name)
}

/// The underlying byte stream of a connection.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection as tonic serves it.
pub struct IncomingConnection {
    stream: Box<dyn Stream>,
    sender: Sender,
    /// The connection is aborted once this is false.
    is_valid: Option<Arc<AtomicBool>>,
    /// Counts the connection against the limits until it closes.
    _permit: Option<ConnectionPermit>,
}

impl IncomingConnection {
    fn uncounted(stream: impl Stream + 'static, sender: Sender) -> Self {
        Self {
            stream: Box::new(stream),
            sender,
            is_valid: None,
            _permit: None,
        }
    }

    fn check(&self) -> io::Result<()> {
        let is_valid = self.is_valid.as_ref();
        if is_valid.is_none_or(|is_valid| is_valid.load(Ordering::Relaxed)) {
            return Ok(());
        }
        Err(io::ErrorKind::ConnectionAborted.into())
    }
}

impl Connected for IncomingConnection {
    type ConnectInfo = Sender;

    fn connect_info(&self) -> Sender {
        self.sender.clone()
    }
}

impl AsyncRead for IncomingConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for IncomingConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// The number of connections per host.
#[derive(Debug, Default)]
pub(super) struct ConnectionLimits(Mutex<HashMap<IpAddr, usize>>);

/// One connection counted against the limits. Dropping it frees the slot.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    host: IpAddr,
    limits: Arc<ConnectionLimits>,
}

impl ConnectionLimits {
    /// Takes a permit, or returns `None` at a limit. Existing connections are unaffected.
    pub(super) fn try_acquire(self: &Arc<Self>, host: IpAddr) -> Option<ConnectionPermit> {
        let mut hosts = self.0.lock();
        let all: usize = hosts.values().sum();
        let here = hosts.get(&host).copied().unwrap_or(0);
        if all >= MAX_CONNECTIONS || here >= MAX_CONNECTIONS_PER_HOST {
            return None;
        }
        hosts.insert(host, here + 1);
        let limits = Arc::clone(self);
        Some(ConnectionPermit { host, limits })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut hosts = self.limits.0.lock();
        if let Some(here) = hosts.get_mut(&self.host) {
            *here -= 1;
            if *here == 0 {
                hosts.remove(&self.host);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_host_cannot_exhaust_the_connection_limit() {
        let limits = Arc::new(ConnectionLimits::default());
        let host = |last| IpAddr::from([10, 0, 0, last]);
        let mut greedy: Vec<ConnectionPermit> =
            std::iter::from_fn(|| limits.try_acquire(host(1))).collect();
        assert_eq!(greedy.len(), MAX_CONNECTIONS_PER_HOST);
        let other = limits.try_acquire(host(2));
        assert!(other.is_some());
        greedy.pop();
        assert!(limits.try_acquire(host(1)).is_some(), "there is room again");
        let crowd: Vec<ConnectionPermit> = (3..=9)
            .flat_map(|last| std::iter::from_fn(move || Some(last)).take(MAX_CONNECTIONS_PER_HOST))
            .filter_map(|last| limits.try_acquire(host(last)))
            .collect();
        assert_eq!(greedy.len() + 1 + crowd.len(), MAX_CONNECTIONS);
        drop((greedy, other, crowd));
        assert!(limits.0.lock().is_empty());
    }
}
