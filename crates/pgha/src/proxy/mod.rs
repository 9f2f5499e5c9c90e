//! `pgha proxy`: the ports of a cluster on an application's host.
//!
//! The process is not a cluster member and has no secret. It needs only two public interfaces of
//! the members:
//!
//! - The health checks identify the primary and the readable replicas, so that a session takes one
//!   hop, and a frozen or lost member is noticed.
//! - Every member's application port forwards to the primary, and holds connections while there is
//!   none. So any member will do when no health check shows a primary, during a failover or behind
//!   a firewall. A new primary thus gets the waiting connections at once, however rarely this
//!   process polls.
//!
//! Health checks only choose the route. A wrong or late answer costs a hop: the primary's own gate
//! checks every write.
//!
//! With `--keep-sessions`, [`pgha_session_proxy`] serves the ports instead of [`pgha_proxy`].

mod args;
mod endpoints;
mod resolver;
mod session_args;
mod socket;
mod variables;

use std::io::Write as _;
use std::net::SocketAddr;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{MethodRouter, get};
use futures_util::future::{OptionFuture, join};
use futures_util::{FutureExt as _, TryFutureExt as _};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use pgha_api::http::metrics::{encode_response, proxy_metrics_response};
use pgha_proxy::{Gate, Limits, Ports, ReadOnlyAdmission, Route, Routes, Wiring};
use pgha_runtime::logging::{self, LogConfig, LogFormat};
use pgha_session_proxy::{Config, Listeners, Proxy, Tracker};
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::EXIT_USAGE;
use crate::service_manager::ServiceManager;
use endpoints::Endpoint;
use resolver::Resolver;

pub(crate) use args::ProxyArgs;

/// How long sessions may take to finish their transaction at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

pub(crate) fn main(args: &ProxyArgs) -> ExitCode {
    pgha_proxy::raise_file_limit();
    let limits = Limits {
        shutdown_grace: SHUTDOWN_GRACE,
        ..Limits::default()
    };
    let checked = args
        .endpoints()
        .and_then(|it| Ok((it, args.session_config(&limits)?)));
    let (endpoints, sessions) = match checked {
        Ok(checked) => checked,
        Err(mistake) => {
            eprintln!("pgha: {mistake}; see `pgha proxy --help`");
            return ExitCode::from(EXIT_USAGE);
        }
    };
    logging::start(&LogConfig {
        format: LogFormat::Human,
        filter: args.log_level.clone(),
    });
    variables::log_ignored();
    if sessions.is_some()
        && let Err(error) = pgha_guard::forbid_core_dumps()
    {
        tracing::warn!(%error, "could not disable core dumps, which would contain the clients' passwords");
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let result = runtime
        .context("could not start the runtime")
        .and_then(|runtime| runtime.block_on(run(args, endpoints, limits, sessions)));
    logging::shutdown();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("pgha: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Serves until SIGTERM or SIGINT, or until the sessions that remain after a takeover have ended.
async fn run(
    args: &ProxyArgs,
    endpoints: Vec<Endpoint>,
    limits: Limits,
    sessions: Option<Config>,
) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // A client of the unix socket has two more descriptors.
    let socket_clients_max = (limits.connections_max / 4).max(1);
    let [read_write, read_only] = args.listeners();
    let mut tracker = Tracker::new(args.hold(), args.send_proxy);
    let routes = tracker.routes();
    let cancel = CancellationToken::new();
    let (port, _) = read_write.or(read_only).context("no port is enabled")?;
    let mut listeners = match args.sessions.takeover {
        true => Listeners::inherit(port)
            .with_context(|| format!("could not take over from the proxy on {port}"))?,
        false => Listeners::default(),
    };
    let mut takeover = None;
    let (metrics, mut serving) = match sessions {
        Some(config) => {
            let proxy = Proxy::bind(args.listeners(), &mut listeners, config, &mut tracker)?;
            match listeners.control(port) {
                Ok(control) => takeover = Some((control, proxy.retirement())),
                Err(error) => tracing::warn!(%error, "no process will be able to take over"),
            }
            let metrics = proxy.metrics();
            (
                get(async move || encode_response(&metrics.collect())),
                proxy.run(cancel.clone()).map(anyhow::Ok).boxed_local(),
            )
        }
        None => {
            let ports = Ports::bind_some(read_write, read_only, limits)?;
            let stats = ports.stats();
            // These ports have no PostgreSQL of their own, and no member forwards to them.
            let wiring = Wiring {
                gate: Arc::new(Gate::new()),
                admission: Arc::new(ReadOnlyAdmission::new()),
                routes: routes.clone(),
                cluster: Arc::new(OnceLock::new()),
            };
            (
                get(async move || proxy_metrics_response(&stats)),
                ports.run(wiring, cancel.clone()).err_into().boxed_local(),
            )
        }
    };
    let mut http = args
        .http_listen
        .map(|address| start_http(address, &mut listeners, metrics, routes))
        .transpose()?;
    let socket = args
        .socket_dir
        .as_ref()
        .map(|directory| socket::listen(directory, port, &mut listeners))
        .transpose()?;
    let manager = ServiceManager::from_env();
    if let Some(manager) = &manager {
        if args.sessions.takeover {
            manager.notify(&NotifyState::MainPid(std::process::id()));
        }
        manager.notify(&NotifyState::Ready);
    }
    listeners
        .confirm()
        .context("the old proxy has given up the takeover: try again")?;
    let mut socket = socket.map(|it| socket::serve(it, port, socket_clients_max));
    if args.sessions.takeover {
        let _ = writeln!(std::io::stdout(), "{}", std::process::id());
    }
    let mut is_retired = false;
    let retire = async {
        let (control, sessions) = takeover?;
        listeners.hand_over(control).await;
        drop(http.take());
        is_retired = true;
        let limit = Duration::from_millis(args.sessions.takeover_timeout_ms);
        tracing::info!(
            "a new process has taken over: serving the open sessions for up to {limit:?}"
        );
        let socket = OptionFuture::from(socket.as_mut().map(socket::Socket::retire));
        Some(timeout(limit, join(sessions, socket)).await)
    };
    let resolver = Resolver::new(endpoints, [read_write, read_only]);
    let (resolved, addresses) = watch::channel(Vec::new());
    let report_target = |text: &str| {
        tracing::info!("{text}");
        if let Some(manager) = &manager {
            manager.notify_status(text);
        }
    };
    let mut tracking = pin!(join(
        resolver.run(resolved),
        tracker.run(addresses, report_target)
    ));
    tokio::select! {
        result = &mut serving => return result,
        (never, _) = &mut tracking => match never {},
        Some(_) = retire => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    tracing::info!(
        "shutting down: disconnecting sessions as their transactions finish, within {SHUTDOWN_GRACE:?}"
    );
    if let Some(manager) = manager.as_ref().filter(|_| !is_retired) {
        manager.notify(&NotifyState::Stopping);
    }
    cancel.cancel();
    // A member's drain still needs the polls.
    tokio::select! {
        result = serving => result,
        (never, _) = tracking => match never {},
    }
}

/// Limit on concurrent HTTP clients. Further ones wait to be accepted.
const HTTP_CLIENTS_MAX: usize = 32;
/// Timeout for one request and its response.
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

type RoutesReceiver = watch::Receiver<Arc<Routes>>;

/// Starts serving `/metrics` and `/health`.
fn start_http(
    address: SocketAddr,
    listeners: &mut Listeners,
    metrics: MethodRouter,
    routes: RoutesReceiver,
) -> anyhow::Result<AbortOnDropHandle<()>> {
    let listener = listeners
        .tcp(address)
        .with_context(|| format!("could not listen on {address} (change --http-listen)"))?;
    let router = Router::new()
        .route("/metrics", metrics)
        .route("/health", get(health).with_state(routes));
    Ok(AbortOnDropHandle::new(tokio::spawn(serve_http(
        listener, router,
    ))))
}

async fn serve_http(listener: TcpListener, router: Router) {
    let permits = Arc::new(Semaphore::new(HTTP_CLIENTS_MAX));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let service = TowerToHyperService::new(router.clone());
        tokio::spawn(async move {
            let mut builder = http1::Builder::new();
            let builder = builder.keep_alive(false);
            let exchange = builder.serve_connection(TokioIo::new(stream), service);
            // A client that left, or was too slow, needs no answer.
            let _ = timeout(HTTP_TIMEOUT, exchange).await;
            drop(permit);
        });
    }
}

/// Returns 200 while there is a member to route to.
async fn health(State(routes): State<RoutesReceiver>) -> (StatusCode, String) {
    match &routes.borrow().read_write {
        Route::Hold { why } => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        _ => (StatusCode::OK, "ok\n".to_owned()),
    }
}
