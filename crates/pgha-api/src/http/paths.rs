//! Finds what a path means as Patroni does: a document by the first part of the path, a health check by a word anywhere in
//! it. Load balancers are configured with old names, and with more around them.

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
/// Words and the checks that they lead to, in the order in which they are looked for.
const WORDS: [(&str, &str); 9] = [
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

/// The path under which the router has what is asked for.
fn meant(path: &str) -> &str {
    let first = path.trim_start_matches('/').split('/').next();
    let is_first = |known: &&&str| first == Some(&known[1..]);
    if let Some(document) = DOCUMENTS.iter().find(is_first) {
        return document;
    }
    // These are found by their whole names only, and the page has words of its own.
    if path.contains("sync") || path.contains("quorum") || first == Some("ui") {
        return path;
    }
    match path {
        // `option httpchk GET` of HAProxy takes GET for the path.
        "" => "/",
        _ => {
            let mut words = WORDS.iter();
            let found = words.find(|(word, _)| path.contains(word));
            found.map_or(path, |(_, check)| *check)
        }
    }
}

/// Gives the request the path under which the router has what is asked for.
pub(super) async fn find(mut request: Request) -> Request {
    let uri = request.uri();
    let path = meant(uri.path());
    if path != uri.path() {
        let query = uri.query().map(|query| format!("?{query}"));
        let path = format!("{path}{}", query.unwrap_or_default());
        // What was part of a URI, behind a path from above, is one again.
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
    fn paths_lead_where_patroni_leads_them() {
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
            assert_eq!(meant(path), expected, "{path}");
        }
    }
}
