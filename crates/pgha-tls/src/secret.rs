//! The cluster's secret, in a checksummed text format for manual copying.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use ring::rand::{SecureRandom, SystemRandom};
use ring::{digest, hkdf, pbkdf2};
use zeroize::Zeroizing;

const PREFIX: &str = "pgha1-";
const BYTES: usize = 32;
const CHECK_BYTES: usize = 4;
/// The length of the whole text.
const CHARS: usize = PREFIX.len() + 2 * (BYTES + CHECK_BYTES);

/// 256 random bits that all members of a cluster have. Wiped from memory when it is dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret(Zeroizing<[u8; BYTES]>);

/// Why a text is not a valid secret. Messages never include the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// Empty or only whitespace.
    #[error("the secret is empty; generate one with `pgha secret new`")]
    Empty,
    /// The prefix is missing, as in a password.
    #[error("the secret must begin with `{PREFIX}`; generate one with `pgha secret new`")]
    Foreign,
    /// Cut off, or pasted together with something else.
    #[error("the secret has {0} characters instead of {CHARS}; copy it again in full")]
    Length(usize),
    /// A character is wrong.
    #[error("the secret's checksum does not match; copy it again in full")]
    Checksum,
    /// More secrets than a rotation needs.
    #[error("found {0} secrets, expected at most two: the new one first, then the old one")]
    TooMany(usize),
}

impl ClusterSecret {
    /// Generates a random secret.
    pub fn generate() -> Self {
        let mut bytes = Zeroizing::new([0; BYTES]);
        SystemRandom::new()
            .fill(&mut *bytes)
            .expect("the kernel has random numbers");
        Self(bytes)
    }

    /// Derives a secret from a password. The result must be the same on every member, and so in
    /// every later version.
    pub fn from_password(password: &str) -> Self {
        /// The number of hashes that each guess costs an attacker.
        const ROUNDS: NonZeroU32 = NonZeroU32::new(600_000).expect("more than none");
        const SALT: &[u8] = b"pgha: the secret of a cluster";
        let mut bytes = Zeroizing::new([0; BYTES]);
        let by = pbkdf2::PBKDF2_HMAC_SHA256;
        pbkdf2::derive(by, ROUNDS, SALT, password.as_bytes(), &mut *bytes);
        Self(bytes)
    }

    /// The text form that operators copy.
    pub fn text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(CHARS));
        text.push_str(PREFIX);
        for byte in self.0.iter().chain(&checksum(&self.0)) {
            for digit in [byte >> 4, byte & 15] {
                text.push(char::from(b"0123456789abcdef"[usize::from(digit)]));
            }
        }
        text
    }

    /// A short fingerprint that distinguishes secrets and reveals nothing else about them.
    pub fn fingerprint(&self) -> String {
        let bytes = self.derive("mark");
        bytes[..4]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect()
    }

    /// 32 bytes for one purpose, from which neither the secret nor those for another purpose can be
    /// computed.
    pub(crate) fn derive(&self, purpose: &str) -> Zeroizing<[u8; 32]> {
        let mut derived = Zeroizing::new([0; 32]);
        let key = hkdf::Salt::new(hkdf::HKDF_SHA256, b"pgha").extract(&*self.0);
        key.expand(&[purpose.as_bytes()], hkdf::HKDF_SHA256)
            .and_then(|material| material.fill(&mut *derived))
            .expect("32 bytes are the length of the hash");
        derived
    }
}

impl FromStr for ClusterSecret {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, SecretError> {
        let text = text.trim();
        if text.is_empty() {
            return Err(SecretError::Empty);
        }
        let digits = text.strip_prefix(PREFIX).ok_or(SecretError::Foreign)?;
        let chars = text.chars().count();
        if chars != CHARS {
            return Err(SecretError::Length(chars));
        }
        let mut bytes = Zeroizing::new([0_u8; BYTES + CHECK_BYTES]);
        let mut digits = digits.chars().map(|digit| digit.to_digit(16));
        for byte in bytes.iter_mut() {
            let mut digit = || digits.next().flatten().ok_or(SecretError::Checksum);
            *byte = u8::try_from(digit()? << 4 | digit()?).expect("two digits");
        }
        let (secret, check) = bytes.split_at(BYTES);
        let secret = Self(Zeroizing::new(secret.try_into().expect("of this length")));
        if checksum(&secret.0) != *check {
            return Err(SecretError::Checksum);
        }
        Ok(secret)
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

fn checksum(bytes: &[u8; BYTES]) -> [u8; CHECK_BYTES] {
    let hash = digest::digest(&digest::SHA256, bytes);
    let (check, _) = hash.as_ref().split_at(CHECK_BYTES);
    check.try_into().expect("of this length")
}

/// The secret with which a member authenticates and, during a rotation, the other one that it
/// accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secrets {
    pub(crate) own: ClusterSecret,
    pub(crate) other: Option<ClusterSecret>,
}

impl Secrets {
    /// Secrets for a member that authenticates with `own` and also accepts `other`.
    pub const fn new(own: ClusterSecret, other: Option<ClusterSecret>) -> Self {
        Self { own, other }
    }

    /// The contents of a secret file.
    pub fn text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(2 * (CHARS + 1)));
        for secret in self.all() {
            text.push_str(&secret.text());
            text.push('\n');
        }
        text
    }
    /// The secret with which the member authenticates.
    pub const fn own(&self) -> &ClusterSecret {
        &self.own
    }

    /// Fingerprints that identify the secrets to operators, the member's own first.
    pub fn fingerprints(&self) -> Vec<String> {
        self.all().map(ClusterSecret::fingerprint).collect()
    }

    /// All secrets, the member's own first.
    pub fn all(&self) -> impl Iterator<Item = &ClusterSecret> {
        std::iter::once(&self.own).chain(&self.other)
    }
}

impl From<ClusterSecret> for Secrets {
    fn from(own: ClusterSecret) -> Self {
        Self { own, other: None }
    }
}

/// One secret on each line, the member's own first. Empty lines and lines that begin with `#` are
/// left out.
impl FromStr for Secrets {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, SecretError> {
        let lines = text.lines().map(str::trim);
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let secrets: Vec<ClusterSecret> = lines.map(str::parse).collect::<Result<_, _>>()?;
        let count = secrets.len();
        let mut secrets = secrets.into_iter();
        match (secrets.next(), secrets.next(), secrets.next()) {
            (None, ..) => Err(SecretError::Empty),
            (Some(own), other, None) => Ok(Self { own, other }),
            (_, _, Some(_)) => Err(SecretError::TooMany(count)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_read_as_it_was_printed() {
        let secret = ClusterSecret::generate();
        let text = secret.text();
        assert_eq!(text.len(), CHARS);
        for saved in [
            text.to_string(),
            format!("{}\r\n", *text),
            format!("\n  {}\n\n", *text),
            format!("# of the test cluster\n{}\n", *text),
        ] {
            assert_eq!(
                saved.parse(),
                Ok(Secrets::from(secret.clone())),
                "{saved:?}"
            );
        }
        assert_ne!(ClusterSecret::generate(), secret);
    }

    /// The expected digits come from Python's `hashlib.pbkdf2_hmac`. If they changed, a new member
    /// could not join its cluster.
    #[test]
    fn secret_derived_from_a_password_is_stable() {
        let secret = ClusterSecret::from_password("replication_pass");
        let expected = "pgha1-d94a0846f7e2439d2d972ee3f98df8e767d6e01087b646dd3bb0c48af02fc9f2";
        assert_eq!(&secret.text()[..expected.len()], expected);
        assert_ne!(ClusterSecret::from_password("another"), secret);
    }

    #[test]
    fn malformed_secret_is_refused_with_a_reason() {
        let text = ClusterSecret::generate().text();
        let refused = |text: &str| text.parse::<Secrets>().expect_err("refused");
        assert_eq!(refused(" \n"), SecretError::Empty);
        assert_eq!(refused("correct horse"), SecretError::Foreign);
        assert_eq!(refused(&text[..40]), SecretError::Length(40));
        assert_eq!(refused(&format!("{}x", *text)), SecretError::Length(79));
        let (start, last) = text.split_at(CHARS - 1);
        let other = if last == "0" { "1" } else { "0" };
        assert_eq!(refused(&format!("{start}{other}")), SecretError::Checksum);
        assert_eq!(refused(&format!("{start}é")), SecretError::Checksum);
        let three = format!("{0}\n{0}\n{0}", *text);
        assert_eq!(refused(&three), SecretError::TooMany(3));
    }

    #[test]
    fn each_purpose_derives_different_bytes() {
        let secret = ClusterSecret::generate();
        assert_eq!(secret.derive("a"), secret.derive("a"));
        assert_ne!(secret.derive("a"), secret.derive("b"));
        assert_eq!(format!("{secret:?}"), "<secret>");
    }
}
