//! Background tasks that watch the local PostgreSQL, so that manual changes there do not break a
//! failover, lose rows or lock out clients.

mod binaries;
mod canceled_waits;
mod fencing_time;
mod synchronous_commit;
mod takeover;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pgha_data::files::blocking_io;
use pgha_data::postmaster::is_starting;
use pgha_node::postgres::{LocalPostgres, STATEMENT_TIMEOUT};
use pgha_postgres::Session;
use pgha_proxy::ClientMap;
use pgha_runtime::tick;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::{HealthMonitor, checks, drift};

pub use takeover::refused_lines;

/// Starts the health checks.
pub fn start(monitor: &Arc<HealthMonitor>, visits: Option<Arc<ClientMap>>) {
    let (latest, session) = watch::channel(None);
    drift::start(monitor, session.clone());
    let (node, own) = (&monitor.node, || Arc::clone(monitor));
    if node.server.is_some() {
        node.supervise("binaries", binaries::watch(own(), session.clone()));
        let commit = synchronous_commit::watch(own(), session.clone());
        node.supervise("synchronous_commit", commit);
        let waits = canceled_waits::watch(own(), session.clone());
        node.supervise("canceled waits", waits);
        node.supervise("fencing time", fencing_time::watch(own(), session.clone()));
        node.supervise("takeover", takeover::watch(own(), session));
        node.supervise("session checks", keep_session(own(), visits, latest));
    }
    checks::start(monitor);
}

/// How soon a change of `log_connections`, or of pgha's own role, is noticed.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Connections that may wait to be logged. Any beyond this are not logged.
const QUEUE_MAX: usize = 10_000;
/// Connections logged by one statement.
const BATCH_MAX: usize = 500;

/// Maintains the session shared by all long-running checks. There is only one, because users count
/// their connections and a failover waits for every process of the old primary to exit. `latest`
/// keeps a session open until another replaces it.
async fn keep_session(
    monitor: Arc<HealthMonitor>,
    visits: Option<Arc<ClientMap>>,
    latest: watch::Sender<Option<Arc<Session>>>,
) {
    let Some(server) = monitor.node.server.clone() else {
        return;
    };
    loop {
        // PostgreSQL logs a FATAL line for each attempt while it starts.
        if !blocking_io(|| is_starting(&server.layout.data_dir))
            && let Ok(session) =
                Session::connect(&server.session_options(), STATEMENT_TIMEOUT).await
        {
            let session = Arc::new(session);
            latest.send_replace(Some(Arc::clone(&session)));
            let rights = async {
                recover_password(&monitor, &server, &session).await;
                while !session.has_lost_privileges(STATEMENT_TIMEOUT).await {
                    tick::next(POLL_INTERVAL).await;
                }
            };
            let log = async {
                let Some(visits) = &visits else {
                    return std::future::pending().await;
                };
                while let Err(error) = log_client_connections(&session, visits).await {
                    let step = "write client connections to the PostgreSQL log";
                    monitor.node.findings.attempted_minor(step, Some(error));
                    tick::next(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                () = rights => {}
                () = log => {}
                () = checks::watch_sessions(&monitor, &session) => {}
            }
        }
        if let Some(visits) = &visits {
            visits.set_listener(None);
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// Gives this member its own copy of the superuser's password, so that no host has the only one.
async fn recover_password(monitor: &HealthMonitor, server: &LocalPostgres, session: &Session) {
    let Some(joined) = monitor.node.joined() else {
        return;
    };
    let view = joined.raft.state().borrow().clone();
    if let Err(error) = server.recover_password(session, &view.state).await {
        tracing::warn!(%error, "could not save the superuser password on this member");
    }
}

/// Writes the clients' real addresses to PostgreSQL's log while `log_connections` is on. Returns
/// only when a statement fails.
async fn log_client_connections(session: &Session, visits: &ClientMap) -> anyhow::Result<()> {
    visits.set_listener(None);
    let mut clients: Option<mpsc::Receiver<(SocketAddr, SocketAddr)>> = None;
    let mut checked = None;
    loop {
        let reloaded_at = Some(session.reloaded_at(STATEMENT_TIMEOUT).await?);
        if checked != reloaded_at {
            checked = reloaded_at;
            let is_wanted = session.logs_connections(STATEMENT_TIMEOUT).await?;
            if is_wanted != clients.is_some() {
                let (sender, receiver) = mpsc::channel(QUEUE_MAX);
                visits.set_listener(is_wanted.then_some(sender));
                clients = is_wanted.then_some(receiver);
            }
        }
        let Some(clients) = &mut clients else {
            tick::next(POLL_INTERVAL).await;
            continue;
        };
        let mut batch = Vec::new();
        let received = timeout(POLL_INTERVAL, clients.recv_many(&mut batch, BATCH_MAX)).await;
        if received.is_ok() {
            session.log_clients(&batch, STATEMENT_TIMEOUT).await?;
        }
    }
}
