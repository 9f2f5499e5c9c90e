//! Background tasks that watch the local PostgreSQL, so that manual changes there do not break a
//! failover, lose rows or lock out clients.

mod binaries;
mod fencing_time;
mod synchronous_commit;
mod takeover;

use std::sync::Arc;
use std::time::Duration;

use pgha_data::files::blocking_io;
use pgha_data::postmaster::is_starting;
use pgha_node::postgres::{LocalPostgres, STATEMENT_TIMEOUT};
use pgha_postgres::Session;
use pgha_runtime::tick;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::{HealthMonitor, checks, drift};

pub use binaries::BROKEN_BINARIES;
pub use takeover::refused_lines;

/// Starts the health checks.
pub fn start(monitor: &Arc<HealthMonitor>) {
    let (latest, session) = watch::channel(None);
    drift::start(monitor, session.clone());
    let (node, own) = (&monitor.node, || Arc::clone(monitor));
    if node.server.is_some() {
        node.supervise("binaries", binaries::watch(own(), session.clone()));
        let commit = synchronous_commit::watch(own(), session.clone());
        node.supervise("synchronous_commit", commit);
        node.supervise("fencing time", fencing_time::watch(own(), session.clone()));
        node.supervise("takeover", takeover::watch(own(), session));
        node.supervise("session checks", keep_session(own(), latest));
    }
    checks::start(monitor);
}

/// How soon a change of pgha's own role is noticed.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Maintains the session shared by all long-running checks. There is only one, because users count
/// their connections and a failover waits for every process of the old primary to exit. `latest`
/// keeps a session open until another replaces it.
async fn keep_session(monitor: Arc<HealthMonitor>, latest: watch::Sender<Option<Arc<Session>>>) {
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
            tokio::select! {
                () = rights => {}
                () = checks::watch_sessions(&monitor, &session) => {}
            }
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
