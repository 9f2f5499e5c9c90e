//! Checks that members can replicate from a server with a given TLS certificate. PostgreSQL starts
//! with some certificates that no client can use.

use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use openssl::pkey::PKey;
use openssl::ssl::{Ssl, SslContext, SslMethod};
use openssl::x509::X509;
use tokio::io::duplex;
use tokio_openssl::SslStream;
use tokio_postgres::tls::TlsConnect as _;

use super::tls::{LibpqTls, hash};

/// Short, because both ends of the handshake are in this process.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

const HANDSHAKE_FAILED: &str = "PostgreSQL clients cannot complete a TLS handshake with this key; \
    use an RSA key, or an ECDSA key on curve P-256, P-384 or P-521";

/// Tries a handshake and returns why members could not connect to a PostgreSQL with this
/// certificate and key. Also returns `None` if the check is inconclusive, as with an encrypted key:
/// PostgreSQL validates the rest.
pub async fn certificate_problem(certificate: &Path, key: &Path) -> Option<String> {
    let read = |path| pgha_input::read_bytes(path, pgha_input::CONFIG_BYTES_MAX).ok();
    let certificate = X509::from_pem(&read(certificate)?).ok()?;
    if let Err(refusal) = hash(&certificate) {
        return Some(refusal);
    }
    let no_password = |_: &mut [u8]| Ok(0);
    let key = PKey::private_key_from_pem_callback(&read(key)?, no_password).ok()?;
    let mut server = SslContext::builder(SslMethod::tls_server()).ok()?;
    server.set_certificate(&certificate).ok()?;
    server.set_private_key(&key).ok()?;
    let (client_end, server_end) = duplex(64 << 10);
    let mut server = SslStream::new(Ssl::new(&server.build()).ok()?, server_end).ok()?;
    let client = LibpqTls::new(true).handshake("");
    let handshake =
        async { tokio::join!(client.connect(client_end), Pin::new(&mut server).accept()) };
    let (client, _) = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)
        .await
        .ok()?;
    client.err().map(|_| HANDSHAKE_FAILED.to_owned())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn openssl(arguments: &[&str], path: &Path) -> String {
        let command = Command::new("openssl").args(arguments).arg(path).output();
        let output = command.expect("openssl");
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// The expected digests come from `openssl x509 -fingerprint`.
    #[tokio::test]
    async fn accepts_the_same_certificates_as_libpq() {
        let directory = tempfile::tempdir().expect("a directory");
        let (path, key) = (directory.path().join("crt"), directory.path().join("key"));
        let key_path = key.to_string_lossy().into_owned();
        let make = |kind: &[&str], more: &[&str]| {
            let new = ["req", "-x509", "-nodes", "-subj", "/CN=db", "-newkey"];
            let out = ["-keyout", &key_path, "-out"];
            openssl(&[&new[..], kind, more, &out].concat(), &path);
        };
        let rsa = ["rsa:2048"];
        let pss = ["rsa-pss", "-pkeyopt", "rsa_keygen_bits:2048"];
        let curve = |name| ["ec", "-pkeyopt", name];
        let p521 = curve("ec_paramgen_curve:secp521r1");
        for (kind, more, digest) in [
            (&rsa[..], &["-sha256"][..], "-sha256"),
            (
                &rsa,
                &["-sha512", "-sigopt", "rsa_padding_mode:pss"],
                "-sha512",
            ),
            (&pss, &["-sha384"], "-sha384"),
            (&p521, &["-sha384"], "-sha384"),
        ] {
            make(kind, more);
            let certificate = X509::from_pem(&std::fs::read(&path).expect("written")).expect("PEM");
            let hash = hash(&certificate).expect("a hash");
            let hex: Vec<String> = hash.iter().map(|byte| format!("{byte:02x}")).collect();
            let printed = openssl(&["x509", "-noout", "-fingerprint", digest, "-in"], &path);
            let (_, printed) = printed.trim().split_once('=').expect("a fingerprint");
            let printed = printed.replace(':', "").to_lowercase();
            assert_eq!(hex.concat(), printed, "{kind:?} {more:?}");
            assert_eq!(certificate_problem(&path, &key).await, None, "{kind:?}");
        }
        for kind in ["ed25519", "ed448"] {
            make(&[kind], &[]);
            let refusal = certificate_problem(&path, &key).await.expect("refused");
            assert!(refusal.to_lowercase().contains(kind), "{refusal}");
        }
        // PostgreSQL starts with this key, but no client offers its curve.
        make(&curve("ec_paramgen_curve:secp256k1"), &[]);
        let refusal = certificate_problem(&path, &key).await.expect("refused");
        assert!(refusal.contains("P-256"), "{refusal}");
    }
}
