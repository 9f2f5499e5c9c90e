//! Reads user-supplied certificates from PEM files, and other files that hold a secret.

use std::fs::File;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_cert::Certificate;
use x509_cert::der::{Decode as _, Encode as _};
use zeroize::Zeroizing;

/// Where a certificate and its key are. One file may hold both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate, followed by its intermediate certificates.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

/// What is wrong with a file, with a hint for fixing it.
#[derive(Debug, thiserror::Error)]
#[error("{path:?}: {what}")]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    what: String,
}

impl FileError {
    pub(crate) fn new(path: &Path, what: impl ToString) -> Self {
        let (path, what) = (path.to_owned(), what.to_string());
        Self { path, what }
    }
}

impl CertificateFiles {
    /// Reads the certificate and key, and refuses them if they do not match.
    pub fn read(&self) -> Result<Arc<CertifiedKey>, FileError> {
        let chain = read_certificates(&self.certificate)?;
        let key = read_key(&self.key)?;
        let key = crate::crypto_provider().key_provider.load_private_key(key);
        let key = key.map_err(|_| FileError::new(&self.key, UNSUPPORTED_KEY))?;
        let certified = CertifiedKey::new(chain, key);
        match matches_key(&certified) {
            Ok(true) => {}
            Ok(false) => {
                let what = format!(
                    "the private key does not match the certificate in {:?}",
                    self.certificate
                );
                return Err(FileError::new(&self.key, what));
            }
            Err(error) => {
                let what = format!("the first certificate is invalid: {error}");
                return Err(FileError::new(&self.certificate, what));
            }
        }
        Ok(Arc::new(certified))
    }
}

/// Whether the first certificate contains the key's public half. The TLS library cannot read X.509
/// version 1, which `openssl x509 -req` produces without extensions and which clients accept.
fn matches_key(certified: &CertifiedKey) -> Result<bool, String> {
    let error = match certified.keys_match() {
        Ok(()) => return Ok(true),
        Err(rustls::Error::InconsistentKeys(_)) => return Ok(false),
        Err(error) => error,
    };
    let first = certified
        .cert
        .first()
        .map_or(&[][..], |first| first.as_ref());
    let first = Certificate::from_der(first).map_err(|_| error.to_string())?;
    let public = first.tbs_certificate().subject_public_key_info().to_der();
    let of_key = certified.key.public_key();
    Ok(of_key.is_some_and(|of_key| public.as_deref() == Ok(of_key.as_ref())))
}

/// Reads all certificates in a file, which may be world-readable.
pub(crate) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let text = File::open(path).and_then(read_text);
    let text = text.map_err(|error| unreadable(path, &error))?;
    let certificates =
        CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    match certificates {
        Ok(certificates) if certificates.is_empty() => Err(FileError::new(path, NO_CERTIFICATE)),
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(corrupt_pem(path, &error)),
    }
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
    let text = read_private(path).map_err(|error| unreadable(path, &error))?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        pem::Error::NoItemsFound if text.contains("BEGIN ENCRYPTED PRIVATE KEY") => FileError::new(
            path,
            "the private key is encrypted; remove the passphrase with `openssl pkey -in FILE`",
        ),
        pem::Error::NoItemsFound => FileError::new(path, NO_KEY),
        error => corrupt_pem(path, &error),
    })
}

const UNSUPPORTED_KEY: &str = "unsupported key type: expected RSA with 2048 to 4096 bits, ECDSA \
    with P-256 or P-384, or Ed25519";
const NO_CERTIFICATE: &str = "no PEM certificate found (`-----BEGIN CERTIFICATE-----`); to \
    convert from DER, run `openssl x509 -inform der -in FILE`";
const NO_KEY: &str = "no PEM private key found (`-----BEGIN PRIVATE KEY-----`); to convert from \
    DER, run `openssl pkey -inform der -in FILE`";

fn unreadable(path: &Path, error: &io::Error) -> FileError {
    match error.kind() {
        io::ErrorKind::InvalidData => FileError::new(
            path,
            "not a text file: expected PEM; to convert from DER, run `openssl x509` or `openssl pkey` with `-inform der`",
        ),
        _ => FileError::new(path, error),
    }
}

/// The error for malformed PEM. The library's own message would quote lines of a key.
fn corrupt_pem(path: &Path, _error: &pem::Error) -> FileError {
    FileError::new(
        path,
        "the PEM data is truncated or corrupt; copy the whole file again",
    )
}

/// Reads a file that only its owner and group may read, in any encoding that editors save.
pub fn read_private(path: &Path) -> io::Result<Zeroizing<String>> {
    let file = File::open(path)?;
    let mode = file.metadata()?.permissions().mode();
    // Docker and Kubernetes mount secrets in memory, where every account of the container may read
    // them.
    let in_memory = || fstatfs(&file).is_ok_and(|system| system.filesystem_type() == TMPFS_MAGIC);
    if mode & 0o004 != 0 && !in_memory() {
        return Err(refused("the file is world-readable; run `chmod 600` on it"));
    }
    read_text(file)
}

/// Reads the text of a file, in any encoding that editors save.
pub(crate) fn read_text(file: File) -> io::Result<Zeroizing<String>> {
    pgha_input::read_text_from(file, pgha_input::SECRET_BYTES_MAX).map(Zeroizing::new)
}

fn refused(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, text)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::process::Command;

    use super::*;
    use crate::test_authority::{TestAuthority, write_private};

    #[test]
    fn files_of_every_editor_are_read_with_their_chain() {
        let directory = tempfile::tempdir().expect("a directory");
        let authority = TestAuthority::new();
        let files = authority.write(directory.path(), "n1");
        let is_whole = || files.read().map(|certified| certified.cert.len());
        assert_eq!(is_whole().expect("as tools write it"), 2);
        for path in [&files.certificate, &files.key] {
            let text = fs::read_to_string(path).expect("text");
            let from_windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            fs::write(path, from_windows).expect("written");
        }
        assert_eq!(is_whole().expect("as Windows writes it"), 2);
        // One file with both, as HAProxy wants it.
        let both =
            [&files.key, &files.certificate].map(|path| fs::read_to_string(path).expect("text"));
        let path = directory.path().join("both.pem");
        write_private(&path, both.concat().replace('\u{feff}', ""));
        let both = CertificateFiles {
            certificate: path.clone(),
            key: path,
        };
        assert_eq!(both.read().expect("both").cert.len(), 2);
    }

    #[test]
    fn invalid_file_is_refused_with_a_hint() {
        let directory = tempfile::tempdir().expect("a directory");
        let authority = TestAuthority::new();
        let good = authority.write(directory.path(), "n1");
        let other = authority.write(directory.path(), "n2");
        let file = |name: &str, content: &[u8]| {
            let path = directory.path().join(name);
            write_private(&path, content);
            path
        };
        let key = fs::read_to_string(&good.key).expect("text");
        let certificate = fs::read_to_string(&good.certificate).expect("text");
        let encrypted =
            "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
        let of_key = [
            (other.key, "key does not match the certificate"),
            (
                file("public.key", certificate.as_bytes()),
                "no PEM private key",
            ),
            (file("der.key", &[0x30, 0x81, 0x87]), "-inform der"),
            (file("cut.key", &key.as_bytes()[..100]), "truncated"),
            (file("encrypted.key", encrypted.as_bytes()), "passphrase"),
            (directory.path().join("absent.key"), "No such file"),
        ];
        let of_certificate = [
            (good.key.clone(), "no PEM certificate"),
            (file("der.crt", authority.root.der()), "-inform der"),
            (file("large.crt", &[b'x'; 100_000]), "64KiB"),
        ];
        let refused = |files: CertificateFiles, why: &str| {
            let error = files.read().expect_err(why).to_string();
            assert!(error.contains(why) && !error.contains('\n'), "{error}");
        };
        for (key, why) in of_key {
            let certificate = good.certificate.clone();
            refused(CertificateFiles { certificate, key }, why);
        }
        for (certificate, why) in of_certificate {
            let key = good.key.clone();
            refused(CertificateFiles { certificate, key }, why);
        }
    }

    /// Uses the commands from PostgreSQL's manual, 18.9.5 "Creating Certificates".
    #[test]
    fn certificate_without_extensions_is_accepted() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = |name: &str| directory.path().join(name);
        let files = CertificateFiles {
            certificate: path("server.crt"),
            key: path("server.key"),
        };
        for arguments in [
            "req -new -nodes -out server.csr -keyout server.key -subj /CN=db",
            "x509 -req -in server.csr -signkey server.key -out server.crt",
        ] {
            let made = Command::new("openssl")
                .args(arguments.split(' '))
                .current_dir(directory.path())
                .output()
                .expect("openssl");
            assert!(made.status.success(), "{made:?}");
        }
        files.read().expect("taken");
        let other = TestAuthority::new().write(directory.path(), "n1");
        let key = other.key;
        let error = CertificateFiles { key, ..files }
            .read()
            .expect_err("refused");
        assert!(error.to_string().contains("key does not match"), "{error}");
    }

    #[test]
    fn world_readable_file_is_refused() {
        // Avoid `/tmp`, which may be a tmpfs.
        let file = tempfile::NamedTempFile::new_in(env!("CARGO_MANIFEST_DIR")).expect("a file");
        fs::write(file.path(), "secret").expect("written");
        for (mode, is_read) in [(0o600, true), (0o640, true), (0o644, false)] {
            fs::set_permissions(file.path(), Permissions::from_mode(mode)).expect("own file");
            assert_eq!(read_private(file.path()).is_ok(), is_read, "{mode:o}");
        }
        fs::set_permissions(file.path(), Permissions::from_mode(0o600)).expect("own file");
        fs::write(file.path(), "x".repeat(100_000)).expect("written");
        assert!(read_private(file.path()).is_err());
    }
}
