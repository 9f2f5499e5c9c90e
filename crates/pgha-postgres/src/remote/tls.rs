//! libpq-compatible TLS. It uses OpenSSL, so it supports every key, curve and protocol version that
//! PostgreSQL can serve.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use openssl::asn1::Asn1Object;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::ssl::{
    Ssl, SslContext, SslContextBuilder, SslMethod, SslMode, SslVerifyMode, SslVersion,
};
use openssl::x509::{X509Ref, X509VerifyResult};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_openssl::SslStream;
use tokio_postgres::tls::{self, ChannelBinding, MakeTlsConnect, TlsConnect};
use x509_cert::der::asn1::ContextSpecific;
use x509_cert::der::{Decode as _, SliceReader, TagNumber};
use x509_cert::spki::AlgorithmIdentifierOwned;

/// A TLS connector that by default verifies no certificate. If the server must authenticate, it
/// proves on the same connection that it knows the password (`channel_binding`).
#[derive(Clone)]
pub struct LibpqTls {
    /// If unset, a context is created when a server offers TLS, because OpenSSL's first use takes
    /// 2 MiB of memory.
    context: Option<SslContext>,
    requires_binding: bool,
    checks_name: bool,
}

impl LibpqTls {
    /// With `requires_binding`, a certificate that does not support channel binding is rejected
    /// with a specific error.
    pub(super) const fn new(requires_binding: bool) -> Self {
        Self {
            context: None,
            requires_binding,
            checks_name: false,
        }
    }

    /// Accepts any certificate, like `sslmode=require`. All connections share one context.
    pub fn unverified() -> Result<Self, ErrorStack> {
        Ok(Self {
            context: Some(context()?.build()),
            ..Self::new(false)
        })
    }

    /// Accepts only certificates signed by a CA in `root`, like `sslmode=verify-ca` and
    /// `verify-full`.
    pub fn verifying(root: &Path, checks_name: bool) -> Result<Self, ErrorStack> {
        let mut context = context()?;
        context.set_verify(SslVerifyMode::PEER);
        match root == Path::new("system") {
            true => context.set_default_verify_paths()?,
            false => context.set_ca_file(root)?,
        }
        Ok(Self {
            context: Some(context.build()),
            requires_binding: false,
            checks_name,
        })
    }

    /// Encrypts a connection to `host`.
    pub async fn connect<S>(&self, host: &str, stream: S) -> io::Result<Stream<S>>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        self.handshake(host)
            .connect(stream)
            .await
            .map_err(io::Error::other)
    }

    pub(super) fn handshake(&self, host: &str) -> Handshake {
        Handshake {
            client: self.clone(),
            host: host.to_owned(),
        }
    }
}

fn context() -> Result<SslContextBuilder, ErrorStack> {
    let mut context = SslContext::builder(SslMethod::tls_client())?;
    context.set_min_proto_version(Some(SslVersion::TLS1_2))?;
    // Without `RELEASE_BUFFERS`, each idle connection would keep 34 KiB.
    context.set_mode(
        SslMode::ACCEPT_MOVING_WRITE_BUFFER
            | SslMode::ENABLE_PARTIAL_WRITE
            | SslMode::RELEASE_BUFFERS,
    );
    // Saves one system call for each record.
    context.set_read_ahead(true);
    Ok(context)
}

/// A connection that is about to be encrypted.
pub struct Handshake {
    client: LibpqTls,
    host: String,
}

impl Handshake {
    fn ssl(&self) -> Result<Ssl, ErrorStack> {
        let mut ssl = match &self.client.context {
            Some(context) => Ssl::new(context)?,
            None => Ssl::new(&context()?.build())?,
        };
        let host = &self.host;
        // SNI does not allow IP addresses (RFC 6066, 3).
        if !host.is_empty() && host.parse::<IpAddr>().is_err() {
            ssl.set_hostname(host)?;
        }
        match host.parse::<IpAddr>() {
            _ if !self.client.checks_name => {}
            Ok(address) => ssl.param_mut().set_ip(address)?,
            Err(_) => ssl.param_mut().set_host(host)?,
        }
        Ok(ssl)
    }
}

impl<S> MakeTlsConnect<S> for LibpqTls
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    type Stream = Stream<S>;
    type TlsConnect = Handshake;
    type Error = !;

    fn make_tls_connect(&mut self, host: &str) -> Result<Handshake, !> {
        Ok(self.handshake(host))
    }
}

impl<S> TlsConnect<S> for Handshake
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    type Stream = Stream<S>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<Stream<S>, Self::Error>> + Send>>;

    fn connect(self, stream: S) -> Self::Future {
        Box::pin(async move {
            let mut stream = SslStream::new(self.ssl()?, stream)?;
            if let Err(error) = Pin::new(&mut stream).connect().await {
                // Only the verify result has the reason why a certificate was rejected.
                let verified = stream.ssl().verify_result();
                let checks = stream.ssl().verify_mode() != SslVerifyMode::NONE;
                return Err(match checks && verified != X509VerifyResult::OK {
                    true => format!(
                        "could not verify the server certificate ({verified}); use a host name \
                         listed in the certificate, and set sslrootcert to its CA certificate file"
                    )
                    .into(),
                    false => error.into(),
                });
            }
            let certificate = stream.ssl().peer_certificate();
            let hash = certificate.map(|certificate| hash(&certificate));
            match hash {
                Some(Err(refusal)) if self.client.requires_binding => Err(refusal.into()),
                hash => Ok(Stream {
                    stream,
                    hash: hash.and_then(Result::ok),
                }),
            }
        })
    }
}

/// An encrypted connection.
pub struct Stream<S> {
    stream: SslStream<S>,
    hash: Option<Vec<u8>>,
}

impl<S> Stream<S> {
    /// The data for SCRAM channel binding, if the server's certificate supports it.
    pub fn certificate_hash(&self) -> Option<&[u8]> {
        self.hash.as_deref()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> tls::TlsStream for Stream<S> {
    fn channel_binding(&self) -> ChannelBinding {
        let hash = self.hash.clone();
        hash.map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// The hash of a server certificate for channel binding, which ties password authentication to one
/// connection (RFC 5929, 4.1 `tls-server-end-point`). PostgreSQL and libpq choose the algorithm
/// from the certificate's signature.
pub(super) fn hash(certificate: &X509Ref) -> Result<Vec<u8>, String> {
    let digest = match digest(certificate) {
        Some(Nid::MD5 | Nid::SHA1) => Some(MessageDigest::sha256()),
        Some(other) => MessageDigest::from_nid(other),
        None => None,
    };
    let hash = digest.and_then(|digest| certificate.digest(digest).ok());
    hash.map(|hash| hash.to_vec()).ok_or_else(|| {
        let algorithm = certificate.signature_algorithm().object().to_string();
        format!(
            "the certificate is signed with {algorithm}, for which PostgreSQL does not support \
             channel binding; have it signed with an RSA or ECDSA key"
        )
    })
}

/// The digest that the signature is made with.
fn digest(certificate: &X509Ref) -> Option<Nid> {
    let algorithm = certificate.signature_algorithm().object().nid();
    if algorithm == Nid::RSASSAPSS {
        return digest_of_pss(&certificate.to_der().ok()?);
    }
    let digest = algorithm.signature_algorithms()?.digest;
    (digest != Nid::UNDEF).then_some(digest)
}

/// Reads the digest from the RSA-PSS algorithm parameters (RFC 4055, 3.1).
fn digest_of_pss(certificate: &[u8]) -> Option<Nid> {
    let certificate = x509_cert::Certificate::from_der(certificate).ok()?;
    let Some(parameters) = &certificate.signature_algorithm().parameters else {
        return Some(Nid::SHA1);
    };
    let mut reader = SliceReader::new(parameters.value()).ok()?;
    let digest: Option<ContextSpecific<AlgorithmIdentifierOwned>> =
        ContextSpecific::decode_explicit(&mut reader, TagNumber(0)).ok()?;
    let Some(digest) = digest else {
        return Some(Nid::SHA1);
    };
    let digest = Asn1Object::from_str(&digest.value.oid.to_string()).ok()?;
    Some(digest.nid())
}
