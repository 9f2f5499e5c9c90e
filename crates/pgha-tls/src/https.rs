//! Server-side TLS without client authentication.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::authority::server_certificate;
use crate::certificate::{CertificateFiles, FileError};
use crate::keyring::begins_with_tls;
use crate::{Latest, SetupError};

/// A port's TLS configuration.
#[derive(Clone, Debug)]
pub struct Https(Arc<ServerConfig>);

/// An accepted connection, with or without TLS.
#[derive(Debug)]
pub enum MaybeTls {
    /// The client speaks without TLS.
    Plain(TcpStream),
    /// The handshake is done.
    Tls(Box<TlsStream<TcpStream>>),
}

impl Https {
    /// Serves a certificate that can be replaced at run time.
    pub fn with_certificate(certificate: Arc<impl ResolvesServerCert + 'static>) -> Self {
        let config = ServerConfig::builder_with_provider(Arc::new(crate::crypto_provider()))
            // Health checks of load balancers may not support TLS 1.3.
            .with_protocol_versions(&[&TLS13, &TLS12])
            .expect("the provider has both")
            .with_no_client_auth()
            .with_cert_resolver(certificate);
        Self(Arc::new(config))
    }

    /// Serves a self-signed certificate for `host` that lasts as long as the process.
    pub fn self_signed(host: &str) -> Result<Self, SetupError> {
        let (certificate, key) = server_certificate(host)?;
        let unusable = |error: pem::Error| SetupError(error.to_string());
        let chain = CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(unusable)?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(unusable)?;
        let certified = CertifiedKey::from_der(vec![chain], key, &crate::crypto_provider())?;
        Ok(Self::with_certificate(Arc::new(SingleCertAndKey::from(
            certified,
        ))))
    }

    /// Accepts a new connection, with TLS if the client starts a handshake. The caller must apply a
    /// timeout.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<MaybeTls> {
        if !begins_with_tls(&stream).await? {
            return Ok(MaybeTls::Plain(stream));
        }
        let acceptor = TlsAcceptor::from(Arc::clone(&self.0));
        let stream = acceptor.accept(stream).await?;
        Ok(MaybeTls::Tls(Box::new(stream)))
    }
}

/// The last valid certificate loaded from a pair of files.
#[derive(Debug)]
pub struct ServerCertificate {
    files: CertificateFiles,
    accepted: Latest<CertifiedKey>,
}

impl ServerCertificate {
    /// Reads the files.
    pub fn read(files: CertificateFiles) -> Result<Self, FileError> {
        let accepted = Latest::new(files.read()?);
        Ok(Self { files, accepted })
    }

    /// Reloads the files for new connections. If they are invalid, the previous certificate stays.
    pub fn reload(&self) -> Result<(), FileError> {
        self.accepted.set(self.files.read()?);
        Ok(())
    }
}

impl ResolvesServerCert for ServerCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.accepted.get())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use rustls::pki_types::ServerName;
    use rustls::{ClientConfig, RootCertStore};
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::test_authority::TestAuthority;

    /// Whether a client that trusts the authority's root accepts the server as `name`.
    async fn is_valid_for(https: &Https, authority: &TestAuthority, name: &str) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let mut roots = RootCertStore::empty();
        roots.add(authority.root.der().clone()).expect("a root");
        let config = ClientConfig::builder_with_provider(Arc::new(crate::crypto_provider()))
            .with_protocol_versions(&[&TLS12])
            .expect("offered")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from(name.to_owned()).expect("a name");
        let connects = async {
            let stream = TcpStream::connect(address).await.expect("connected");
            let connector = TlsConnector::from(Arc::new(config));
            connector.connect(name, stream).await.is_ok()
        };
        let answers = async {
            let (stream, _) = listener.accept().await.expect("accepted");
            https.accept(stream).await.is_ok()
        };
        let (is_taken, is_answered) = tokio::join!(connects, answers);
        is_taken && is_answered
    }

    #[tokio::test]
    async fn renewed_certificate_is_served_without_a_restart() {
        let directory = tempfile::tempdir().expect("a directory");
        let authority = TestAuthority::new();
        let before = authority.write(directory.path(), "before.example");
        let after = authority.write(directory.path(), "after.example");
        let served = CertificateFiles {
            certificate: directory.path().join("tls.crt"),
            key: directory.path().join("tls.key"),
        };
        let renew = |certificate: &Path, key: &Path| {
            fs::copy(certificate, &served.certificate).expect("copied");
            fs::copy(key, &served.key).expect("copied");
        };
        renew(&before.certificate, &before.key);
        let certificate = ServerCertificate::read(served.clone()).expect("read");
        let certificate = Arc::new(certificate);
        let https = Https::with_certificate(Arc::clone(&certificate));
        assert!(is_valid_for(&https, &authority, "before.example").await);
        renew(&after.certificate, &before.key);
        certificate.reload().expect_err("they do not fit");
        assert!(is_valid_for(&https, &authority, "before.example").await);
        renew(&after.certificate, &after.key);
        certificate.reload().expect("they fit");
        assert!(is_valid_for(&https, &authority, "after.example").await);
        assert!(!is_valid_for(&https, &authority, "before.example").await);
    }

    #[tokio::test]
    async fn plaintext_client_is_detected_by_its_first_byte() {
        let https = Https::self_signed("10.0.0.1").expect("made");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let mut client = TcpStream::connect(address).await.expect("connected");
        client.write_all(b"GET / HTTP/1.1").await.expect("written");
        let (stream, _) = listener.accept().await.expect("accepted");
        let answered = https.accept(stream).await.expect("answered");
        assert!(matches!(answered, MaybeTls::Plain(_)), "{answered:?}");
    }
}
