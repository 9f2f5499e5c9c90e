//! Health checks: the HTTP status is the answer.

use std::ops::Deref;

use axum::extract::State;
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use pgha_core::sync::Method;
use pgha_guard::clock;

use super::HttpState;
use super::query::CheckQuery;

/// Whether a check succeeds.
type Predicate = fn(&CheckRequest<'_>) -> bool;

/// The checks that ignore the query, by path.
const PLAIN_CHECKS: [(&[&str], Predicate); 4] = [
    (&["/", "/primary", "/read-write"], |it| it.is_primary),
    (&["/leader"], |it| it.is_primary || it.is_standby_leader()),
    (&["/standby-leader"], |it| it.is_standby_leader()),
    // Succeeds while the agent's loop runs, and before there is an agent.
    (&["/liveness"], |it| {
        it.node.joined().is_none() || !it.is_stalled()
    }),
];

/// The checks that take query parameters, by path.
const QUERY_CHECKS: [(&[&str], Predicate); 9] = [
    (&["/replica"], |it| it.is_replica()),
    (&["/read-only"], |it| {
        it.is_tagged_primary() || it.is_replica()
    }),
    // Succeeds if PostgreSQL runs and answers, in a role that it may have. A witness has no
    // PostgreSQL, and succeeds.
    (&["/health"], |it| it.is_healthy() && it.has_tags()),
    (&["/readiness"], |it| it.is_ready()),
    (&["/asynchronous", "/async"], |it| {
        it.sync_method().is_none() && it.is_replica()
    }),
    (&["/synchronous", "/sync"], |it| it.is_sync_standby()),
    // This replica is one of the quorum standbys.
    (&["/quorum"], |it| it.is_quorum_standby()),
    (&["/read-only-sync", "/read-only-synchronous"], |it| {
        it.is_tagged_primary() || it.is_sync_standby()
    }),
    (&["/read-only-quorum"], |it| {
        it.is_tagged_primary() || it.is_quorum_standby()
    }),
];

/// The routes of all health checks. They need no token, because load balancers have none.
pub(super) fn routes() -> Router<HttpState> {
    let mut router = Router::new();
    for (paths, predicate) in PLAIN_CHECKS {
        let handler = async move |State(http): State<HttpState>| {
            respond(&http, predicate, &CheckQuery::default())
        };
        router = add(router, paths, handler);
    }
    for (paths, predicate) in QUERY_CHECKS {
        let handler = async move |State(http): State<HttpState>, query: CheckQuery| {
            respond(&http, predicate, &query)
        };
        router = add(router, paths, handler);
    }
    router
}

/// HAProxy uses OPTIONS unless it is configured otherwise.
fn add<T: 'static>(
    router: Router<HttpState>,
    paths: &[&str],
    handler: impl Handler<T, HttpState>,
) -> Router<HttpState> {
    let add = |router: Router<HttpState>, path: &&str| {
        router.route(path, get(handler.clone()).options(handler.clone()))
    };
    paths.iter().fold(router, add)
}

fn respond(http: &HttpState, predicate: Predicate, query: &CheckQuery) -> Response {
    // Read the gate once, so that the status and the body agree.
    let open = http.gate.open_epoch();
    let request = CheckRequest {
        http,
        is_primary: open.is_some(),
        query,
    };
    let code = match predicate(&request) {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    (code, Json(http.body(open))).into_response()
}

struct CheckRequest<'a> {
    http: &'a HttpState,
    /// Whether the gate is open, as read from the gate itself.
    is_primary: bool,
    query: &'a CheckQuery,
}

impl Deref for CheckRequest<'_> {
    type Target = HttpState;

    fn deref(&self) -> &HttpState {
        self.http
    }
}

impl CheckRequest<'_> {
    fn has_tags(&self) -> bool {
        self.query.matches_tags(&self.tags())
    }

    /// The primary, for callers that would take a replica as well.
    fn is_tagged_primary(&self) -> bool {
        self.is_primary && self.has_tags()
    }

    /// Whether load balancers may send readers to this replica. It need not be streaming, because
    /// no replica does during a failover.
    fn is_replica(&self) -> bool {
        let is_welcoming = self.admission.is_advertised(clock::now());
        is_welcoming && !self.is_excluded_from_reads() && self.matches_query()
    }

    fn is_excluded_from_reads(&self) -> bool {
        let Some(joined) = self.node.joined() else {
            return true;
        };
        let view = joined.raft.state().borrow().clone();
        let member = view.state.members.get(&self.node.config.name);
        member.is_some_and(|member| !member.tags.allow_reads())
    }

    fn is_sync_standby(&self) -> bool {
        self.sync_method().is_some() && self.matches_query()
    }

    fn is_quorum_standby(&self) -> bool {
        self.sync_method() == Some(Method::Quorum) && self.matches_query()
    }

    /// A replica is ready only if its lag is known to be within the request's limit, by default
    /// `max_lag_on_failover`.
    fn is_ready(&self) -> bool {
        let usual = self.node.joined().map(|joined| {
            let view = joined.raft.state().borrow().clone();
            view.state.settings.max_lag_on_failover
        });
        self.is_primary || (self.is_streaming() && self.is_within_lag(self.query.lag.or(usual)))
    }

    /// Whether this replica matches the caller's query.
    fn matches_query(&self) -> bool {
        let state = self.role().1;
        self.has_tags() && self.query.matches_state(state) && self.is_within_lag(self.query.lag)
    }

    /// Whether the replica's lag is known to be at most `max`.
    fn is_within_lag(&self, max: Option<u64>) -> bool {
        let lag = || self.lag(self.query.counts_received);
        max.is_none_or(|max| lag().is_some_and(|lag| lag <= max))
    }
}
