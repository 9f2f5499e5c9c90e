//! Logs in to PostgreSQL with the client's password, as libpq would.

use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{SCRAM_SHA_256, SCRAM_SHA_256_PLUS};

use crate::scram::{Password, Scram};
use crate::wire::{Fields, Writer};

const OK: i32 = 0;
pub(crate) const CLEARTEXT: i32 = 3;
const MD5: i32 = 5;
const SASL: i32 = 10;
const SASL_CONTINUE: i32 = 11;
const SASL_FINAL: i32 = 12;

pub(crate) const UNSUPPORTED_METHOD: &str = "pgha proxy --keep-sessions does not support \
    certificate, GSSAPI, SSPI or OAuth authentication; use a password, or run the proxy without \
    --keep-sessions";
const UNVERIFIED_CLEARTEXT: &str = "the server requested a cleartext password, which pgha proxy \
    sends only over verified TLS; start the proxy with --sslmode verify-full and --sslrootcert";
const NO_CHANNEL_BINDING: &str = "--require-channel-binding is set, but the server did not offer \
    SCRAM authentication with channel binding";

/// The TLS state of a server connection.
#[derive(Clone, Debug, Default)]
pub struct Encryption {
    /// Whether the server's certificate was verified.
    pub is_verified: bool,
    /// The data for channel binding, if the certificate supports it.
    pub certificate_hash: Option<Vec<u8>>,
}

/// The client's startup message and password.
pub(crate) struct Credentials {
    pub(crate) startup: Vec<u8>,
    pub(crate) password: Option<Password>,
}

impl Credentials {
    /// A parameter of the startup message. As in PostgreSQL, the last one counts.
    pub(crate) fn parameter(&self, name: &str) -> Option<&[u8]> {
        let (mut fields, mut found) = (Fields(self.startup.get(8..)?), None);
        while !fields.0.is_empty() {
            let (key, value) = (fields.string(), fields.string());
            found = (key == name.as_bytes()).then_some(value).or(found);
        }
        found
    }

    pub(crate) fn is_replication(&self) -> bool {
        let is_off = |it: &[u8]| {
            matches!(
                &it.to_ascii_lowercase()[..],
                b"false" | b"off" | b"no" | b"0"
            )
        };
        self.parameter("replication").is_some_and(|it| !is_off(it))
    }
}

pub(crate) enum LoginError {
    NeedsPassword,
    Refused(String),
}

/// One authentication exchange.
pub(crate) struct Login {
    pub(crate) encryption: Option<Encryption>,
    /// Channel binding is required, and has not begun.
    lacks_binding: bool,
    /// Set until the server has proved that it knows the password.
    scram: Option<Box<Scram>>,
    pub(crate) is_authenticated: bool,
}

impl Login {
    pub(crate) const fn new(encryption: Option<Encryption>, requires_binding: bool) -> Self {
        Self {
            encryption,
            lacks_binding: requires_binding,
            scram: None,
            is_authenticated: false,
        }
    }

    /// Answers an authentication request.
    pub(crate) fn respond(
        &mut self,
        mut request: Fields<'_>,
        credentials: &mut Credentials,
        to: &mut Writer,
    ) -> Result<(), LoginError> {
        let refused = |why: &str| LoginError::Refused(why.to_owned());
        let user = credentials.parameter("user").unwrap_or_default().to_vec();
        let password = credentials
            .password
            .as_mut()
            .ok_or(LoginError::NeedsPassword);
        match (request.int(), &mut self.scram) {
            (SASL_CONTINUE, Some(scram)) => {
                let proof = scram
                    .prove(request.0, password?)
                    .map_err(LoginError::Refused)?;
                to.message(b'p', &[proof.as_bytes()]);
            }
            (SASL_FINAL, Some(scram)) if scram.verify(request.0) => self.scram = None,
            (_, Some(_)) => {
                return Err(refused("the server did not complete SCRAM authentication"));
            }
            (SASL, None) => {
                let (header, binding) = self.choose_binding(request.0).map_err(refused)?;
                password?;
                let mechanism = if binding.is_empty() {
                    SCRAM_SHA_256
                } else {
                    SCRAM_SHA_256_PLUS
                };
                let (scram, first) = Scram::start(header, binding, &rand::random::<[u8; 18]>());
                let length = (first.len() as u32).to_be_bytes();
                to.message(
                    b'p',
                    &[mechanism.as_bytes(), b"\0", &length, first.as_bytes()],
                );
                (self.scram, self.lacks_binding) = (Some(Box::new(scram)), false);
            }
            (OK | CLEARTEXT | MD5, None) if self.lacks_binding => {
                return Err(refused(NO_CHANNEL_BINDING));
            }
            (OK, None) => self.is_authenticated = true,
            (CLEARTEXT, None) if self.encryption.as_ref().is_some_and(|it| it.is_verified) => {
                to.message(b'p', &[&password?.text, b"\0"]);
            }
            (CLEARTEXT, None) => return Err(refused(UNVERIFIED_CLEARTEXT)),
            (MD5, None) => {
                let hash = md5_hash(&user, &password?.text, request.int().to_be_bytes());
                to.message(b'p', &[hash.as_bytes(), b"\0"]);
            }
            _ => return Err(refused(UNSUPPORTED_METHOD)),
        }
        Ok(())
    }

    /// Returns the GS2 header and the data for channel binding.
    fn choose_binding(&self, offer: &[u8]) -> Result<(&'static str, &[u8]), &'static str> {
        let offers = |name: &str| offer.split(|it| *it == 0).any(|it| it == name.as_bytes());
        match self
            .encryption
            .as_ref()
            .and_then(|it| it.certificate_hash.as_deref())
        {
            Some(hash) if offers(SCRAM_SHA_256_PLUS) => Ok(("p=tls-server-end-point,,", hash)),
            _ if !offers(SCRAM_SHA_256) => Err(UNSUPPORTED_METHOD),
            _ if self.lacks_binding => Err(NO_CHANNEL_BINDING),
            // Lets the server detect that its offer of channel binding was removed on the way.
            Some(_) => Ok(("y,,", &[])),
            None => Ok(("n,,", &[])),
        }
    }
}
