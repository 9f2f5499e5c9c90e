//! Opens connections to members, authenticated as a member, with an identity, or as a local account
//! on the member's host.

use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use parking_lot::RwLock;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{CertificateError, ClientConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Error, Uri};
use tower::Service;
use zeroize::Zeroizing;

use crate::authority::{Authority, Caller, Role, any_member};
use crate::keyring::{Keyring, client_config};
use crate::secret::ClusterSecret;
use crate::tcp::connect_tcp;
use crate::trust::Trust;
use crate::{Latest, SetupError};

/// How this process authenticates on the connections that it opens.
#[derive(Clone, Debug, Default)]
pub enum Dialer {
    /// No authentication.
    #[default]
    Open,
    /// As the local account if the member is on this host; otherwise no authentication.
    Account,
    /// As a member of the cluster.
    Member {
        /// Supplies the current credentials for each connection.
        keyring: Arc<Keyring>,
        /// While true, also connects to members without the secret, because the cluster is still
        /// being closed.
        allow_plaintext: Arc<AtomicBool>,
    },
    /// As a person with an identity.
    Person(Arc<ClientConfig>),
}

impl Dialer {
    /// A dialer that authenticates with `identity`.
    pub fn person(identity: Identity) -> Result<Self, SetupError> {
        Ok(Self::Person(identity.client()?))
    }

    /// Connects immediately.
    pub async fn open(&self, endpoint: &Endpoint) -> Result<Channel, Error> {
        endpoint.connect_with_connector(self.connector()).await
    }

    /// Connects on first use, and again after each failure.
    pub fn open_lazy(&self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self.connector())
    }

    fn connector(&self) -> impl Connect {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let dialer = self.clone();
        tower::service_fn(move |uri: Uri| -> Connecting {
            Box::pin(dialer.clone().connect(tcp.clone(), uri))
        })
    }

    async fn connect(self, tcp: HttpConnector, uri: Uri) -> io::Result<TokioIo<Box<dyn Stream>>> {
        let stream: Box<dyn Stream> = match &self {
            Self::Open => Box::new(connect_tcp(tcp, uri).await?),
            Self::Account => {
                let (host, port) = (uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(0));
                match connect(host, port).await {
                    Some(stream) => Box::new(stream),
                    None => Box::new(connect_tcp(tcp, uri).await?),
                }
            }
            Self::Member {
                keyring,
                allow_plaintext,
            } => match connect_tls(keyring.client(), tcp.clone(), uri.clone()).await? {
                Ok(stream) => Box::new(stream),
                Err(_) if allow_plaintext.load(Ordering::Relaxed) => {
                    Box::new(connect_tcp(tcp, uri).await?)
                }
                Err(error) => return Err(explain_handshake_error(error)),
            },
            Self::Person(config) => {
                let stream = connect_tls(Arc::clone(config), tcp, uri).await?;
                Box::new(stream.map_err(explain_handshake_error)?)
            }
        };
        Ok(TokioIo::new(stream))
    }
}

/// Connects with TLS. The inner error is from the handshake.
async fn connect_tls(
    config: Arc<ClientConfig>,
    tcp: HttpConnector,
    uri: Uri,
) -> io::Result<io::Result<TlsStream<TcpStream>>> {
    let stream = connect_tcp(tcp, uri).await?;
    Ok(TlsConnector::from(config)
        .connect(any_member(), stream)
        .await)
}

/// Turns a handshake error into one that an operator can act on.
fn explain_handshake_error(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    let text = match cause {
        Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => {
            "the remote member has a different cluster secret, or a certificate from a different CA"
        }
        Some(rustls::Error::InvalidMessage(_)) => "the remote member has no cluster secret",
        _ => return error,
    };
    io::Error::new(io::ErrorKind::PermissionDenied, text)
}

type Connecting = Pin<Box<dyn Future<Output = io::Result<TokioIo<Box<dyn Stream>>>> + Send>>;

/// The connector type that tonic expects.
trait Connect:
    Service<Uri, Response = TokioIo<Box<dyn Stream>>, Error = io::Error, Future = Connecting>
    + Send
    + 'static
{
}

impl<S> Connect for S where
    S: Service<Uri, Response = TokioIo<Box<dyn Stream>>, Error = io::Error, Future = Connecting>
        + Send
        + 'static
{
}

/// A connection's byte stream, over any transport.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A process acts as one member or person on all its connections.
static DEFAULT_DIALER: RwLock<Dialer> = RwLock::new(Dialer::Open);

/// Makes this process authenticate with `dialer` on new connections.
pub fn set_default_dialer(dialer: Dialer) {
    *DEFAULT_DIALER.write() = dialer;
}

/// Calls [`Dialer::open`] on this process's default dialer.
pub async fn open(endpoint: &Endpoint) -> Result<Channel, Error> {
    default_dialer().open(endpoint).await
}

/// Calls [`Dialer::open_lazy`] on this process's default dialer.
pub fn open_lazy(endpoint: &Endpoint) -> Channel {
    default_dialer().open_lazy(endpoint)
}

fn default_dialer() -> Dialer {
    DEFAULT_DIALER.read().clone()
}

/// Certificate, key, and the authority by which members are recognised.
#[derive(Debug)]
pub struct Identity {
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
    members: Vec<CertificateDer<'static>>,
}

/// A file does not contain a complete identity.
#[derive(Debug, thiserror::Error)]
#[error(
    "the file must contain a certificate, a private key and a CA certificate; create one with `pgha-ctl identity new`"
)]
pub struct IdentityError;

/// Refuses a name that would not read well in a certificate and on one line.
pub fn check_name(name: &str) -> Result<(), String> {
    const CHARS_MAX: usize = 63;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-+@".contains(c);
    if name.is_empty() || name.len() > CHARS_MAX || !name.chars().all(is_plain) {
        return Err(format!(
            "expected at most {CHARS_MAX} letters, digits, `.`, `_`, `-`, `+` and `@`"
        ));
    }
    Ok(())
}

impl Identity {
    /// Issues an identity for `name`, as PEM. Without an expiry time it is valid for as long as the
    /// secret.
    pub fn issue(
        secret: &ClusterSecret,
        name: &str,
        role: Role,
        expires: Option<SystemTime>,
    ) -> Result<Zeroizing<String>, SetupError> {
        let members = Authority::for_members(secret)?;
        let person = Caller::Person {
            name: name.to_owned(),
            role,
        };
        let issued = Authority::for_operators(secret)?.issue(&person, expires)?;
        let key = Zeroizing::new(issued.key.serialize_pem());
        let parts = [&issued.certificate.pem(), &*key, &members.certificate.pem()];
        Ok(Zeroizing::new(parts.map(String::as_str).concat()))
    }

    /// Reads what [`Self::issue`] has written.
    pub fn parse(text: &str) -> Result<Self, IdentityError> {
        let text = text.as_bytes();
        let certificates = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>();
        let key = PrivateKeyDer::from_pem_slice(text);
        let (Ok(certificates), Ok(key)) = (certificates, key) else {
            return Err(IdentityError);
        };
        let mut certificates = certificates.into_iter();
        let certificate = certificates.next().ok_or(IdentityError)?;
        let members: Vec<_> = certificates.collect();
        if members.is_empty() {
            return Err(IdentityError);
        }
        Ok(Self {
            certificate,
            key,
            members,
        })
    }

    pub(crate) fn client(self) -> Result<Arc<ClientConfig>, SetupError> {
        // A user's own CA may use intermediate certificates.
        let chain = [vec![self.certificate], self.members.clone()].concat();
        let trusted = Arc::new(Latest::new(Trust::of(self.members.clone())?));
        client_config(self.members, chain, self.key, Some(trusted)).map(Arc::new)
    }
}

/// The account at the other end of a connection on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalCaller {
    /// The user id.
    pub uid: u32,
}

/// Listens on a local socket for the member whose gRPC port is `listen`. The socket is abstract: it
/// leaves no file behind when the process exits, and is scoped to the network namespace, like a
/// port.
pub fn listen_locally(listen: SocketAddr) -> io::Result<UnixListener> {
    UnixListener::bind(socket_name(listen))
}

/// Connects to the member at `host:port` if that is this host and the member listens there.
pub(crate) async fn connect(host: &str, port: u16) -> Option<UnixStream> {
    let asked: IpAddr = match host {
        "localhost" => Ipv4Addr::LOCALHOST.into(),
        host => host.trim_matches(['[', ']']).parse().ok()?,
    };
    if !asked.is_loopback() {
        return None;
    }
    let any = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    for address in [asked].into_iter().chain(any) {
        if let Ok(stream) = UnixStream::connect(socket_name((address, port).into())).await {
            return Some(stream);
        }
    }
    None
}

/// The socket's name. The leading zero byte puts it in the abstract namespace.
fn socket_name(listen: SocketAddr) -> String {
    format!("\0pgha/{listen}")
}

impl LocalCaller {
    /// The account that made this connection.
    pub fn of(stream: &UnixStream) -> io::Result<Self> {
        let uid = stream.peer_cred()?.uid();
        Ok(Self { uid })
    }
}
