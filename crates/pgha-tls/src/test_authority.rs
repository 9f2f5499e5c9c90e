//! A typical team CA for tests: a root, and an intermediate that signs.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair,
    PKCS_ECDSA_P256_SHA256,
};

use crate::CertificateFiles;

pub(crate) struct TestAuthority {
    pub(crate) root: Certificate,
    pub(crate) intermediate: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

impl TestAuthority {
    pub(crate) fn new() -> Self {
        let key = || KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        let params = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        };
        let (root_key, root) = (key(), params("root"));
        let signed = root.self_signed(&root_key).expect("a root");
        let root = Issuer::new(root, root_key);
        let (between_key, between) = (key(), params("intermediate"));
        let intermediate = between.signed_by(&between_key, &root);
        Self {
            root: signed,
            intermediate: intermediate.expect("an intermediate"),
            issuer: Issuer::new(between, between_key),
        }
    }

    /// Certificate, chain and key as PEM.
    pub(crate) fn issue(&self, params: &CertificateParams) -> (String, String) {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("signed");
        let chain = certificate.pem() + &self.intermediate.pem();
        (chain, key.serialize_pem())
    }

    /// Writes the certificate and key files for a server called `name`.
    pub(crate) fn write(&self, directory: &Path, name: &str) -> CertificateFiles {
        let params = CertificateParams::new([name.to_owned()]).expect("a name");
        let (certificate, key) = self.issue(&params);
        let files = CertificateFiles {
            certificate: directory.join(format!("{name}.crt")),
            key: directory.join(format!("{name}.key")),
        };
        fs::write(&files.certificate, certificate).expect("written");
        write_private(&files.key, &key);
        files
    }
}

pub(crate) fn write_private(path: &Path, text: impl AsRef<[u8]>) {
    fs::write(path, text).expect("written");
    fs::set_permissions(path, Permissions::from_mode(0o600)).expect("own file");
}
