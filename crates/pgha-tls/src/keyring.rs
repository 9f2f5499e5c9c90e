//! The keys with which a member authenticates itself and verifies its callers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, Error, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::authority::{Authority, Caller};
use crate::secret::{ClusterSecret, Secrets};
use crate::trust::{Trusted, roots};
use crate::user_ca::{MemberByAuthority, OwnCertificate};
use crate::verify::{AnyCaller, AnyMember, FIXED_VERIFICATION_TIME};
use crate::{Latest, SetupError};

/// The first byte of a TLS connection. gRPC and HTTP without TLS begin with a letter.
const TLS_HANDSHAKE: u8 = 0x16;

/// A member's certificate and its cluster's authorities. Both are derived from the secret, and
/// change when it is rotated at run time.
#[derive(Debug)]
pub struct Keyring {
    name: String,
    keys: Latest<Keys>,
}

/// The TLS configuration derived from one set of secrets.
#[derive(Debug)]
struct Keys {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    accepted: Vec<AcceptedSecret>,
    own_certificate: Option<Arc<OwnCertificate>>,
    /// False once other keys have replaced these.
    is_valid: Arc<AtomicBool>,
}

/// The authorities derived from one secret.
#[derive(Debug)]
struct AcceptedSecret {
    fingerprint: String,
    members: Arc<dyn ClientCertVerifier>,
    operators: Arc<dyn ClientCertVerifier>,
    is_valid: Arc<AtomicBool>,
}

/// An accepted connection and, with TLS, its caller.
#[derive(Debug)]
pub enum AcceptedStream {
    /// Without TLS.
    Open(TcpStream),
    /// With TLS.
    Tls {
        /// The TLS stream.
        stream: Box<TlsStream<TcpStream>>,
        /// Who called.
        caller: Caller,
        /// False once the secret that authenticated the caller is no longer accepted; for an
        /// unauthenticated caller, once the secrets change.
        is_valid: Arc<AtomicBool>,
    },
}

impl Keyring {
    /// Creates the keyring of the member `name`. Without a secret, only the user-supplied
    /// certificate is used.
    pub fn of(
        secrets: Option<&Secrets>,
        name: &str,
        own_certificate: Option<Arc<OwnCertificate>>,
    ) -> Result<Self, SetupError> {
        let keys = Keys::of(secrets, name, own_certificate, &[])?;
        Ok(Self {
            name: name.to_owned(),
            keys: Latest::new(keys),
        })
    }

    /// Replaces the secrets. A caller whose secret is dropped loses its connection: a removed host
    /// would otherwise keep it for as long as it likes.
    pub fn set_secrets(&self, secrets: &Secrets) -> Result<(), SetupError> {
        let before = self.keys.get();
        let own_certificate = before.own_certificate.clone();
        let now = Keys::of(Some(secrets), &self.name, own_certificate, &before.accepted)?;
        let now = Arc::new(now);
        self.keys.set(Arc::clone(&now));
        before.is_valid.store(false, Ordering::Relaxed);
        for dropped in &before.accepted {
            let stays = now
                .accepted
                .iter()
                .any(|kept| kept.fingerprint == dropped.fingerprint);
            dropped.is_valid.store(stays, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Fingerprints that identify the accepted secrets to operators, this member's own first.
    pub fn fingerprints(&self) -> Vec<String> {
        let keys = self.keys.get();
        let fingerprints = keys
            .accepted
            .iter()
            .map(|secret| secret.fingerprint.clone());
        fingerprints.collect()
    }

    /// How this member connects to others.
    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.keys.get().client)
    }

    /// Accepts a new connection, with TLS if the client starts a handshake. The caller must apply a
    /// timeout.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<AcceptedStream> {
        if !begins_with_tls(&stream).await? {
            return Ok(AcceptedStream::Open(stream));
        }
        let keys = self.keys.get();
        let acceptor = TlsAcceptor::from(Arc::clone(&keys.server));
        let stream = Box::new(acceptor.accept(stream).await?);
        let (caller, is_valid) = keys.authenticate(stream.get_ref().1.peer_certificates());
        Ok(AcceptedStream::Tls {
            stream,
            caller,
            is_valid,
        })
    }
}

impl Keys {
    /// Derives the keys. Connections stay valid for secrets that were also accepted `before`.
    fn of(
        secrets: Option<&Secrets>,
        name: &str,
        own_certificate: Option<Arc<OwnCertificate>>,
        before: &[AcceptedSecret],
    ) -> Result<Self, SetupError> {
        let provider = Arc::new(crate::crypto_provider());
        let verifier = |authority: &Authority| -> Result<_, SetupError> {
            let roots = Arc::new(roots(vec![authority.certificate.der().clone()])?);
            let provider = Arc::clone(&provider);
            Ok(WebPkiClientVerifier::builder_with_provider(roots, provider).build()?)
        };
        let (mut accepted, mut members) = (Vec::new(), Vec::new());
        for secret in secrets.into_iter().flat_map(Secrets::all) {
            let fingerprint = secret.fingerprint();
            let known = before.iter().find(|known| known.fingerprint == fingerprint);
            let is_valid = known.map(|known| Arc::clone(&known.is_valid));
            let authority = Authority::for_members(secret)?;
            members.push(authority.certificate.der().clone());
            accepted.push(AcceptedSecret {
                fingerprint,
                members: verifier(&authority)?,
                operators: verifier(&Authority::for_operators(secret)?)?,
                is_valid: is_valid.unwrap_or_else(|| Arc::new(AtomicBool::new(true))),
            });
        }
        // Without a secret, use a throwaway one, whose signatures no member accepts.
        let own = secrets.map_or_else(ClusterSecret::generate, |secrets| secrets.own.clone());
        let authority = Authority::for_members(&own)?;
        if members.is_empty() {
            members.push(authority.certificate.der().clone());
        }
        let own = authority.issue(&Caller::Member(name.to_owned()), None)?;
        let certificate = own.certificate.der().clone();
        let key = || PrivateKeyDer::try_from(own.key.serialize_der());
        let key = || key().map_err(|error| SetupError(error.to_owned()));
        let trusted = own_certificate.as_ref().map(|own| own.trusted().clone());
        let callers = Arc::new(AnyCaller {
            signatures: verifier(&authority)?,
            trusted: trusted.clone(),
        });
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(callers)
            .with_single_cert(vec![certificate.clone()], key()?)?;
        // A resumed session could continue with an identity that has expired meanwhile.
        server.send_tls13_tickets = 0;
        // gRPC libraries refuse a server that does not negotiate `h2`. Callers that offer no ALPN
        // are accepted too.
        server.alpn_protocols = vec![b"h2".to_vec()];
        let mut client = client_config(members, vec![certificate], key()?, trusted)?;
        if let Some(certificate) = &own_certificate {
            certificate.install(&mut server, &mut client, secrets.is_some());
        }
        Ok(Self {
            server: Arc::new(server),
            client: Arc::new(client),
            accepted,
            own_certificate,
            is_valid: Arc::new(AtomicBool::new(true)),
        })
    }

    /// Determines the caller from its certificate, and returns a flag that is true while that stays
    /// valid. The handshake has already proven possession of the key.
    fn authenticate(&self, chain: Option<&[CertificateDer<'_>]>) -> (Caller, Arc<AtomicBool>) {
        // Make unauthenticated callers reconnect when the secret changes: the next one may
        // authenticate them, and members keep a responsive connection.
        let unauthenticated = |why| (Caller::Unauthenticated(why), Arc::clone(&self.is_valid));
        let Some([certificate, rest @ ..]) = chain else {
            return unauthenticated("no identity was provided");
        };
        let check = |verifier: &Arc<dyn ClientCertVerifier>, now| {
            verifier.verify_client_cert(certificate, rest, now)
        };
        let own_certificate = self.own_certificate.as_ref();
        if let Some(caller) = own_certificate.and_then(|own| own.authenticate(chain?)) {
            return (caller, Arc::new(AtomicBool::new(true)));
        }
        let named = Caller::from_certificate(certificate);
        let mut why = "the identity was not issued with this cluster's secret or CA";
        for secret in &self.accepted {
            let is_valid = Arc::clone(&secret.is_valid);
            if check(&secret.members, FIXED_VERIFICATION_TIME).is_ok() {
                return match named {
                    Some(member @ Caller::Member(_)) => (member, is_valid),
                    _ => unauthenticated("the certificate does not identify a member"),
                };
            }
            match check(&secret.operators, UnixTime::now()) {
                Ok(_) => {
                    return match named {
                        Some(person @ Caller::Person { .. }) => (person, is_valid),
                        _ => unauthenticated("the certificate does not identify a user"),
                    };
                }
                Err(error) if has_expired(&error) => {
                    why = "the identity has expired; create a new one with `pgha-ctl identity new`";
                }
                Err(_) => {}
            }
        }
        unauthenticated(why)
    }
}

fn has_expired(error: &Error) -> bool {
    use CertificateError::{Expired, ExpiredContext};
    let Error::InvalidCertificate(error) = error else {
        return false;
    };
    matches!(error, Expired | ExpiredContext { .. })
}

/// Whether the connection starts with a TLS handshake. Waits for the first byte without consuming
/// it.
pub(crate) async fn begins_with_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(first == [TLS_HANDSHAKE])
}

/// A client configuration that presents `chain`, and accepts members signed by `members` or
/// `trusted`.
pub(crate) fn client_config(
    members: Vec<CertificateDer<'static>>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    trusted: Option<Trusted>,
) -> Result<ClientConfig, SetupError> {
    let provider = Arc::new(crate::crypto_provider());
    let roots = Arc::new(roots(members)?);
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider));
    let by_secret: Arc<dyn ServerCertVerifier> = Arc::new(AnyMember(verifier.build()?));
    let verifier = match trusted {
        Some(trust) => Arc::new(MemberByAuthority { trust, by_secret }),
        None => by_secret,
    };
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(chain, key)?;
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config)
}

#[cfg(test)]
pub(crate) mod tests;
