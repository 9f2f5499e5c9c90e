//! Tests of the web UI's responses.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use axum::Router;
use axum::http::response::Parts;
use axum::http::{Request, StatusCode};
use serde_json::Value;

use super::{FILES, open};
use crate::Features;
use crate::http::Tokens;
use crate::http::tests::{context, send_request};

async fn get(router: &Router, path: &str, authorization: &str) -> (Parts, String) {
    send_request(
        router,
        Request::get(path).header("authorization", authorization),
    )
    .await
}

#[tokio::test]
async fn a_browser_asks_for_the_token_as_a_password() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token");
    std::fs::write(&file, "0123456789abcdef").expect("written");
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).expect("own file");
    let tokens = Arc::new(Tokens::read(&file).expect("a token"));
    let context = context(&dir);
    let router = open(
        &context,
        &Features::new(&context, tokio::runtime::Handle::current()),
        Some(tokens),
    );
    let paths = FILES.iter().map(|(path, ..)| *path);
    for path in paths.chain(["/ui/data"]) {
        let (head, _) = get(&router, path, "").await;
        assert_eq!(head.status, StatusCode::UNAUTHORIZED, "{path}");
        let scheme = head.headers["www-authenticate"].to_str().expect("text");
        assert!(scheme.starts_with("Basic realm="), "{scheme}");
        // This is `anna:0123456789abcdef`.
        let (head, _) = get(&router, path, "Basic YW5uYTowMTIzNDU2Nzg5YWJjZGVm").await;
        assert_eq!(head.status, StatusCode::OK, "{path}");
        let policy = head.headers["content-security-policy"].to_str();
        assert!(policy.expect("text").starts_with("default-src 'none'"));
    }
}

#[tokio::test]
async fn a_member_without_a_cluster_reports_what_it_waits_for() {
    let dir = tempfile::tempdir().expect("a directory");
    let context = context(&dir);
    let router = open(
        &context,
        &Features::new(&context, tokio::runtime::Handle::current()),
        None,
    );
    let (head, body) = get(&router, "/ui/data", "").await;
    assert_eq!(head.status, StatusCode::OK);
    let data: Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!(data["status"]["answered_by"], "n1");
    assert_eq!(data["troubles"][0]["what"], "the cluster is not formed yet");
    assert_eq!(data["troubles"][0]["detail"], "the others");
    assert_eq!(data["settings"], Value::Null);
}

#[test]
fn the_files_load_nothing_from_elsewhere_and_make_no_markup() {
    for (path, _, text) in FILES {
        let text = text.replace("http://www.w3.org/2000/svg", "");
        for word in ["://", "innerHTML", "insertAdjacent", " style=", " onclick="] {
            assert!(!text.contains(word), "{path} has {word}");
        }
        let imported = text.split("from \"./").skip(1);
        for name in imported.filter_map(|rest| rest.split('"').next()) {
            let is_there =
                |(path, ..): &(&str, &str, &str)| path.strip_prefix("/ui/") == Some(name);
            assert!(FILES.iter().any(is_there), "{path} needs {name}");
        }
    }
}
