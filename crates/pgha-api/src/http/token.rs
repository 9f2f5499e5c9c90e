//! Token authentication for everything but the health checks.

use std::io;
use std::path::Path;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use parking_lot::RwLock;
use pgha_config::read_tokens;
use pgha_core::Secret;
use subtle::{Choice, ConstantTimeEq};

/// The tokens of a file, which can change while the port serves.
#[derive(Debug)]
pub struct Tokens(RwLock<Vec<Secret>>);

impl Tokens {
    pub fn read(path: &Path) -> io::Result<Self> {
        Ok(Self(RwLock::new(read_tokens(path)?)))
    }

    /// Rereads the token file. If it is invalid, the previous tokens stay in effect.
    pub(super) fn reload(&self, path: &Path) -> io::Result<()> {
        let tokens = read_tokens(path)?;
        *self.0.write() = tokens;
        Ok(())
    }

    fn check(&self, headers: &HeaderMap) -> Result<(), &'static str> {
        let header = headers.get(header::AUTHORIZATION);
        let token = header.and_then(|header| token_in(header.as_bytes()));
        let token =
            token.ok_or("this endpoint requires the header `Authorization: Bearer TOKEN`")?;
        let tokens = self.0.read();
        // Compare in constant time.
        let equal = |known: &Secret| known.expose().as_bytes().ct_eq(&token);
        let fits = tokens.iter().map(equal);
        match fits.fold(Choice::from(0), |one, other| one | other).into() {
            true => Ok(()),
            false => Err("invalid token: it is not in this member's http.token_file"),
        }
    }
}

/// Extracts the token from a header. Tools made for Patroni only support Basic authentication, so
/// the password counts as a token, with any user name.
fn token_in(header: &[u8]) -> Option<Vec<u8>> {
    let end = header.iter().position(|byte| *byte == b' ')?;
    let (scheme, given) = (&header[..end], header[end..].trim_ascii());
    if scheme.eq_ignore_ascii_case(b"Bearer") {
        return Some(given.to_vec());
    }
    if !scheme.eq_ignore_ascii_case(b"Basic") {
        return None;
    }
    let pair = BASE64_STANDARD.decode(given).ok()?;
    let colon = pair.iter().position(|byte| *byte == b':')?;
    Some(pair[colon + 1..].to_vec())
}

/// Middleware that rejects requests without a valid token.
pub(super) async fn require_token(
    State(tokens): State<Arc<Tokens>>,
    request: Request,
    next: Next,
) -> Response {
    match tokens.check(request.headers()) {
        Ok(()) => next.run(request).await,
        Err(why) => {
            let scheme = [(header::WWW_AUTHENTICATE, "Bearer")];
            (StatusCode::UNAUTHORIZED, scheme, format!("{why}\n")).into_response()
        }
    }
}
