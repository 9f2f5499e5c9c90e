//! Resolves paths as Patroni does: a document by the first path segment, a health check by a
//! keyword anywhere in the path. Load balancers are configured with old names and extra path
//! segments.

use axum::extract::Request;
use axum::http::Uri;
use axum::http::uri::PathAndQuery;

const DOCUMENTS: [&str; 7] = [
    "/cluster",
    "/config",
    "/history",
    "/liveness",
    "/metrics",
    "/patroni",
    "/readiness",
];
/// Keywords and their health checks, in matching order.
const KEYWORDS: [(&str, &str); 9] = [
    ("standby_leader", "/standby-leader"),
    ("standby-leader", "/standby-leader"),
    ("leader", "/leader"),
    ("master", "/primary"),
    ("primary", "/primary"),
    ("read-write", "/primary"),
    ("replica", "/replica"),
    ("read-only", "/read-only"),
    ("health", "/health"),
];

/// The router's path for a requested path.
fn canonical_path(path: &str) -> &str {
    let first = path.trim_start_matches('/').split('/').next();
    let is_first = |known: &&&str| first == Some(&known[1..]);
    if let Some(document) = DOCUMENTS.iter().find(is_first) {
        return document;
    }
    // These checks match by full name only, and the web UI has its own paths.
    if path.contains("sync") || path.contains("quorum") || first == Some("ui") {
        return path;
    }
    match path {
        // `option httpchk GET` of HAProxy takes GET for the path.
        "" => "/",
        _ => {
            let mut words = KEYWORDS.iter();
            let found = words.find(|(word, _)| path.contains(word));
            found.map_or(path, |(_, check)| *check)
        }
    }
}

/// Rewrites the request's path to its canonical form.
pub(super) async fn rewrite(mut request: Request) -> Request {
    let uri = request.uri();
    let path = canonical_path(uri.path());
    if path != uri.path() {
        let query = uri.query().map(|query| format!("?{query}"));
        let path = format!("{path}{}", query.unwrap_or_default());
        // A known path plus the query of a valid URI always parses.
        if let Ok(path) = PathAndQuery::try_from(path) {
            *request.uri_mut() = Uri::from(path);
        }
    }
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_resolve_as_in_patroni() {
        for (path, expected) in [
            ("", "/"),
            ("/", "/"),
            ("/master", "/primary"),
            ("/read-write/", "/primary"),
            ("/standby_leader", "/standby-leader"),
            ("/standby-leader", "/standby-leader"),
            ("/leader/", "/leader"),
            ("/replica/", "/replica"),
            ("/db1/replica", "/replica"),
            ("//replica", "/replica"),
            ("/read-only/", "/read-only"),
            ("/healthz", "/health"),
            ("/patroni/", "/patroni"),
            ("/cluster/leader", "/cluster"),
            ("/readiness/", "/readiness"),
            ("/read-only-sync", "/read-only-sync"),
            ("/read-only-synchronous", "/read-only-synchronous"),
            ("/read-only-quorum", "/read-only-quorum"),
            ("/ui/primary", "/ui/primary"),
            ("/later", "/later"),
        ] {
            assert_eq!(canonical_path(path), expected, "{path}");
        }
    }
}
