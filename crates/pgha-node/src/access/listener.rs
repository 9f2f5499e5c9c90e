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
use pgha_tls::{Caller, Greeted, LocalCaller, ProvenNames, Role, listen_locally};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::transport::server::Connected;

use super::{Access, Sender};

const HANDSHAKE_MAX: Duration = Duration::from_secs(3);
/// Delay after a failed accept, which means that the process or system is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const NO_IDENTITY: Caller = Caller::Stranger("none was given");
/// Connection limit across all hosts.
const ALL_MAX: usize = 512;
/// Connection limit per host: enough for 25 members starting together on one host, plus operators.
const HOST_MAX: usize = 128;

/// Queue of accepted connections for a gRPC server.
pub(crate) type Served = mpsc::Sender<io::Result<Link>>;

/// Accepts connections on the gRPC port. Members' connections go to `members`, the rest to
/// `others`. Handshakes run on `main` to keep them off the thread that answers lease renewals.
pub async fn take(
    listener: TcpListener,
    access: Arc<Access>,
    main: Handle,
    members: Served,
    others: Served,
) {
    let limits = Arc::new(Limits::default());
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "the gRPC port accepts no connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        // A failure only costs latency: a renewal is one small packet.
        let _ = stream.set_nodelay(true);
        if !access.has_secret() {
            let sender = access.sender(NO_IDENTITY, Some(address));
            let _ = members.send(Ok(Link::uncounted(stream, sender))).await;
        } else if let Some(place) = limits.enter(address.ip()) {
            let access = Arc::clone(&access);
            let (members, others) = (members.clone(), others.clone());
            main.spawn(async move {
                let greeting = access.greet(stream, address, place);
                match timeout(HANDSHAKE_MAX, greeting).await {
                    Ok(Ok((link, true))) => drop(members.send(Ok(link)).await),
                    Ok(Ok((link, false))) => drop(others.send(Ok(link)).await),
                    Ok(Err(error)) => tracing::debug!(%address, %error, "no handshake"),
                    Err(_) => tracing::debug!(%address, "the handshake takes too long"),
                }
            });
        }
    }
}

impl Access {
    /// Builds the sender for a connection. `address` is `None` for a local connection.
    fn sender(&self, caller: Caller, address: Option<SocketAddr>) -> Sender {
        let proved_nothing = matches!(caller, Caller::Stranger(_));
        let address = address.map(|address| address.ip().to_canonical().to_string());
        Sender {
            caller,
            address: address.unwrap_or_default(),
            is_let_in: proved_nothing && self.is_open(),
            names: ProvenNames::default(),
        }
    }

    /// Performs the handshake. Returns the connection and whether the caller may be a member.
    async fn greet(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        place: Place,
    ) -> io::Result<(Link, bool)> {
        let keyring = self.keyring.as_ref();
        let greeted = match keyring {
            Some(keyring) => keyring.greet(stream).await?,
            None => Greeted::Open(stream),
        };
        let (stream, sender, may_be_member, stands): (Box<dyn Stream>, _, _, _) = match greeted {
            Greeted::Open(stream) => {
                let sender = self.sender(NO_IDENTITY, Some(address));
                // Members keep connections for days. Those opened before the cluster was closed
                // must not continue without TLS.
                let stands = sender.is_let_in.then(|| Arc::clone(&self.is_open));
                let may_be_member = sender.is_let_in;
                (Box::new(stream), sender, may_be_member, stands)
            }
            Greeted::Tls {
                stream,
                caller,
                stands,
            } => {
                let is_member = matches!(caller, Caller::Member(_));
                let sender = Sender {
                    names: ProvenNames::of_caller(&stream),
                    ..self.sender(caller, Some(address))
                };
                (Box::new(stream), sender, is_member, Some(stands))
            }
        };
        let link = Link {
            stream,
            sender,
            stands,
            _place: (!may_be_member).then_some(place),
        };
        Ok((link, may_be_member))
    }
}

/// Accepts connections from local accounts, which need no identity. Only needed if there is a
/// secret.
pub async fn serve_this_host(listen: SocketAddr, access: Arc<Access>, served: Served) {
    if !access.has_secret() {
        return;
    }
    let listener = match listen_locally(listen) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::warn!(%error, "pgha-ctl needs an identity on this host, too");
            return;
        }
    };
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let account = LocalCaller::of(&stream).map(|caller| Uid::from_raw(caller.uid));
        let caller = match account {
            Ok(uid) if uid.is_root() || uid == geteuid() => Caller::Person {
                name: name_of(uid),
                role: Role::Admin,
            },
            _ => Caller::Stranger("this account is neither root nor the one that runs pgha"),
        };
        let sender = access.sender(caller, None);
        let _ = served.send(Ok(Link::uncounted(stream, sender))).await;
    }
}

fn name_of(uid: Uid) -> String {
    let user = User::from_uid(uid).ok().flatten();
    user.map_or_else(|| format!("user {uid}"), |user| user.name)
}

/// The underlying byte stream of a connection.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection as tonic serves it.
pub struct Link {
    stream: Box<dyn Stream>,
    sender: Sender,
    /// The connection is aborted once this is false.
    stands: Option<Arc<AtomicBool>>,
    /// Counts the connection against the limits until it closes.
    _place: Option<Place>,
}

impl Link {
    fn uncounted(stream: impl Stream + 'static, sender: Sender) -> Self {
        Self {
            stream: Box::new(stream),
            sender,
            stands: None,
            _place: None,
        }
    }

    fn check(&self) -> io::Result<()> {
        let stands = self.stands.as_ref();
        if stands.is_none_or(|stands| stands.load(Ordering::Relaxed)) {
            return Ok(());
        }
        Err(io::ErrorKind::ConnectionAborted.into())
    }
}

impl Connected for Link {
    type ConnectInfo = Sender;

    fn connect_info(&self) -> Sender {
        self.sender.clone()
    }
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Link {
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
pub(super) struct Limits(Mutex<HashMap<IpAddr, usize>>);

/// One connection counted against the limits. Dropping it frees the slot.
#[derive(Debug)]
pub(super) struct Place {
    host: IpAddr,
    limits: Arc<Limits>,
}

impl Limits {
    /// Takes a permit, or returns `None` at a limit. Existing connections are unaffected.
    pub(super) fn enter(self: &Arc<Self>, host: IpAddr) -> Option<Place> {
        let mut hosts = self.0.lock();
        let all: usize = hosts.values().sum();
        let here = hosts.get(&host).copied().unwrap_or(0);
        if all >= ALL_MAX || here >= HOST_MAX {
            return None;
        }
        hosts.insert(host, here + 1);
        let limits = Arc::clone(self);
        Some(Place { host, limits })
    }
}

impl Drop for Place {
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
    fn one_host_cannot_take_the_place_of_others() {
        let limits = Arc::new(Limits::default());
        let host = |last| IpAddr::from([10, 0, 0, last]);
        let mut greedy: Vec<Place> = std::iter::from_fn(|| limits.enter(host(1))).collect();
        assert_eq!(greedy.len(), HOST_MAX);
        let other = limits.enter(host(2));
        assert!(other.is_some());
        greedy.pop();
        assert!(limits.enter(host(1)).is_some(), "there is room again");
        let crowd: Vec<Place> = (3..=9)
            .flat_map(|last| std::iter::from_fn(move || Some(last)).take(HOST_MAX))
            .filter_map(|last| limits.enter(host(last)))
            .collect();
        assert_eq!(greedy.len() + 1 + crowd.len(), ALL_MAX);
        drop((greedy, other, crowd));
        assert!(limits.0.lock().is_empty());
    }
}
