//! Authentication and TLS for the HTTP port.

use std::io;
use std::path::{Path, PathBuf};

use pgha_core::Secret;
use pgha_tls::CertificateFiles;

use crate::error::ConfigError;
use crate::resolver::{Resolver, parse_bool};

const TOKEN: &str = "http.token_file";
const TLS: &str = "http.tls";
const CERTIFICATE: &str = "http.cert_file";
const KEY: &str = "http.key_file";
const STATISTICS: &str = "http.postgres_metrics";

const CHARS_MIN: usize = 16;
const CHARS_MAX: usize = 512;
/// The current token and its replacement.
const TOKENS_MAX: usize = 2;

/// The HTTP port's configuration, except its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpConfig {
    /// The file with the token required for everything but health checks. `None` allows every host.
    pub token_file: Option<PathBuf>,
    /// Whether the port speaks TLS only.
    pub tls: bool,
    /// The port's certificate. With `None`, pgha generates one.
    pub certificate: Option<CertificateFiles>,
    /// Whether `/metrics` has PostgreSQL's own statistics.
    pub postgres_metrics: bool,
}

pub(crate) fn parse(resolver: &mut Resolver) -> Result<HttpConfig, ConfigError> {
    let tls = resolver.required(TLS, parse_bool)?;
    let token_file = resolver.optional_path(TOKEN)?;
    if let Some(path) = &token_file {
        let refused = |error| ConfigError::refused(TOKEN, format!("{path:?}: {error}"));
        read_tokens(path).map_err(refused)?;
    }
    let certificate = certificate(resolver)?;
    if certificate.is_some() && !tls {
        let what = format!(
            "the certificate would not be used because {TLS} is not enabled; add {TLS}: true"
        );
        return Err(ConfigError::refused(CERTIFICATE, what));
    }
    Ok(HttpConfig {
        token_file,
        tls,
        certificate,
        postgres_metrics: resolver.required(STATISTICS, parse_bool)?,
    })
}

/// Parses the certificate and key paths, and checks that the files are readable and match.
fn certificate(resolver: &mut Resolver) -> Result<Option<CertificateFiles>, ConfigError> {
    let certificate = resolver.optional_path(CERTIFICATE)?;
    let lacks = |key, other: &str| {
        let what = format!("{other} is not set; specify both");
        Err(ConfigError::refused(key, what))
    };
    let files = match (certificate, resolver.optional_path(KEY)?) {
        (None, None) => return Ok(None),
        (Some(certificate), Some(key)) => CertificateFiles { certificate, key },
        (Some(_), None) => return lacks(CERTIFICATE, KEY),
        (None, Some(_)) => return lacks(KEY, CERTIFICATE),
    };
    files.read().map_err(|error| {
        let of_key = error.path == files.key && error.path != files.certificate;
        ConfigError::refused(if of_key { KEY } else { CERTIFICATE }, error.to_string())
    })?;
    Ok(Some(files))
}

/// One token on each line, of the characters that a header can carry (RFC 6750, 2.1).
pub fn read_tokens(path: &Path) -> io::Result<Vec<Secret>> {
    let text = pgha_tls::read_private(path)?;
    let refused = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let tokens: Vec<Secret> = lines.map(|line| Secret::new(line.to_owned())).collect();
    let count = tokens.len();
    if !(1..=TOKENS_MAX).contains(&count) {
        return Err(refused(format!(
            "file has {count} lines; expected one token, or the new and the old token on separate lines"
        )));
    }
    let is_valid = |token: &Secret| {
        let token = token.expose();
        let good = |c: char| c.is_ascii_alphanumeric() || "-._~+/=".contains(c);
        (CHARS_MIN..=CHARS_MAX).contains(&token.len()) && token.chars().all(good)
    };
    if !tokens.iter().all(is_valid) {
        return Err(refused(format!(
            "invalid token: expected {CHARS_MIN} to {CHARS_MAX} letters, digits or `-._~+/=`; \
             generate one with `openssl rand -hex 32`"
        )));
    }
    Ok(tokens)
}
