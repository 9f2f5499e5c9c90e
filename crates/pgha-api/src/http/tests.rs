//! What a member answers before it belongs to a cluster.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::response::Parts;
use axum::http::{Method, Request, StatusCode, request};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use pgha_config::{Config, ConfigArgs, ProcessEnv};
use pgha_core::{Generation, Mono, Reason};
use pgha_node::access::Access;
use pgha_node::context::Context;
use pgha_node::formation::Formation;
use pgha_proxy::{Limits, Ports};
use pgha_raft::Store;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{HttpState, Tokens, router, with_patroni_paths};
use crate::Features;

fn member(dir: &TempDir, tokens: Option<Arc<Tokens>>) -> Router {
    let context = context(dir);
    with_patroni_paths(router(
        HttpState::new(
            &context,
            &Features::new(&context, tokio::runtime::Handle::current()),
        ),
        tokens,
    ))
}

/// A member that waits for others.
pub(super) fn context(dir: &TempDir) -> Arc<Context> {
    let address = ("PGHA_ADVERTISE".into(), "127.0.0.1:1".into());
    let environment = ProcessEnv::new([address], Some("n1".to_owned())).expect("text");
    let config = Config::load(&ConfigArgs::default(), &environment).expect("the defaults");
    let config = Arc::new(config);
    let store = Store::open(&dir.path().join("raft")).expect("a store");
    let formation = Formation::new(
        Arc::clone(&config),
        store,
        false,
        Generation(0),
        pgha_node::adopt::ExistingCluster::default(),
    );
    let waiting = (Reason::Forming, "the others".to_owned());
    let free = "127.0.0.1:0".parse().expect("an address");
    let limits = Limits::default();
    let ports = Ports::bind(free, free, limits).expect("free ports");
    let context = Context::new(
        config,
        Mono::ZERO,
        Arc::new(Access::without_secret(true)),
        formation,
        None,
        ports.stats(),
    );
    context.node.waiting.send_replace(waiting);
    Arc::new(context)
}

/// The answer, with its body as text.
pub(super) async fn send_request(router: &Router, request: request::Builder) -> (Parts, String) {
    let request = request.body(Body::empty()).expect("a request");
    let answer = TowerToHyperService::new(router.clone()).call(request).await;
    let (head, body) = answer.expect("an answer").into_parts();
    let body = to_bytes(body, 1 << 20).await.expect("a whole body");
    (head, String::from_utf8_lossy(&body).into_owned())
}

#[tokio::test]
async fn a_member_without_a_cluster_lists_nothing_and_fails_role_checks() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = member(&dir, None);
    let cluster = json!({"members": [], "scope": "main"});
    let node = json!({
        "state": "starting", "role": "uninitialized", "cluster_unlocked": true, "dcs_last_seen": 0,
        "patroni": {"version": "4.1.0", "scope": "main", "name": "n1"},
    });
    let documents = [
        ("/cluster", cluster),
        ("/history", json!([])),
        ("/patroni", node),
    ];
    for (path, body) in documents {
        let (head, actual) = send_request(&member, Request::get(path)).await;
        let actual: Value = serde_json::from_str(&actual).expect("JSON");
        assert_eq!((head.status, actual), (StatusCode::OK, body), "{path}");
    }
    for path in [
        "/async",
        "/sync",
        "/quorum",
        "/read-only-sync",
        "/read-only-synchronous",
        "/standby-leader",
        "/standby_leader",
        "/master",
        "/replica/?lag=10mb&replication_state=streaming",
        // What HAProxy sends for `option httpchk GET`.
        "GET",
    ] {
        for method in [Method::GET, Method::HEAD, Method::OPTIONS] {
            let request = Request::builder().method(method.clone()).uri(path);
            let (head, _) = send_request(&member, request).await;
            assert_eq!(
                head.status,
                StatusCode::SERVICE_UNAVAILABLE,
                "{method} {path}"
            );
        }
    }
}

#[tokio::test]
async fn all_but_health_checks_require_a_token() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token");
    let write = |text: &str| {
        std::fs::write(&file, text).expect("written");
        std::fs::set_permissions(&file, Permissions::from_mode(0o600)).expect("own file");
    };
    let (old, new) = ("0123456789abcdef", "fedcba9876543210");
    write(&format!("{new}\r\n{old}\r\n"));
    let tokens = Arc::new(Tokens::read(&file).expect("two tokens"));
    let member = member(&dir, Some(Arc::clone(&tokens)));
    for path in ["/", "/primary", "/replica?lag=1MB", "/liveness", "/health"] {
        let (head, _) = send_request(&member, Request::get(path)).await;
        assert_ne!(head.status, StatusCode::UNAUTHORIZED, "{path}");
    }
    for path in [
        "/metrics", "/cluster", "/history", "/patroni", "/config", "/later",
    ] {
        let (head, body) = send_request(&member, Request::get(path)).await;
        assert_eq!(head.status, StatusCode::UNAUTHORIZED, "{path}");
        assert_eq!(head.headers["www-authenticate"], "Bearer");
        assert!(body.contains("Authorization: Bearer TOKEN"), "{body}");
    }
    let status = async |header: String| {
        let request = Request::get("/metrics").header("authorization", header);
        send_request(&member, request).await.0.status
    };
    // The last one is `tool:0123456789abcdef`.
    for good in [
        format!("Bearer {old}"),
        format!("bearer  {new}"),
        "Basic dG9vbDowMTIzNDU2Nzg5YWJjZGVm".to_owned(),
    ] {
        assert_eq!(status(good.clone()).await, StatusCode::OK, "{good}");
    }
    for bad in [
        "Bearer ".to_owned(),
        format!("Basic {old}"),
        format!("Bearer {old}0"),
        format!("Bearer {}", &old[1..]),
    ] {
        let actual = status(bad.clone()).await;
        assert_eq!(actual, StatusCode::UNAUTHORIZED, "{bad}");
    }
    write(new);
    tokens.reload(&file).expect("accepted");
    let gone = status(format!("Bearer {old}")).await;
    assert_eq!(gone, StatusCode::UNAUTHORIZED);
    write("short");
    assert!(tokens.reload(&file).is_err());
    assert_eq!(status(format!("Bearer {new}")).await, StatusCode::OK);
}
