//! Which servers get the client's password, and in which form.

use pgha_core::Mono;
use pgha_session::{Encryption, Need, Options, Session};

use crate::wire::{message, startup};

const OK: &str = "\0\0\0\0";
const CLEARTEXT: &str = "\0\0\0\x03";
const MD5: &str = "\0\0\0\x05salt";
const SCRAM: &str = "\0\0\0\x0aSCRAM-SHA-256\0\0";
const SCRAM_PLUS: &str = "\0\0\0\x0aSCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0\0";

fn tls(is_verified: bool) -> Option<Encryption> {
    Some(Encryption {
        is_verified,
        certificate_hash: Some(b"hash".to_vec()),
    })
}

fn connect(encryption: Option<Encryption>, requires_channel_binding: bool) -> Session {
    let options = Options {
        requires_channel_binding,
        ..Options::default()
    };
    let mut session = Session::new(&startup(), options);
    session.connected(encryption);
    session
}

/// Returns the response to an authentication request, or `None` if the session refuses it.
fn respond(session: &mut Session, request: &str) -> Option<String> {
    session.sent_to_server(session.for_server().len());
    session.receive_from_server(&message(b'R', request), Mono::ZERO);
    if session.for_client() == message(b'R', CLEARTEXT) {
        session.sent_to_client(session.for_client().len());
        session.receive_from_client(&message(b'p', "secret\0"));
    }
    if session.need() == Need::Close {
        assert_eq!(session.for_server(), b"");
        assert!(String::from_utf8_lossy(session.for_client()).contains("C28000"));
        return None;
    }
    Some(String::from_utf8_lossy(session.for_server()).into())
}

/// Answers the first SCRAM message, and returns the session's proof.
fn challenge(session: &mut Session, first: &str) -> String {
    let (_, nonce) = first.split_once(",r=").unwrap();
    respond(session, &format!("\0\0\0\x0br={nonce}x,s=c2FsdA==,i=1")).unwrap()
}

#[test]
fn a_cleartext_password_needs_verified_tls() {
    assert_eq!(respond(&mut connect(None, false), CLEARTEXT), None);
    assert_eq!(respond(&mut connect(tls(false), false), CLEARTEXT), None);
    let mut session = connect(tls(true), false);
    assert!(
        respond(&mut session, CLEARTEXT)
            .unwrap()
            .ends_with("secret\0")
    );
    // This also holds once the session has the password.
    session.server_lost();
    session.connected(tls(false));
    assert_eq!(respond(&mut session, CLEARTEXT), None);
}

#[test]
fn the_server_must_complete_scram() {
    let wrong_signature = "\0\0\0\x0cv=AAAA";
    for request in [OK, CLEARTEXT, MD5, SCRAM, wrong_signature] {
        for has_proof in [false, true] {
            let mut session = connect(tls(true), false);
            let first = respond(&mut session, SCRAM).unwrap();
            if has_proof {
                challenge(&mut session, &first);
            }
            assert_eq!(respond(&mut session, request), None, "{request:?}");
        }
    }
}

#[test]
fn channel_binding_is_used_if_possible() {
    // The last column is the header and any certificate hash in Base64.
    for (encryption, offer, header, binding) in [
        (
            tls(false),
            SCRAM_PLUS,
            "p=tls-server-end-point,,",
            "cD10bHMtc2VydmVyLWVuZC1wb2ludCwsaGFzaA==",
        ),
        (tls(false), SCRAM, "y,,", "eSws"),
        (None, SCRAM_PLUS, "n,,", "biws"),
    ] {
        let mut session = connect(encryption, false);
        let first = respond(&mut session, offer).unwrap();
        assert!(first.contains(header), "{first:?}");
        assert_eq!(first.contains("-PLUS\0"), header.starts_with('p'));
        assert!(challenge(&mut session, &first).contains(&format!("c={binding},")));
    }
}

#[test]
fn required_channel_binding_excludes_other_methods() {
    for request in [OK, CLEARTEXT, MD5, SCRAM] {
        assert_eq!(respond(&mut connect(tls(true), true), request), None);
    }
    assert_eq!(respond(&mut connect(None, true), SCRAM_PLUS), None);
    assert!(respond(&mut connect(tls(false), true), SCRAM_PLUS).is_some());
}
