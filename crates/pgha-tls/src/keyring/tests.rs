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

fn identity(secret: &ClusterSecret, role: Role, ends: Option<SystemTime>) -> Arc<ClientConfig> {
    let text = Identity::issue(secret, "dashboards", role, ends).expect("an identity");
    let identity = Identity::parse(&text).expect("as it was written");
    identity.client().expect("a configuration")
}

/// Performs a handshake. Returns the caller that `server` sees, or the client's error.
pub(crate) async fn seen(server: &Keyring, client: Arc<ClientConfig>) -> Result<Caller, String> {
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
        match server.greet(stream).await {
            Ok(Greeted::Tls {
                mut stream, caller, ..
            }) => {
                stream.write_all(b"y").await.expect("written");
                Some(caller)
            }
            Ok(Greeted::Open(_)) => panic!("it is no plain connection"),
            Err(_) => None,
        }
    };
    let (said, caller) = tokio::join!(calls, greets);
    said.map(|_| caller.expect("greeted"))
}

#[tokio::test]
async fn members_know_each_other_by_the_secret_alone() {
    let secrets = Secrets::from(ClusterSecret::draw());
    let (n1, n2) = (member(&secrets, "n1"), member(&secrets, "n2"));
    let caller = seen(&n1, n2.client()).await;
    assert_eq!(caller, Ok(Caller::Member("n2".to_owned())));

    let elsewhere = member(&ClusterSecret::draw().into(), "n2");
    let refused = seen(&n1, elsewhere.client()).await.expect_err("refused");
    assert!(refused.contains("BadSignature"), "{refused}");
}

#[tokio::test]
async fn an_identity_is_a_person_until_it_ends() {
    let secret = ClusterSecret::draw();
    let n1 = member(&secret.clone().into(), "n1");
    let now = SystemTime::now();
    for role in Role::ALL {
        for ends in [None, Some(now + HOUR)] {
            let name = "dashboards".to_owned();
            let caller = seen(&n1, identity(&secret, role, ends)).await;
            assert_eq!(caller, Ok(Caller::Person { name, role }));
        }
    }
    let over = seen(&n1, identity(&secret, Role::Admin, Some(now - HOUR))).await;
    let Ok(Caller::Stranger(why)) = over else {
        panic!("{over:?}");
    };
    assert!(why.contains("expired"), "{why}");
}

/// Releases up to 0.2.0 issued identities with Ed25519, which few TLS libraries offer.
#[tokio::test]
async fn an_identity_with_an_older_key_goes_on_working() {
    let secret = ClusterSecret::draw();
    let n1 = member(&secret.clone().into(), "n1");
    let person = Caller::Person {
        name: "ann".to_owned(),
        role: Role::Viewer,
    };
    let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
    let people = Authority::of_people(&secret).expect("an authority");
    let issued = people.issue_for(key, &person, None).expect("issued");
    let members = Authority::of_members(&secret).expect("an authority");
    let parts = [
        issued.certificate.pem(),
        issued.key.serialize_pem(),
        members.certificate.pem(),
    ];
    let identity = Identity::parse(&parts.concat()).expect("as it was written");
    let client = identity.client().expect("a configuration");
    assert_eq!(seen(&n1, client).await, Ok(person));
}

/// Connects as gRPC libraries do: they accept neither Ed25519 nor a server that does not negotiate
/// HTTP/2.
#[tokio::test]
async fn programs_of_others_agree_on_http2() {
    let secret = ClusterSecret::draw();
    let n1 = member(&secret.clone().into(), "n1");
    let mut client = (*identity(&secret, Role::Viewer, None)).clone();
    client.alpn_protocols = vec![b"grpc-exp".to_vec(), b"h2".to_vec()];
    let caller = seen(&n1, Arc::new(client)).await;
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
    let secret = ClusterSecret::draw();
    let n1 = member(&secret.clone().into(), "n1");
    let people = Authority::of_people(&secret).expect("an authority");
    let forged = people.issue(&Caller::Member("n2".to_owned()), None);
    let forged = forged.expect("issued");
    let members = Authority::of_members(&secret).expect("an authority");
    let key = PrivateKeyDer::try_from(forged.key.serialize_der()).expect("a key");
    let client = client_config(
        vec![members.certificate.der().clone()],
        vec![forged.certificate.der().clone()],
        key,
        None,
    );
    let client = Arc::new(client.expect("a configuration"));
    let caller = seen(&n1, client).await;
    assert!(matches!(caller, Ok(Caller::Stranger(_))), "{caller:?}");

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
    let server = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_protocol_versions(&[&TLS13])
        .expect("offered")
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![forged.certificate.der().clone()], key);
    let keys = Arc::get_mut(n3.keys.0.get_mut()).expect("the only one");
    keys.server = Arc::new(server.expect("a configuration"));
    assert!(seen(&n3, n2.client()).await.is_err());
}

/// Both members first accept both secrets, then switch to the new one in turn, and finally drop the
/// old one.
#[tokio::test]
async fn a_secret_takes_the_place_of_another_without_a_gap() {
    let (old, new) = (ClusterSecret::draw(), ClusterSecret::draw());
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
            changed.change(step).expect("a keyring");
            assert_eq!(changed.marks(), step.marks());
            let named = |name: &str| Ok(Caller::Member(name.to_owned()));
            assert_eq!(seen(&n1, n2.client()).await, named("n2"));
            assert_eq!(seen(&n2, n1.client()).await, named("n1"));
        }
    }
    let left_behind = member(&steps[0], "n3");
    assert!(seen(&n1, left_behind.client()).await.is_err());
}

/// A host that was removed must not keep the connections that it has.
#[test]
fn a_connection_stands_for_as_long_as_its_secret_is_accepted() {
    let [old, new] = [ClusterSecret::draw(), ClusterSecret::draw()];
    let n1 = member(&old.clone().into(), "n1");
    let proves = |secret: &ClusterSecret| {
        let authority = Authority::of_members(secret).expect("an authority");
        let issued = authority.issue(&Caller::Member("n2".to_owned()), None);
        let certificate = issued.expect("issued").certificate.der().clone();
        let (caller, stands) = n1.keys.get().caller(Some(&[certificate]));
        assert_eq!(caller, Caller::Member("n2".to_owned()));
        stands
    };
    let by_old = proves(&old);
    let both = Secrets {
        own: new.clone(),
        other: Some(old),
    };
    n1.change(&both).expect("a keyring");
    let by_new = proves(&new);
    assert!(by_old.load(Ordering::Relaxed));
    n1.change(&new.into()).expect("a keyring");
    assert!(!by_old.load(Ordering::Relaxed) && by_new.load(Ordering::Relaxed));
}

#[tokio::test]
async fn one_port_takes_both_forms_and_says_which() {
    let n1 = member(&ClusterSecret::draw().into(), "n1");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let mut client = TcpStream::connect(address).await.expect("connected");
    client.write_all(b"PRI * HTTP/2.0").await.expect("written");
    let (stream, _) = listener.accept().await.expect("accepted");
    let greeted = n1.greet(stream).await.expect("greeted");
    let Greeted::Open(mut stream) = greeted else {
        panic!("{greeted:?}");
    };
    assert_eq!(stream.read_u8().await.expect("still there"), b'P');
}

/// The Raft leader may have called while this member still had the old secret.
#[test]
fn a_stranger_has_to_call_again_after_a_change_of_the_secret() {
    let keyring = member(&Secrets::from(ClusterSecret::draw()), "n1");
    let (_, stands) = keyring.keys.get().caller(None);
    assert!(stands.load(Ordering::Relaxed));
    let changed = keyring.change(&Secrets::from(ClusterSecret::draw()));
    changed.expect("changed");
    assert!(!stands.load(Ordering::Relaxed));
}
