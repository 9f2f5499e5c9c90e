//! The read-only HTTP API: health checks, metrics, Patroni-compatible endpoints and the web UI.

mod checks;
mod cluster;
mod history;
pub mod metrics;
mod node;
mod paths;
mod query;
mod serve;
mod sessions;
mod settings;
mod slot;
#[cfg(test)]
mod tests;
mod token;
mod ui;

use std::ops::Deref;
use std::sync::Arc;

use axum::routing::get;
use axum::{Router, middleware};
use pgha_core::Epoch;
use pgha_core::report::{MemberState, Role};
use pgha_core::sync::Method;
use pgha_guard::clock;
use pgha_health::HealthMonitor;
use pgha_node::context::Context;
use pgha_node::lag::{current_wal_end, lag_of};
use pgha_proto::json::patroni::{Tags, tags};
use pgha_proto::json::status::Check;

use crate::Features;
use cluster::{cluster, sync_method};
use history::history;
use metrics::cached::Cached;
use metrics::{PostgresStatistics, Prober, statistics};
use node::node;
use settings::settings;

pub use serve::start;
pub use token::Tokens;

/// The state shared by the HTTP handlers.
#[derive(Clone)]
struct HttpState {
    context: Arc<Context>,
    monitor: Arc<HealthMonitor>,
    prober: Arc<Cached<Prober>>,
    /// PostgreSQL's own statistics. `None` on a witness.
    statistics: Option<Arc<PostgresStatistics>>,
}

impl HttpState {
    fn new(context: &Arc<Context>, features: &Features) -> Self {
        let server = context.node.server.as_ref();
        let server = server.map(|server| server.session_options());
        let statistics = statistics(&context.node.config, server);
        Self {
            context: Arc::clone(context),
            monitor: Arc::clone(&features.health),
            prober: Arc::new(Prober::cached(&features.health)),
            statistics: statistics.map(Arc::new),
        }
    }
}

impl Deref for HttpState {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

/// The routes. All but the health checks and `/sessions` require a token if one is configured.
fn router(http: HttpState, tokens: Option<Arc<Tokens>>) -> Router {
    let protected = Router::new()
        .route("/metrics", get(metrics::metrics))
        .route("/cluster", get(cluster))
        .route("/history", get(history))
        .route("/patroni", get(node))
        .route("/config", get(settings));
    let protected = match tokens {
        Some(tokens) => {
            protected.layer(middleware::from_fn_with_state(tokens, token::require_token))
        }
        None => protected,
    };
    checks::routes()
        .merge(sessions::routes())
        .merge(protected)
        .with_state(http)
}

/// Also serves every path of `router` under its Patroni aliases. Paths have to be rewritten before
/// routing, hence the outer router.
fn with_patroni_paths(router: Router) -> Router {
    let outer = Router::new().fallback_service(router);
    outer.layer(middleware::map_request(paths::rewrite))
}

impl HttpState {
    /// This member's last published role and state, and its replay lag in bytes if known.
    fn role(&self) -> (Role, MemberState, Option<u64>) {
        let Some(joined) = self.node.joined() else {
            return (Role::None, MemberState::Starting, None);
        };
        let why = joined.published.borrow().why.clone();
        (why.role, why.state, self.lag(false))
    }

    /// This replica's current lag in bytes: the receive lag if the flag is set, otherwise the
    /// replay lag.
    fn lag(&self, counts_received: bool) -> Option<u64> {
        let joined = self.node.joined()?;
        let own = joined.published.borrow().report.clone();
        let own = own.filter(|own| own.role == Role::Replica)?;
        let end = current_wal_end(joined, &own);
        match counts_received {
            true => Some(own.received?.bytes_behind(end?)),
            false => lag_of(&own, end),
        }
    }

    /// The body of a health check, for one reading of the gate.
    fn body(&self, open: Option<Epoch>) -> Check {
        let (role, state, lag) = self.role();
        let joined = self.node.joined();
        let applied = joined.map(|joined| joined.raft.state().borrow().state.epoch);
        Check {
            epoch: open.or(applied).map(|epoch| epoch.0),
            gate_open: open.is_some(),
            lag_bytes: lag,
            name: self.node.config.name.0.clone(),
            role: role.to_string(),
            state: state.to_string(),
        }
    }

    /// Whether the agent's loop is stuck, which makes its published state stale.
    fn is_stalled(&self) -> bool {
        let age = self.holder.agent_age(clock::now());
        age >= self.node.config.stall_timeout()
    }

    fn is_healthy(&self) -> bool {
        self.role().0 != Role::None && !self.is_stalled()
    }

    /// How commits wait for this replica, if they do.
    fn sync_method(&self) -> Option<Method> {
        let view = self.node.joined()?.raft.state().borrow().clone();
        sync_method(&view.state, &self.node.config.name).filter(|_| self.is_streaming())
    }

    /// Whether this member is the standby leader: the first by name of those that stream from a
    /// standby cluster's source.
    fn is_standby_leader(&self) -> bool {
        let Some(joined) = self.node.joined() else {
            return false;
        };
        let view = joined.raft.state().borrow().clone();
        let reports = joined.latest_reports();
        let leader = pgha_node::status::standby_leader(&view.state, |name| reports.report(name));
        leader == Some(&self.node.config.name)
    }

    /// This member's tags in Patroni's format.
    fn tags(&self) -> Tags {
        let view = self
            .node
            .joined()
            .map(|joined| joined.raft.state().borrow().clone());
        let members = view.as_ref().map(|view| &view.state.members);
        let member = members.and_then(|members| members.get(&self.node.config.name));
        member.map_or_else(Tags::new, |member| tags(&member.shown_tags()))
    }

    fn is_streaming(&self) -> bool {
        let (role, state, _) = self.role();
        role == Role::Replica && state == MemberState::Streaming
    }
}
