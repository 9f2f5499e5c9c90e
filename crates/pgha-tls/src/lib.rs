//! Mutual TLS: authenticates a cluster's members to each other, and operators to the members.
//! Everything is derived from one secret. This is the only place that opens gRPC connections.

mod authority;
mod certificate;
mod dialer;
mod https;
mod keyring;
mod secret;
mod tcp;
#[cfg(test)]
mod test_authority;
mod trust;
mod user_ca;
mod verify;

use std::sync::Arc;

use parking_lot::RwLock;

pub use authority::{Caller, Role, server_certificate};
pub use certificate::{CertificateFiles, FileError, read_private};
pub use dialer::{
    Dialer, Identity, IdentityError, LocalCaller, check_name, listen_locally, open, open_lazy,
    set_default_dialer,
};
pub use https::{Https, MaybeTls, ServerCertificate};
pub use keyring::{AcceptedStream, Keyring};
pub use secret::{ClusterSecret, SecretError, Secrets};
pub use trust::ProvenNames;
pub use user_ca::{OwnCertificate, OwnFiles, issuer_and_names, validity};

/// The cryptography of all TLS connections.
#[expect(deprecated, reason = "the post-quantum provider is a large C library")]
pub fn crypto_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// A value that can be replaced while in use. Readers keep the version that they have.
#[derive(Debug)]
struct Latest<T>(RwLock<Arc<T>>);

impl<T> Latest<T> {
    fn new(value: impl Into<Arc<T>>) -> Self {
        Self(RwLock::new(value.into()))
    }

    fn get(&self) -> Arc<T> {
        Arc::clone(&self.0.read())
    }

    fn set(&self, value: impl Into<Arc<T>>) {
        *self.0.write() = value.into();
    }
}

/// Creating a certificate or TLS configuration failed. User input cannot cause this.
#[derive(Debug, thiserror::Error)]
#[error("could not set up TLS: {0}")]
pub struct SetupError(String);

impl From<rcgen::Error> for SetupError {
    fn from(error: rcgen::Error) -> Self {
        Self(error.to_string())
    }
}

impl From<rustls::Error> for SetupError {
    fn from(error: rustls::Error) -> Self {
        Self(error.to_string())
    }
}

impl From<rustls::server::VerifierBuilderError> for SetupError {
    fn from(error: rustls::server::VerifierBuilderError) -> Self {
        Self(error.to_string())
    }
}
