//! The cluster's certificate authorities, one for members and one for operators, which every member
//! derives from the secret, and the names in their certificates.

use std::fmt;
use std::str::FromStr;
use std::time::SystemTime;

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, SanType,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use zeroize::Zeroizing;

use crate::SetupError;
use crate::secret::ClusterSecret;

/// The name that every member's certificate has in addition to its own. Members are found by
/// address, so a host name requested by the client would prove nothing.
pub(crate) const ANY_MEMBER: &str = "member.pgha";

/// [`ANY_MEMBER`] as a TLS server name.
pub(crate) fn any_member() -> ServerName<'static> {
    ServerName::try_from(ANY_MEMBER).expect("the constant is a DNS name")
}

/// The prefix of a 32-byte Ed25519 key in PKCS #8 (RFC 8410, 7).
const PKCS8_ED25519: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Signs certificates of one kind.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub(crate) certificate: rcgen::Certificate,
}

/// A certificate and its key.
pub(crate) struct Issued {
    pub(crate) certificate: rcgen::Certificate,
    pub(crate) key: KeyPair,
}

impl Authority {
    /// The authority for members. Only its certificates identify members.
    pub(crate) fn for_members(secret: &ClusterSecret) -> Result<Self, SetupError> {
        Self::derive(secret, "pgha members")
    }

    /// The authority for operators.
    pub(crate) fn for_operators(secret: &ClusterSecret) -> Result<Self, SetupError> {
        Self::derive(secret, "pgha people")
    }

    /// Derives an authority. Every holder of the secret gets the same key and name.
    fn derive(secret: &ClusterSecret, name: &str) -> Result<Self, SetupError> {
        let seed = secret.derive(name);
        let key = Zeroizing::new([&PKCS8_ED25519[..], &seed[..]].concat());
        let key = PrivatePkcs8KeyDer::from(&key[..]);
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519)?;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = params.self_signed(&key)?;
        let issuer = Issuer::new(params, key);
        Ok(Self {
            issuer,
            certificate,
        })
    }

    /// Issues a certificate for `caller` with a new key of a type that every TLS library supports.
    /// Without an expiry time it is valid for as long as the secret.
    pub(crate) fn issue(
        &self,
        caller: &Caller,
        expires: Option<SystemTime>,
    ) -> Result<Issued, SetupError> {
        self.issue_for(
            KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?,
            caller,
            expires,
        )
    }

    pub(crate) fn issue_for(
        &self,
        key: KeyPair,
        caller: &Caller,
        expires: Option<SystemTime>,
    ) -> Result<Issued, SetupError> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "pgha");
        let uri = Ia5String::try_from(caller.uri())?;
        params.subject_alt_names.push(SanType::URI(uri));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if matches!(caller, Caller::Member(_)) {
            let name = Ia5String::try_from(ANY_MEMBER)?;
            params.subject_alt_names.push(SanType::DnsName(name));
            let server = ExtendedKeyUsagePurpose::ServerAuth;
            params.extended_key_usages.push(server);
        }
        if let Some(expires) = expires {
            params.not_after = expires.into();
        }
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(Issued { certificate, key })
    }
}

/// Generates a PEM certificate and key for a member's PostgreSQL. That suffices for clients that do
/// not verify it (`sslmode=require`). Members bind the replication password to the connection
/// (`channel_binding`), which PostgreSQL cannot do for Ed25519.
pub fn server_certificate(host: &str) -> Result<(String, Zeroizing<String>), SetupError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new([host.to_owned()])?;
    params.distinguished_name.push(DnType::CommonName, host);
    let certificate = params.self_signed(&key)?;
    Ok((certificate.pem(), Zeroizing::new(key.serialize_pem())))
}

/// What a person or application with an identity may do. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Sees everything except secrets.
    Viewer,
    /// Changes the primary, and restarts, stops and pauses.
    Operator,
    /// Changes members and settings, and may accept the loss of data.
    Admin,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Operator, Self::Admin];

    /// Its name in certificates and on command lines.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|role| role.name() == text);
        found.ok_or_else(|| format!("invalid role `{text}`: expected viewer, operator or admin"))
    }
}

/// The authenticated identity of a connection's client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Another member: it has the cluster's secret.
    Member(String),
    /// A person or application with an identity, or a local account.
    Person {
        /// The name in the identity.
        name: String,
        /// What it may do.
        role: Role,
    },
    /// Not authenticated, for this reason.
    Unauthenticated(&'static str),
}

/// Scheme of the name in a certificate: `pgha:member/n1`, `pgha:viewer/dashboards`.
const SCHEME: &str = "pgha:";
const MEMBER: &str = "member";

impl Caller {
    /// The URI in the caller's certificate. Empty for an unauthenticated caller.
    pub(crate) fn uri(&self) -> String {
        match self {
            Self::Member(name) => format!("{SCHEME}{MEMBER}/{name}"),
            Self::Person { name, role } => format!("{SCHEME}{role}/{name}"),
            Self::Unauthenticated(_) => String::new(),
        }
    }

    /// Whether the certificate has a `pgha:` URI, valid or not.
    pub(crate) fn has_pgha_uri(certificate: &CertificateDer<'_>) -> bool {
        let certificate = webpki::EndEntityCert::try_from(certificate);
        certificate.is_ok_and(|one| one.valid_uri_names().any(|name| name.starts_with(SCHEME)))
    }

    /// The caller that a certificate names. Its issuer has been checked, and decides whether it may
    /// name a member.
    pub(crate) fn from_certificate(certificate: &CertificateDer<'_>) -> Option<Self> {
        let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
        let mut names = certificate.valid_uri_names();
        let name = names.find_map(|name| name.strip_prefix(SCHEME))?;
        let (kind, name) = name.split_once('/')?;
        let name = name.to_owned();
        if kind == MEMBER {
            return Some(Self::Member(name));
        }
        let role = kind.parse().ok()?;
        Some(Self::Person { name, role })
    }
}
