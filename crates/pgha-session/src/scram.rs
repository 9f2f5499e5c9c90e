//! The client side of SCRAM-SHA-256 (RFC 5802 and 7677).
//!
//! `postgres-protocol` hashes the password at every login, which would be most of the proxy's work
//! in a failover. All members have the same salt, so a session can keep the result.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};
use stringprep::tables;
use unicode_normalization::UnicodeNormalization as _;
use zeroize::Zeroizing;

/// The server chooses the count, and hashing delays the other sessions of the thread.
const ITERATIONS_MAX: u32 = 1_000_000;

pub(crate) struct Password {
    pub(crate) text: Zeroizing<Vec<u8>>,
    salted: Option<(Salt, Zeroizing<[u8; 32]>)>,
}

type Salt = (Vec<u8>, NonZeroU32);

impl Password {
    pub(crate) fn new(text: &[u8]) -> Self {
        Self {
            text: text.to_vec().into(),
            salted: None,
        }
    }

    fn salted(&mut self, salt: Salt) -> hmac::Key {
        self.salted.take_if(|(known, _)| *known != salt);
        let (_, hash) = self.salted.get_or_insert_with(|| {
            // Like PostgreSQL, use the raw bytes if they cannot be normalized.
            let normal = str::from_utf8(&self.text).ok().and_then(saslprep);
            let text = normal.as_ref().map_or(&self.text[..], |it| it.as_bytes());
            let mut hash = Zeroizing::new([0; 32]);
            pbkdf2::derive(
                pbkdf2::PBKDF2_HMAC_SHA256,
                salt.1,
                &salt.0,
                text,
                &mut *hash,
            );
            (salt, hash)
        });
        key(&**hash)
    }
}

/// SASLprep (RFC 4013) as PostgreSQL does it: the checks apply before the normalization.
fn saslprep(text: &str) -> Option<Zeroizing<String>> {
    const PROHIBITED: [fn(char) -> bool; 9] = [
        tables::ascii_control_character,
        tables::non_ascii_control_character,
        tables::private_use,
        tables::non_character_code_point,
        tables::inappropriate_for_plain_text,
        tables::inappropriate_for_canonical_representation,
        tables::change_display_properties_or_deprecated,
        tables::tagging_character,
        tables::unassigned_code_point,
    ];
    let mapped = || {
        text.chars()
            .map(|it| {
                if tables::non_ascii_space_character(it) {
                    ' '
                } else {
                    it
                }
            })
            .filter(|it| !tables::commonly_mapped_to_nothing(*it))
    };
    let ends = [mapped().next()?, mapped().next_back()?];
    let mixes_directions = mapped().any(tables::bidi_r_or_al)
        && (mapped().any(tables::bidi_l) || !ends.into_iter().all(tables::bidi_r_or_al));
    let is_prohibited = PROHIBITED.iter().any(|test| mapped().any(test));
    (!is_prohibited && !mixes_directions).then(|| Zeroizing::new(mapped().nfkc().collect()))
}

fn key(bytes: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, bytes)
}

/// One exchange.
pub(crate) struct Scram {
    nonce: String,
    /// The GS2 header and the channel binding data, in Base64.
    binding: String,
    /// The server's key, and the text that it has to sign.
    expected: Option<(hmac::Key, String)>,
}

impl Scram {
    /// Returns the exchange and its first message. PostgreSQL ignores the user name in it.
    pub(crate) fn start(header: &str, binding: &[u8], nonce: &[u8]) -> (Self, String) {
        let nonce = STANDARD.encode(nonce);
        let first = format!("{header}n=,r={nonce}");
        let binding = STANDARD.encode([header.as_bytes(), binding].concat());
        (
            Self {
                nonce,
                binding,
                expected: None,
            },
            first,
        )
    }

    /// Answers the server's first message.
    pub(crate) fn prove(
        &mut self,
        challenge: &[u8],
        password: &mut Password,
    ) -> Result<String, String> {
        let challenge = str::from_utf8(challenge).unwrap_or_default();
        let parsed = parse_challenge(challenge)
            .filter(|(nonce, _)| nonce.starts_with(&self.nonce) && self.expected.is_none());
        let (nonce, salt) = parsed.ok_or("the server sent an invalid SCRAM challenge")?;
        if salt.1.get() > ITERATIONS_MAX {
            return Err(format!(
                "the password has {} SCRAM iterations; set it again with scram_iterations at most {ITERATIONS_MAX}",
                salt.1
            ));
        }
        let salted = password.salted(salt);
        let [client, server] = [b"Client Key", b"Server Key"].map(|name| hmac::sign(&salted, name));
        let response = format!("c={},r={nonce}", self.binding);
        let signed = format!("n=,r={},{challenge},{response}", self.nonce);
        let stored = digest::digest(&digest::SHA256, client.as_ref());
        let signature = hmac::sign(&key(stored.as_ref()), signed.as_bytes());
        let pairs = client.as_ref().iter().zip(signature.as_ref());
        let proof: Vec<u8> = pairs.map(|(key, signature)| key ^ signature).collect();
        self.expected = Some((key(server.as_ref()), signed));
        Ok(format!("{response},p={}", STANDARD.encode(proof)))
    }

    /// Whether the server's last message proves that it knows the password.
    pub(crate) fn verify(&self, message: &[u8]) -> bool {
        let signature = message
            .strip_prefix(b"v=")
            .and_then(|it| STANDARD.decode(it).ok());
        let both = self.expected.as_ref().zip(signature);
        both.is_some_and(|((key, signed), it)| hmac::verify(key, signed.as_bytes(), &it).is_ok())
    }
}

fn parse_challenge(text: &str) -> Option<(&str, Salt)> {
    let mut parts = text.split(',');
    let [nonce, salt, count] = ["r=", "s=", "i="].map(|name| parts.next()?.strip_prefix(name));
    Some((nonce?, (STANDARD.decode(salt?).ok()?, count?.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};

    use super::*;

    #[test]
    fn passwords_are_checked_before_they_are_normalized() {
        for (text, expected) in [
            ("a\u{2122}\u{200b}", Some("aTM ")),
            ("a\u{32ff}", None),
            ("a\u{2135}", Some("a\u{5d0}")),
            ("\u{5d0}\u{2122}\u{5d1}", Some("\u{5d0}TM\u{5d1}")),
            ("\u{5d0}a\u{5d1}", None),
            ("\u{ad}", None),
        ] {
            assert_eq!(saslprep(text).as_deref().map(String::as_str), expected);
        }
    }

    #[test]
    fn proofs_match_the_library_also_after_the_salt_has_changed() {
        for text in ["gr\u{fc}n\u{a0}".as_bytes(), b"\xff\x07"] {
            let mut password = Password::new(text);
            for salt in ["s=YQ==,i=2", "s=YQ==,i=2", "s=YQ==,i=3", "s=Yg==,i=3"] {
                let mut library =
                    ScramSha256::new(text, ChannelBinding::tls_server_end_point(vec![7]));
                let (mut own, first) = Scram::start("p=tls-server-end-point,,", &[7], &[]);
                own.nonce = String::from_utf8_lossy(&library.message()[first.len()..]).into();
                assert!(
                    own.prove(format!("r=other,{salt}").as_bytes(), &mut password)
                        .is_err()
                );
                let challenge = format!("r={}x,{salt}", own.nonce);
                library.update(challenge.as_bytes()).expect("valid");
                let proof = own
                    .prove(challenge.as_bytes(), &mut password)
                    .expect("valid");
                assert_eq!(proof.as_bytes(), library.message());

                let (key, signed) = own.expected.as_ref().expect("proved");
                let last =
                    |text: &str| format!("v={}", STANDARD.encode(hmac::sign(key, text.as_bytes())));
                library
                    .finish(last(signed).as_bytes())
                    .expect("the same signature");
                assert!(own.verify(last(signed).as_bytes()) && !own.verify(last("").as_bytes()));
            }
        }
    }
}
