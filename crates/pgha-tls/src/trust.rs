//! Verifies certificates against the user's own CA, and extracts their names.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{DistinguishedName, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tonic::{Request, Status};
use webpki::{EndEntityCert, KeyUsage};
use x509_cert::Certificate;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{Decode as _, Encode as _};

use crate::Latest;
use crate::authority::Caller;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The trust anchors that every chain must reach.
#[derive(Debug)]
pub(crate) struct Trust {
    roots: RootCertStore,
    /// Leaked, because rustls borrows it during a handshake. Costs a few hundred bytes per reload.
    subjects: &'static [DistinguishedName],
}

/// Authorities that can change while connections are made.
pub(crate) type Trusted = Arc<Latest<Trust>>;

pub(crate) fn roots(
    authorities: Vec<CertificateDer<'static>>,
) -> Result<RootCertStore, rustls::Error> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority)?;
    }
    Ok(roots)
}

impl Trust {
    pub(crate) fn of(authorities: Vec<CertificateDer<'static>>) -> Result<Self, rustls::Error> {
        let roots = roots(authorities)?;
        let subjects = Vec::leak(roots.subjects());
        Ok(Self { roots, subjects })
    }

    /// The names of the authorities, by which the other end of a connection chooses a certificate.
    pub(crate) fn subjects(&self) -> &'static [DistinguishedName] {
        self.subjects
    }

    /// Whether these authorities let the first certificate of `chain` act as `usage`.
    pub(crate) fn check(
        &self,
        chain: &[CertificateDer<'_>],
        usage: KeyUsage,
        at: UnixTime,
    ) -> Result<(), webpki::Error> {
        let (first, between) = chain.split_first().ok_or(webpki::Error::BadDer)?;
        let algorithms = crate::crypto_provider().signature_verification_algorithms;
        let first = EndEntityCert::try_from(first)?;
        let path = first.verify_for_usage(
            algorithms.all,
            &self.roots.roots,
            between,
            at,
            usage,
            None,
            None,
        );
        path.map(drop)
    }
}

/// The period, in Unix time, during which all certificates of `chain` are valid.
pub(crate) fn validity_period(chain: &[CertificateDer<'_>]) -> Range<Duration> {
    let parsed = chain.iter().filter_map(parsed);
    let dates = parsed.map(|one| *one.tbs_certificate().validity());
    let dates = dates.map(|dates| {
        (
            dates.not_before.to_unix_duration(),
            dates.not_after.to_unix_duration(),
        )
    });
    let (begins, ends) = dates.fold((Duration::ZERO, Duration::MAX), |all, one| {
        (all.0.max(one.0), all.1.min(one.1))
    });
    begins..ends
}

/// The start of the chain's validity. Members are verified as of this time, so that a certificate
/// expiring overnight cannot cost a lease.
pub(crate) fn not_before(chain: &[CertificateDer<'_>]) -> UnixTime {
    UnixTime::since_unix_epoch(validity_period(chain).start)
}

/// Whether a certificate name identifies `member`. CAs issue fully qualified names, while members
/// are usually named after the host alone.
pub(crate) fn is_for(name: &str, member: &str) -> bool {
    let host = name.split_once('.').map_or(name, |(host, _)| host);
    [name, host]
        .iter()
        .any(|name| name.eq_ignore_ascii_case(member))
}

/// A certificate's DNS names and common names.
pub(crate) fn names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let mut names: Vec<String> = EndEntityCert::try_from(certificate)
        .map(|certificate| certificate.valid_dns_names().map(str::to_owned).collect())
        .unwrap_or_default();
    if let Some(certificate) = parsed(certificate) {
        let subject = certificate.tbs_certificate().subject().iter();
        let common = subject.filter(|part| part.oid == COMMON_NAME);
        let common = common.filter_map(|part| str::from_utf8(part.value.value()).ok());
        names.extend(common.map(str::to_owned));
    }
    names
}

/// The issuer names of the certificates in `chain`.
pub(crate) fn issuers(chain: &[CertificateDer<'_>]) -> Vec<Vec<u8>> {
    let parsed = chain.iter().filter_map(parsed);
    let issuers = parsed.map(|one| one.tbs_certificate().issuer().to_der());
    issuers.filter_map(Result::ok).collect()
}

/// The organization of the issuer, or else its whole name: public authorities alternate between
/// several certificates.
pub(crate) fn issuer(certificate: &CertificateDer<'_>) -> Option<String> {
    const ORGANIZATION: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.10");
    let certificate = parsed(certificate)?;
    let fields = certificate.tbs_certificate();
    if fields.issuer() == fields.subject() {
        return Some("itself".to_owned());
    }
    let organization = fields.issuer().iter().find(|part| part.oid == ORGANIZATION);
    Some(organization.map_or_else(|| fields.issuer().to_string(), ToString::to_string))
}

fn parsed(certificate: &CertificateDer<'_>) -> Option<Certificate> {
    Certificate::from_der(certificate).ok()
}

/// The names in a member's certificate. A member that authenticated with the secret may use any
/// name.
#[derive(Clone, Debug, Default)]
pub struct ProvenNames(Option<Arc<[String]>>);

impl From<Vec<String>> for ProvenNames {
    fn from(names: Vec<String>) -> Self {
        Self(Some(names.into()))
    }
}

impl ProvenNames {
    /// The names of a connection's client.
    pub fn of_caller(stream: &TlsStream<TcpStream>) -> Self {
        let chain = stream.get_ref().1.peer_certificates();
        // A certificate derived from the secret identifies its owner by a URI.
        let own = chain.and_then(<[_]>::first);
        let own = own.filter(|certificate| !Caller::has_pgha_uri(certificate));
        own.map_or_else(Self::default, |own| names(own).into())
    }

    /// The names of a request's sender, as attached by the gRPC server.
    pub fn of<T>(request: &Request<T>) -> Self {
        request.extensions().get().cloned().unwrap_or_default()
    }

    /// Whether the names match any of `members`.
    pub fn matches_any<'a>(&self, mut members: impl Iterator<Item = &'a str>) -> bool {
        self.0.is_none() || members.any(|member| self.check(member).is_ok())
    }

    /// Refuses a sender that calls itself `claimed` but has another member's certificate.
    pub fn check(&self, claimed: &str) -> Result<(), Status> {
        let Some(names) = &self.0 else {
            return Ok(());
        };
        if names.iter().any(|name| is_for(name, claimed)) {
            return Ok(());
        }
        let names = names.join(", ");
        Err(Status::unauthenticated(format!(
            "the sender claims to be {claimed}, but its certificate is for {names}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_matches_the_members_it_names() {
        let names = ProvenNames::from(vec!["n1.db.example".to_owned(), "x".to_owned()]);
        for name in ["N1", "n1.db.example", "x"] {
            assert!(names.check(name).is_ok(), "{name}");
        }
        assert!(names.check("n1.db").is_err());
        let refusal = names.check("n2").expect_err("another member");
        assert!(refusal.message().contains("claims to be n2"), "{refusal}");
        assert!(names.matches_any(["n0", "n1"].into_iter()));
        assert!(!names.matches_any(["n0", "n2"].into_iter()));
        assert!(ProvenNames::default().check("n2").is_ok());
    }
}
