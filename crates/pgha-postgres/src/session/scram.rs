//! Verifiers of passwords: `SCRAM-SHA-256$ROUNDS:SALT$STORED:SERVER` (manual, "pg_authid").
//! PostgreSQL receives only these, never a password.

use std::num::NonZeroU32;

use openssl::base64::{decode_block, encode_block};
use pgha_core::Secret;
use postgres_protocol::password::scram_sha_256;
use ring::{digest, hmac, pbkdf2};

/// A role may store a verifier with any number of rounds. One with more is replaced.
const ROUNDS_MAX: u32 = 100_000;

/// Builds a verifier for a password that a person may have chosen. PostgreSQL's 4096 rounds slow
/// down guessing.
pub(super) fn verifier(password: &Secret) -> String {
    scram_sha_256(password.expose().as_bytes())
}

/// Builds a one-round verifier for a password of 128 random bits, which cannot be guessed. A
/// standby computes the rounds at each login, and after a failover synchronous commits wait for
/// that login.
pub(super) fn verifier_of_random(password: &Secret) -> String {
    let (salt, rounds): ([u8; 16], _) = (rand::random(), NonZeroU32::MIN);
    let [stored, server] = keys(password, &salt, rounds);
    let salt = encode_block(&salt);
    format!("SCRAM-SHA-256${rounds}:{salt}${stored}:{server}")
}

/// Whether `stored` matches the password. Returns `None` if it is not a valid verifier.
pub(super) fn is_verifier_of(stored: &str, password: &Secret) -> Option<bool> {
    let parts: Vec<_> = stored
        .strip_prefix("SCRAM-SHA-256$")?
        .split([':', '$'])
        .collect();
    let [rounds, salt, stored, server] = parts[..] else {
        return None;
    };
    let rounds = NonZeroU32::new(rounds.parse().ok().filter(|it| *it <= ROUNDS_MAX)?)?;
    Some(keys(password, &decode_block(salt).ok()?, rounds) == [stored, server])
}

/// The stored key and the server key (RFC 5802, section 3), in Base64.
fn keys(password: &Secret, salt: &[u8], rounds: NonZeroU32) -> [String; 2] {
    let text = password.expose();
    let text = stringprep::saslprep(text).unwrap_or_else(|_| text.into());
    let (algorithm, mut salted) = (pbkdf2::PBKDF2_HMAC_SHA256, [0; 32]);
    pbkdf2::derive(algorithm, rounds, salt, text.as_bytes(), &mut salted);
    let key = hmac::Key::new(hmac::HMAC_SHA256, &salted);
    let [client, server] = [b"Client Key", b"Server Key"].map(|name| hmac::sign(&key, name));
    // A hash by OpenSSL would load its algorithms, which take 2 MiB of each primary's sidecar.
    let stored = digest::digest(&digest::SHA256, client.as_ref());
    [stored.as_ref(), server.as_ref()].map(encode_block)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verifier_uses_4096_rounds_and_matches_only_its_password() {
        let [password, other] = ["gr\u{fc}n\u{a0}", "green"].map(|it| Secret::new(it.to_owned()));
        let stored = verifier(&password);
        assert!(stored.starts_with("SCRAM-SHA-256$4096:"), "{stored}");
        assert_eq!(is_verifier_of(&stored, &password), Some(true));
        assert_eq!(is_verifier_of(&stored, &other), Some(false));
    }
}
