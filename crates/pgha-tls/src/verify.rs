//! Which servers count as members, and which callers may finish a handshake.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DistinguishedName, Error};

use crate::authority::any_member;
use crate::trust::Trusted;

/// Implements a verifier's signature methods by delegating to one of its fields.
macro_rules! signatures_by {
    ($field:tt) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            self.$field
                .verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            self.$field
                .verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.$field.supported_verify_schemes()
        }
    };
}
pub(crate) use signatures_by;

/// The time as of which members verify each other's certificates. It is fixed, because a wall-clock
/// jump could otherwise cost a lease.
pub(crate) const FIXED_VERIFICATION_TIME: UnixTime =
    UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));

/// Accepts any server that is a member of the cluster, regardless of its address and the wall
/// clock.
#[derive(Debug)]
pub(crate) struct AnyMember(pub(crate) Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyMember {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let name = any_member();
        self.0.verify_server_cert(
            certificate,
            intermediates,
            &name,
            ocsp_response,
            FIXED_VERIFICATION_TIME,
        )
    }

    signatures_by!(0);
}

/// Lets every caller complete its handshake. The keyring checks the certificate afterwards, so that
/// a refused call can give a reason, which a failed handshake could not.
#[derive(Debug)]
pub(crate) struct AnyCaller {
    pub(crate) signatures: Arc<dyn ClientCertVerifier>,
    pub(crate) trusted: Option<Trusted>,
}

impl ClientCertVerifier for AnyCaller {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        let trusted = self.trusted.as_ref();
        trusted.map_or(&[], |trusted| trusted.get().subjects())
    }

    fn verify_client_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    signatures_by!(signatures);
}
