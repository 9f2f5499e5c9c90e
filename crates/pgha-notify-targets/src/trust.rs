//! Verifies a server against the user's `ca_file`. Accepts the same as curl's `--cacert`: a root
//! CA, an intermediate CA, or the server's own certificate.

use std::fmt;
use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;
use std::path::Path;

use openssl::error::ErrorStack;
use openssl::ssl::{HandshakeError, SslConnector, SslMethod, SslStream};
use openssl::stack::Stack;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::verify::{X509VerifyFlags, X509VerifyParam};
use openssl::x509::{X509, X509PurposeId, X509StoreContext, X509VerifyResult};
use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport,
    TransportAdapter,
};

/// A TLS connector that trusts the certificates in `ca_file`.
pub(crate) fn connector(ca_file: &Path) -> Result<SslConnector, String> {
    let store = store(ca_file, None)?;
    let connector = || {
        let mut connector = SslConnector::builder(SslMethod::tls_client())?;
        connector.set_cert_store(store);
        Ok(connector.build())
    };
    connector().map_err(|error: ErrorStack| error.to_string())
}

/// Verifies that a server's chain leads to a certificate in `ca_file` and is valid for `host`.
pub(crate) fn check(ca_file: &Path, host: &str, presented: &[Vec<u8>]) -> Result<(), String> {
    let store = store(ca_file, Some(host))?;
    let verdict = || {
        let mut chain = Stack::new()?;
        for certificate in presented {
            chain.push(X509::from_der(certificate)?)?;
        }
        let Some(first) = chain.iter().next().map(ToOwned::to_owned) else {
            return Ok(Some("no certificate was presented".to_owned()));
        };
        let mut context = X509StoreContext::new()?;
        context.init(&store, &first, &chain, |context| {
            let is_good = context.verify_cert()?;
            Ok((!is_good).then(|| context.error().to_string()))
        })
    };
    match verdict() {
        Ok(None) => Ok(()),
        Ok(Some(why)) => Err(format!("could not verify the server certificate: {why}")),
        Err(error) => Err(format!("could not verify the server certificate: {error}")),
    }
}

fn store(ca_file: &Path, host: Option<&str>) -> Result<X509Store, String> {
    let wrong = |why: String| format!("ca_file {}: {why}", ca_file.display());
    let pem = pgha_input::read_text(ca_file, pgha_input::CONFIG_BYTES_MAX);
    let pem = pem.map_err(|error| wrong(error.to_string()))?;
    let trusted = X509::stack_from_pem(pem.as_bytes()).map_err(|error| wrong(error.to_string()))?;
    if trusted.is_empty() {
        return Err(wrong("no PEM certificate found".to_owned()));
    }
    let store = || {
        let mut store = X509StoreBuilder::new()?;
        for certificate in trusted {
            store.add_cert(certificate)?;
        }
        let mut rules = X509VerifyParam::new()?;
        rules.set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
        rules.set_purpose(X509PurposeId::SSL_SERVER)?;
        match host.map(|host| (host, host.parse::<IpAddr>())) {
            Some((_, Ok(address))) => rules.set_ip(address)?,
            Some((host, Err(_))) => rules.set_host(host)?,
            None => {}
        }
        store.set_param(&rules)?;
        Ok(store.build())
    };
    store().map_err(|error: ErrorStack| wrong(error.to_string()))
}

/// Encrypts the requests to a server whose certificate the user has named.
pub(crate) struct Trusting(pub(crate) SslConnector);

impl<In: Transport> Connector<In> for Trusting {
    type Out = Either<In, Encrypted>;

    fn connect(
        &self,
        details: &ConnectionDetails,
        chained: Option<In>,
    ) -> Result<Option<Self::Out>, Error> {
        let Some(plain) = chained else {
            return Ok(None);
        };
        if !details.needs_tls() || plain.is_tls() {
            return Ok(Some(Either::A(plain)));
        }
        let host = details.uri.host().unwrap_or_default();
        let mut adapter = TransportAdapter::new(plain.boxed(), details.current_time.clone());
        adapter.set_timeout(details.timeout);
        let stream = self.0.connect(host.trim_matches(['[', ']']), adapter);
        let stream = stream.map_err(|error| io::Error::other(describe_handshake_error(error)))?;
        let (input, output) = (
            details.config.input_buffer_size(),
            details.config.output_buffer_size(),
        );
        let buffers = LazyBuffers::new(input, output);
        Ok(Some(Either::B(Encrypted { buffers, stream })))
    }
}

fn describe_handshake_error(error: HandshakeError<TransportAdapter>) -> String {
    let (HandshakeError::Failure(stream) | HandshakeError::WouldBlock(stream)) = error else {
        return "could not initialize TLS".to_owned();
    };
    match stream.ssl().verify_result() {
        X509VerifyResult::OK => stream.error().to_string(),
        verdict => format!("could not verify the server certificate: {verdict}"),
    }
}

/// A TLS connection.
pub(crate) struct Encrypted {
    buffers: LazyBuffers,
    stream: SslStream<TransportAdapter>,
}

impl Transport for Encrypted {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.stream.get_mut().set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..amount])?;
        Ok(())
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.stream.get_mut().set_timeout(timeout);
        let amount = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.get_mut().get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

impl fmt::Debug for Trusting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trusting").finish()
    }
}

impl fmt::Debug for Encrypted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encrypted").finish()
    }
}
