use std::fs;
use std::path::Path;
use std::time::SystemTime;

use rcgen::string::Ia5String;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, SanType};

use super::*;
use crate::keyring::tests::handshake;
use crate::test_authority::{TestAuthority, write_private};
use crate::{ClusterSecret, Identity, Keyring, Role, Secrets};

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// A test CA and a directory for the certificates that it issues.
struct TestPki {
    authority: TestAuthority,
    directory: tempfile::TempDir,
}

impl TestPki {
    fn new() -> Self {
        let pki = Self {
            authority: TestAuthority::new(),
            directory: tempfile::tempdir().expect("a directory"),
        };
        fs::write(pki.path("ca.crt"), pki.authority.root.pem()).expect("written");
        pki
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Issues a certificate for `member`, overwriting its current one.
    fn issue(&self, member: &str, params: &CertificateParams) -> OwnFiles {
        let (certificate, key) = self.authority.issue(params);
        let files = OwnFiles {
            authority: self.path("ca.crt"),
            member: CertificateFiles {
                certificate: self.path(&format!("{member}.crt")),
                key: self.path(&format!("{member}.key")),
            },
        };
        fs::write(&files.member.certificate, certificate).expect("written");
        write_private(&files.member.key, key);
        files
    }

    fn certificate(&self, member: &str) -> Arc<OwnCertificate> {
        let files = self.issue(member, &params(member));
        Arc::new(OwnCertificate::read(files, member).expect("accepted"))
    }

    fn keyring(&self, member: &str, secrets: Option<&Secrets>) -> Keyring {
        Keyring::of(secrets, member, Some(self.certificate(member))).expect("a keyring")
    }

    fn person(&self, expires: SystemTime) -> Identity {
        let mut params = CertificateParams::default();
        let uri = Ia5String::try_from("pgha:operator/ann").expect("a URI");
        params.subject_alt_names.push(SanType::URI(uri));
        params.not_after = expires.into();
        let (certificate, key) = self.authority.issue(&params);
        let parts = [certificate, key, self.authority.root.pem()];
        Identity::parse(&parts.concat()).expect("an identity")
    }
}

fn params(name: &str) -> CertificateParams {
    CertificateParams::new([format!("{name}.db.example"), name.to_owned()]).expect("names")
}

fn is_member(caller: Result<Caller, String>) -> bool {
    matches!(caller, Ok(Caller::Member(_)))
}

#[tokio::test]
async fn certificates_replace_the_secret_one_member_at_a_time() {
    let pki = TestPki::new();
    let secrets = Secrets::from(ClusterSecret::generate());
    let secret = Keyring::of(Some(&secrets), "n1", None).expect("a keyring");
    let both = pki.keyring("n2", Some(&secrets));
    let other = pki.keyring("n3", Some(&secrets));
    let alone = pki.keyring("n4", None);
    for (one, next) in [(&secret, &both), (&both, &other), (&both, &alone)] {
        assert!(is_member(handshake(one, next.client()).await));
        assert!(is_member(handshake(next, one.client()).await));
    }
    assert!(handshake(&alone, secret.client()).await.is_err());
    assert!(handshake(&secret, alone.client()).await.is_err());
    let elsewhere = TestPki::new().keyring("n5", None);
    assert!(handshake(&alone, elsewhere.client()).await.is_err());
}

#[tokio::test]
async fn expired_certificate_is_accepted_only_for_members() {
    let pki = TestPki::new();
    let now = SystemTime::now();
    let mut old = params("n1");
    old.not_before = (now - YEAR).into();
    old.not_after = (now - YEAR / 2).into();
    let old = OwnCertificate::read(pki.issue("n1", &old), "n1").expect("accepted");
    assert!(old.validity_period().end < now.duration_since(SystemTime::UNIX_EPOCH).expect("later"));
    let n1 = Keyring::of(None, "n1", Some(Arc::new(old))).expect("a keyring");
    let n2 = pki.keyring("n2", None);
    assert!(is_member(handshake(&n2, n1.client()).await));
    assert!(is_member(handshake(&n1, n2.client()).await));

    let ann = pki.person(now + YEAR).client().expect("a configuration");
    let person = Caller::Person {
        name: "ann".to_owned(),
        role: Role::Operator,
    };
    assert_eq!(handshake(&n2, ann).await, Ok(person));
    let expired = pki.person(now - YEAR).client().expect("a configuration");
    let expired = handshake(&n2, expired).await;
    assert!(matches!(expired, Ok(Caller::Unauthenticated(why)) if why.contains("expired")));
}

#[tokio::test]
async fn renewed_certificate_applies_to_new_connections() {
    let (pki, next) = (TestPki::new(), TestPki::new());
    let own = pki.certificate("n1");
    let n1 = Keyring::of(None, "n1", Some(Arc::clone(&own))).expect("a keyring");
    let n2 = pki.keyring("n2", None);
    fs::write(pki.path("ca.crt"), next.authority.root.pem()).expect("written");
    own.reload()
        .expect_err("the new authority has not signed it");
    assert!(is_member(handshake(&n2, n1.client()).await));
    let (certificate, key) = next.authority.issue(&params("n1"));
    fs::write(pki.path("n1.crt"), certificate).expect("written");
    write_private(&pki.path("n1.key"), key);
    own.reload().expect("they fit together");
    assert!(handshake(&n1, n2.client()).await.is_err());
    let n3 = next.keyring("n3", None);
    assert!(is_member(handshake(&n1, n3.client()).await));
    assert!(is_member(handshake(&n3, n1.client()).await));
}

#[test]
fn a_certificate_that_members_would_refuse_is_refused_at_once() {
    let pki = TestPki::new();
    let refused = |files: OwnFiles, why: &str| {
        let error = OwnCertificate::read(files, "n1")
            .expect_err(why)
            .to_string();
        assert!(error.contains(why) && !error.contains('\n'), "{error}");
    };
    refused(pki.issue("n1", &params("n2")), "this member is n1");
    let mut server = params("n1");
    server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    refused(pki.issue("n1", &server), "clientAuth");
    let mut common = CertificateParams::default();
    common.distinguished_name.push(DnType::CommonName, "n1");
    let files = pki.issue("n1", &common);
    OwnCertificate::read(files.clone(), "n1").expect("a common name is one, too");
    truncate_chain(&files.member.certificate);
    refused(files.clone(), "append that CA's certificate to this file");
    fs::write(&files.authority, TestPki::new().authority.root.pem()).expect("written");
    refused(files, "is not signed by the CA");
}

/// Keeps only the first certificate in a file.
fn truncate_chain(path: &Path) {
    let text = fs::read_to_string(path).expect("text");
    let end = text.rfind("-----BEGIN").expect("two certificates");
    fs::write(path, &text[..end]).expect("written");
}
