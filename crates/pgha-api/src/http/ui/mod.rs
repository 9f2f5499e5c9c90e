//! The web UI at `/ui`. Its files are embedded in the binary and load nothing external; its data
//! comes from `/ui/data` of the same member.

mod checks;
mod data;
mod findings;
mod lag;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Json, Router};
use parking_lot::{Mutex, MutexGuard};
use pgha_node::context::Context;

use super::metrics::cached::Cached;
use super::{Tokens, token};
use crate::Features;
use crate::services::AdminService;
use checks::Checks;
use data::Data;
use lag::LagHistory;

/// Each file by its path.
const FILES: [(&str, &str, &str); 8] = [
    ("/ui", "text/html; charset=utf-8", include_str!("page.html")),
    ("/ui/page.css", "text/css", include_str!("page.css")),
    ("/ui/page.js", "text/javascript", include_str!("page.js")),
    ("/ui/parts.js", "text/javascript", include_str!("parts.js")),
    ("/ui/lag.js", "text/javascript", include_str!("lag.js")),
    ("/ui/dom.js", "text/javascript", include_str!("dom.js")),
    ("/ui/words.js", "text/javascript", include_str!("words.js")),
    ("/ui/icon.svg", "image/svg+xml", include_str!("icon.svg")),
];
/// The browser runs nothing but the files above, and text never becomes markup, not even by a
/// mistake in them.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";
/// Browsers ask for a password by this scheme only.
const BASIC_AUTH_CHALLENGE: &str =
    "Basic realm=\"pgha: the token of http.token_file is the password\", charset=\"UTF-8\"";

/// The state shared by the web UI's handlers.
struct WebUi {
    context: Arc<Context>,
    /// The same service that answers `pgha-ctl`.
    service: AdminService,
    lag: Mutex<LagHistory>,
    checks: Cached<Checks>,
}

impl WebUi {
    fn lag(&self) -> MutexGuard<'_, LagHistory> {
        self.lag.lock()
    }
}

/// Returns the web UI's routes, protected by the token if there is one, and starts recording the
/// last hour's lag.
pub(super) fn open(
    context: &Arc<Context>,
    features: &Arc<Features>,
    tokens: Option<Arc<Tokens>>,
) -> Router {
    let web_ui = Arc::new(WebUi {
        context: Arc::clone(context),
        service: AdminService {
            context: Arc::clone(context),
            features: Arc::clone(features),
        },
        lag: Mutex::default(),
        checks: Checks::cached(&features.health),
    });
    context
        .node
        .supervise("lag history", lag::record_continuously(Arc::clone(&web_ui)));
    let mut router = Router::new()
        .route("/ui/data", get(data))
        .route("/ui/", get(async || Redirect::permanent("../ui")));
    for (path, kind, text) in FILES {
        let file = async move || ([(header::CONTENT_TYPE, kind)], text);
        router = router.route(path, get(file));
    }
    if let Some(tokens) = tokens {
        router = router.route_layer(middleware::from_fn_with_state(tokens, token::require_token));
    }
    router
        .route_layer(middleware::from_fn(add_security_headers))
        .with_state(web_ui)
}

async fn data(State(web_ui): State<Arc<WebUi>>) -> Json<Data> {
    Json(Data::of(&web_ui).await)
}

/// Adds security headers, and makes the browser prompt for a missing token.
async fn add_security_headers(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await.into_response();
    let is_unauthorized = response.status() == StatusCode::UNAUTHORIZED;
    let headers = response.headers_mut();
    let all = [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // The files have to match each other after a rollout, and the data has to be current.
        (header::CACHE_CONTROL, "no-store"),
    ];
    let password = is_unauthorized.then_some((header::WWW_AUTHENTICATE, BASIC_AUTH_CHALLENGE));
    for (name, value) in all.into_iter().chain(password) {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}
