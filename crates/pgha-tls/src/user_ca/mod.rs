//! Member authentication with certificates from the user's own CA, alongside or instead of the
//! secret.
//!
//! Each end of a connection names the authorities that it trusts (RFC 8446, 4.2.4), and gets the
//! matching certificate. So members with only the secret can still talk to those that also have
//! certificates.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::client::ResolvesClientCert;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DistinguishedName, Error, ServerConfig, SignatureScheme};
use webpki::KeyUsage;

use crate::Latest;
use crate::authority::Caller;
use crate::certificate::{CertificateFiles, FileError, read_certificates};
use crate::trust::{self, Trust, Trusted};
use crate::verify::signatures_by;

/// The files of a member with a user-supplied certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnFiles {
    /// The CA's certificates. Every certificate that it signs identifies a member or operator of
    /// this cluster.
    pub authority: PathBuf,
    /// The member's certificate and key.
    pub member: CertificateFiles,
}

/// A member's user-supplied certificate and CA, as last loaded successfully.
#[derive(Debug)]
pub struct OwnCertificate {
    files: OwnFiles,
    member: String,
    accepted: Latest<LoadedCertificate>,
    trusted: Trusted,
}

#[derive(Debug)]
pub(crate) struct LoadedCertificate {
    certified: Arc<CertifiedKey>,
    issuers: Vec<Vec<u8>>,
    valid: Range<Duration>,
}

impl OwnCertificate {
    /// Reads the files of `member`.
    pub fn read(files: OwnFiles, member: &str) -> Result<Self, FileError> {
        let (accepted, trust) = read(&files, member)?;
        Ok(Self {
            files,
            member: member.to_owned(),
            accepted: Latest::new(accepted),
            trusted: Arc::new(Latest::new(trust)),
        })
    }

    /// Reloads the files for new connections. If they are invalid, the previous contents stay in
    /// use. Open connections are unaffected.
    pub fn reload(&self) -> Result<(), FileError> {
        let (accepted, trust) = read(&self.files, &self.member)?;
        self.trusted.set(trust);
        self.accepted.set(accepted);
        Ok(())
    }

    /// The certificate's validity period, in Unix time.
    pub fn validity_period(&self) -> Range<Duration> {
        self.accepted.get().valid.clone()
    }

    pub(crate) const fn trusted(&self) -> &Trusted {
        &self.trusted
    }

    /// The caller that `chain` authenticates, if this authority has signed it.
    pub(crate) fn authenticate(&self, chain: &[CertificateDer<'_>]) -> Option<Caller> {
        let trust = self.trusted.get();
        let check = |at| trust.check(chain, KeyUsage::client_auth(), at);
        check(trust::not_before(chain)).ok()?;
        let first = chain.first()?;
        Some(match Caller::from_certificate(first) {
            Some(person @ Caller::Person { .. }) if check(UnixTime::now()).is_ok() => person,
            Some(Caller::Person { .. }) => Caller::Unauthenticated("the certificate has expired"),
            // A misspelt role must not authenticate the caller as a member.
            _ if Caller::has_pgha_uri(first) => Caller::Unauthenticated(
                "the certificate has an invalid URI: expected a role (viewer, operator or admin) and \
                 a name, such as `pgha:viewer/ann`",
            ),
            _ => match trust::names(first).into_iter().next() {
                Some(name) => Caller::Member(name),
                None => Caller::Unauthenticated("the certificate does not identify a member"),
            },
        })
    }
}

/// The period, in Unix time, during which all certificates in a file are valid.
pub fn validity(path: &Path) -> Result<Range<Duration>, FileError> {
    Ok(trust::validity_period(&read_certificates(path)?))
}

/// The issuer and the host names of the first certificate in a file. `None` if it cannot be read or
/// is not valid at `now`.
pub fn issuer_and_names(path: &Path, now: Duration) -> Option<(String, Vec<String>)> {
    let chain = read_certificates(path).ok()?;
    let first = chain
        .first()
        .filter(|_| trust::validity_period(&chain[..1]).contains(&now))?;
    Some((trust::issuer(first)?, trust::names(first)))
}

impl LoadedCertificate {
    fn is_issued_by(&self, authority: &[u8]) -> bool {
        self.issuers.iter().any(|issuer| issuer == authority)
    }
}

/// Reads the files, and refuses a certificate that other members would not accept for `member`.
fn read(files: &OwnFiles, member: &str) -> Result<(LoadedCertificate, Trust), FileError> {
    let refused = |what: String| FileError::new(&files.member.certificate, what);
    let trust = Trust::of(read_certificates(&files.authority)?);
    let trust = trust.map_err(|error| FileError::new(&files.authority, error))?;
    let certified = files.member.read()?;
    let chain = &certified.cert;
    let first = certified.end_entity_cert();
    let first = first.map_err(|error| refused(error.to_string()))?;
    if Caller::has_pgha_uri(first) {
        let what = "the certificate has a `pgha:` URI, which is allowed only in user certificates";
        return Err(refused(what.to_owned()));
    }
    let names = trust::names(first);
    if !names.iter().any(|name| trust::is_for(name, member)) {
        let names = names.join(", ");
        return Err(refused(format!(
            "the certificate is for `{names}`, but this member is {member}; reissue it with the DNS name {member}"
        )));
    }
    for usage in [KeyUsage::client_auth(), KeyUsage::server_auth()] {
        let checked = trust.check(chain, usage, trust::not_before(chain));
        checked.map_err(|error| refused(rejection_reason(&error, files)))?;
    }
    let accepted = LoadedCertificate {
        issuers: trust::issuers(chain),
        valid: trust::validity_period(chain),
        certified,
    };
    Ok((accepted, trust))
}

/// Why members would refuse a certificate.
fn rejection_reason(error: &webpki::Error, files: &OwnFiles) -> String {
    match error {
        webpki::Error::UnknownIssuer => format!(
            "the certificate is not signed by the CA in {:?}; if an intermediate CA signed it, \
             append that CA's certificate to this file",
            files.authority
        ),
        webpki::Error::RequiredEkuNotFoundContext(_) => {
            "a member certificate must be valid for both client and server authentication; \
             reissue it with clientAuth and serverAuth"
                .to_owned()
        }
        webpki::Error::CaUsedAsEndEntity => {
            "this is a CA certificate; use the CA to issue a certificate for this member".to_owned()
        }
        webpki::Error::UnsupportedCertVersion => {
            "the certificate has no X.509v3 extensions; reissue it with subjectAltName=DNS:NAME \
             and extendedKeyUsage=serverAuth,clientAuth"
                .to_owned()
        }
        error => format!("other members would reject the certificate: {error}"),
    }
}

#[cfg(test)]
mod tests;

/// Selects the certificate that a member presents as server or client. `by_secret` is `None` if it
/// has no secret.
#[derive(Debug)]
struct CertificateSelector<R: ?Sized> {
    own: Arc<OwnCertificate>,
    by_secret: Option<Arc<R>>,
}

impl<R: ?Sized> CertificateSelector<R> {
    /// The user's own certificate, unless the other end trusts the secret alone.
    fn choose<'a>(
        &self,
        mut trusted: impl Iterator<Item = &'a [u8]>,
        by_secret: impl FnOnce(&R) -> Option<Arc<CertifiedKey>>,
    ) -> Option<Arc<CertifiedKey>> {
        let own = self.own.accepted.get();
        match &self.by_secret {
            Some(resolver) if !trusted.any(|name| own.is_issued_by(name)) => by_secret(resolver),
            _ => Some(Arc::clone(&own.certified)),
        }
    }
}

/// For ports whose callers are not members.
impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.accepted.get().certified))
    }
}

impl ResolvesServerCert for CertificateSelector<dyn ResolvesServerCert> {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let trusted = hello.certificate_authorities().unwrap_or_default();
        self.choose(trusted.iter().map(AsRef::as_ref), |other| {
            other.resolve(hello)
        })
    }
}

impl ResolvesClientCert for CertificateSelector<dyn ResolvesClientCert> {
    fn resolve(&self, trusted: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.choose(trusted.iter().copied(), |other| {
            other.resolve(trusted, schemes)
        })
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl OwnCertificate {
    /// Makes the member's server and client present this certificate to peers that trust it, or to
    /// all peers if there is no secret.
    pub(crate) fn install(
        self: &Arc<Self>,
        server: &mut ServerConfig,
        client: &mut ClientConfig,
        has_secret: bool,
    ) {
        server.cert_resolver = Arc::new(CertificateSelector {
            own: Arc::clone(self),
            by_secret: has_secret.then(|| Arc::clone(&server.cert_resolver)),
        });
        client.client_auth_cert_resolver = Arc::new(CertificateSelector {
            own: Arc::clone(self),
            by_secret: has_secret.then(|| Arc::clone(&client.client_auth_cert_resolver)),
        });
    }
}

/// Accepts a server with a member certificate from the user's own CA. All others are verified
/// against the secret.
#[derive(Debug)]
pub(crate) struct MemberByAuthority {
    pub(crate) trust: Trusted,
    pub(crate) by_secret: Arc<dyn ServerCertVerifier>,
}

impl ServerCertVerifier for MemberByAuthority {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain: Vec<_> = std::iter::once(certificate)
            .chain(intermediates)
            .cloned()
            .collect();
        let is_person = matches!(
            Caller::from_certificate(certificate),
            Some(Caller::Person { .. })
        );
        let checked =
            self.trust
                .get()
                .check(&chain, KeyUsage::server_auth(), trust::not_before(&chain));
        if checked.is_ok() && !is_person {
            return Ok(ServerCertVerified::assertion());
        }
        self.by_secret
            .verify_server_cert(certificate, intermediates, name, ocsp_response, now)
    }

    signatures_by!(by_secret);

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        Some(self.trust.get().subjects())
    }
}
