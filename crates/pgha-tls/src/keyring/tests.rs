use std::process::Command;
use std::time::{Duration, SystemTime};

use rcgen::{KeyPair, PKCS_ED25519};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsConnector;

use super::*;
use crate::{ClusterSecret, Identity, Role};

const HOUR: Duration = Duration::from_secs(3600);

fn member(secrets: &Secrets, name: &str) -> Keyring {
    Keyring::of(Some(secrets), name, None).expect("a keyring")
}

fn identity(secret: &ClusterSecret, role: Role, expires: Option<SystemTime>) -> Arc<ClientConfig> {
    let text = Identity::issue(secret, "dashboards", role, expires).expect("an identity");
    let identity = Identity::parse(&text).expect("as it was written");
    identity.client().expect("a configuration")
}

/// Performs a handshake. Returns the caller that `server` sees, or the client's error.
pub(crate) async fn handshake(
    server: &Keyring,
    client: Arc<ClientConfig>,
) -> Result<Caller, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let calls = async {
        let stream = TcpStream::connect(address).await.expect("connected");
        let name = ServerName::try_from("elsewhere.example").expect("a name");
        let mut stream = TlsConnector::from(client)
            .connect(name, stream)
            .await
            .map_err(|error| error.to_string())?;
        stream.write_all(b"x").await.expect("written");
        stream.read_u8().await.map_err(|error| error.to_string())
    };
    let greets = async {
        let (stream, _) = listener.accept().await.expect("accepted");
        match server.accept(stream).await {
            Ok(AcceptedStream::Tls {
                mut stream, caller, ..
            }) => {
                stream.write_all(b"y").await.expect("written");
                Some(caller)
            }
            Ok(AcceptedStream::Open(_)) => panic!("it is no plain connection"),
            Err(_) => None,
        }
    };
    let (outcome, caller) = tokio::join!(calls, greets);
    outcome.map(|_| caller.expect("greeted"))
}

#[tokio::test]
async fn members_authenticate_with_the_secret_alone() {
    let secrets = Secrets::from(ClusterSecret::generate());
    let (n1, n2) = (member(&secrets, "n1"), member(&secrets, "n2"));
    let caller = handshake(&n1, n2.client()).await;
    assert_eq!(caller, Ok(Caller::Member("n2".to_owned())));

    let elsewhere = member(&ClusterSecret::generate().into(), "n2");
    let refused = handshake(&n1, elsewhere.client())
        .await
        .expect_err("refused");
    assert!(refused.contains("BadSignature"), "{refused}");
}

#[tokio::test]
async fn identity_is_accepted_until_it_expires() {
    let secret = ClusterSecret::generate();
    let n1 = member(&secret.clone().into(), "n1");
    let now = SystemTime::now();
    for role in Role::ALL {
        for expires in [None, Some(now + HOUR)] {
            let name = "dashboards".to_owned();
            let caller = handshake(&n1, identity(&secret, role, expires)).await;
            assert_eq!(caller, Ok(Caller::Person { name, role }));
        }
    }
    let expired = handshake(&n1, identity(&secret, Role::Admin, Some(now - HOUR))).await;
    let Ok(Caller::Unauthenticated(why)) = expired else {
        panic!("{expired:?}");
    };
    assert!(why.contains("expired"), "{why}");
}

/// Releases up to 0.2.0 issued identities with Ed25519, which few TLS libraries offer.
#[tokio::test]
async fn ed25519_identity_still_works() {
    let secret = ClusterSecret::generate();
    let n1 = member(&secret.clone().into(), "n1");
    let person = Caller::Person {
        name: "ann".to_owned(),
        role: Role::Viewer,
    };
    let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
    let operators = Authority::for_operators(&secret).expect("an authority");
    let issued = operators.issue_for(key, &person, None).expect("issued");
    let members = Authority::for_members(&secret).expect("an authority");
    let parts = [
        issued.certificate.pem(),
        issued.key.serialize_pem(),
        members.certificate.pem(),
    ];
    let identity = Identity::parse(&parts.concat()).expect("as it was written");
    let client = identity.client().expect("a configuration");
    assert_eq!(handshake(&n1, client).await, Ok(person));
}

/// Connects as gRPC libraries do: they accept neither Ed25519 nor a server that does not negotiate
/// HTTP/2.
#[tokio::test]
async fn third_party_clients_negotiate_http2() {
    let secret = ClusterSecret::generate();
    let n1 = member(&secret.clone().into(), "n1");
    let mut client = (*identity(&secret, Role::Viewer, None)).clone();
    client.alpn_protocols = vec![b"grpc-exp".to_vec(), b"h2".to_vec()];
    let caller = handshake(&n1, Arc::new(client)).await;
    assert!(matches!(caller, Ok(Caller::Person { .. })), "{caller:?}");

    let text = Identity::issue(&secret, "program", Role::Viewer, None).expect("an identity");
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, &*text).expect("written");
    let read = Command::new("openssl")
        .args(["pkey", "-noout", "-in"])
        .arg(file.path())
        .output()
        .expect("openssl");
    assert!(read.status.success(), "{read:?}");
}

/// The authority for operators must not be able to certify members, although both derive from the
/// same secret.
#[tokio::test]
async fn a_person_cannot_pass_for_a_member() {
    let secret = ClusterSecret::generate();
    let n1 = member(&secret.clone().into(), "n1");
    let operators = Authority::for_operators(&secret).expect("an authority");
    let forged = operators.issue(&Caller::Member("n2".to_owned()), None);
    let forged = forged.expect("issued");
    let members = Authority::for_members(&secret).expect("an authority");
    let key = PrivateKeyDer::try_from(forged.key.serialize_der()).expect("a key");
    let client = client_config(
        vec![members.certificate.der().clone()],
        vec![forged.certificate.der().clone()],
        key,
        None,
    );
    let client = Arc::new(client.expect("a configuration"));
    let caller = handshake(&n1, client).await;
    assert!(
        matches!(caller, Ok(Caller::Unauthenticated(_))),
        "{caller:?}"
    );

    // Nor does a member accept such a certificate from a server.
    let (n2, mut n3) = (
        member(&secret.clone().into(), "n2"),
        member(&secret.into(), "n3"),
    );
    let key = PrivateKeyDer::try_from(forged.key.serialize_der()).expect("a key");
    let verifier = Arc::new(AnyCaller {
        signatures: Arc::clone(&n3.keys.get().accepted[0].members),
        trusted: None,
    });
    let server = ServerConfig::builder_with_provider(Arc::new(crate::crypto_provider()))
        .with_protocol_versions(&[&TLS13])
        .expect("offered")
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![forged.certificate.der().clone()], key);
    let keys = Arc::get_mut(n3.keys.0.get_mut()).expect("the only one");
    keys.server = Arc::new(server.expect("a configuration"));
    assert!(handshake(&n3, n2.client()).await.is_err());
}

/// Both members first accept both secrets, then switch to the new one in turn, and finally drop the
/// old one.
#[tokio::test]
async fn secret_rotates_without_downtime() {
    let (old, new) = (ClusterSecret::generate(), ClusterSecret::generate());
    let both = |own: &ClusterSecret, other: &ClusterSecret| Secrets {
        own: own.clone(),
        other: Some(other.clone()),
    };
    let steps = [
        Secrets::from(old.clone()),
        both(&old, &new),
        both(&new, &old),
        Secrets::from(new.clone()),
    ];
    let (n1, n2) = (member(&steps[0], "n1"), member(&steps[0], "n2"));
    for step in &steps[1..] {
        for changed in [&n1, &n2] {
            changed.set_secrets(step).expect("a keyring");
            assert_eq!(changed.fingerprints(), step.fingerprints());
            let named = |name: &str| Ok(Caller::Member(name.to_owned()));
            assert_eq!(handshake(&n1, n2.client()).await, named("n2"));
            assert_eq!(handshake(&n2, n1.client()).await, named("n1"));
        }
    }
    let left_behind = member(&steps[0], "n3");
    assert!(handshake(&n1, left_behind.client()).await.is_err());
}

/// A host that was removed must not keep the connections that it has.
#[test]
fn connection_is_valid_while_its_secret_is_accepted() {
    let [old, new] = [ClusterSecret::generate(), ClusterSecret::generate()];
    let n1 = member(&old.clone().into(), "n1");
    let proves = |secret: &ClusterSecret| {
        let authority = Authority::for_members(secret).expect("an authority");
        let issued = authority.issue(&Caller::Member("n2".to_owned()), None);
        let certificate = issued.expect("issued").certificate.der().clone();
        let (caller, is_valid) = n1.keys.get().authenticate(Some(&[certificate]));
        assert_eq!(caller, Caller::Member("n2".to_owned()));
        is_valid
    };
    let by_old = proves(&old);
    let both = Secrets {
        own: new.clone(),
        other: Some(old),
    };
    n1.set_secrets(&both).expect("a keyring");
    let by_new = proves(&new);
    assert!(by_old.load(Ordering::Relaxed));
    n1.set_secrets(&new.into()).expect("a keyring");
    assert!(!by_old.load(Ordering::Relaxed) && by_new.load(Ordering::Relaxed));
}

#[tokio::test]
async fn tls_port_also_accepts_plaintext() {
    let n1 = member(&ClusterSecret::generate().into(), "n1");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let mut client = TcpStream::connect(address).await.expect("connected");
    client.write_all(b"PRI * HTTP/2.0").await.expect("written");
    let (stream, _) = listener.accept().await.expect("accepted");
    let greeted = n1.accept(stream).await.expect("greeted");
    let AcceptedStream::Open(mut stream) = greeted else {
        panic!("{greeted:?}");
    };
    assert_eq!(stream.read_u8().await.expect("still there"), b'P');
}

/// The Raft leader may have called while this member still had the old secret.
#[test]
fn unauthenticated_caller_must_reconnect_after_a_secret_change() {
    let keyring = member(&Secrets::from(ClusterSecret::generate()), "n1");
    let (_, is_valid) = keyring.keys.get().authenticate(None);
    assert!(is_valid.load(Ordering::Relaxed));
    let changed = keyring.set_secrets(&Secrets::from(ClusterSecret::generate()));
    changed.expect("changed");
    assert!(!is_valid.load(Ordering::Relaxed));
}
