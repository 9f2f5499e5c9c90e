//! Signal handling and shutdown of the sidecar.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use pgha_core::Mono;
use pgha_node::agent::Agent;
use pgha_node::context::{Context, Event};
use pgha_node::postgres::LocalPostgres;
use pgha_proxy::Gate;
use pgha_raft::{RaftFailure, RaftNode};
use sd_notify::NotifyState;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};

use crate::service_manager::ServiceManager;

/// A sidecar whose shutdown makes no progress for this long exits even if it could not hand over.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for the agent's task to finish.
const AGENT_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

static SHUTDOWN_REQUESTED: AtomicBool = AtomicBool::new(false);

/// Returns true if shutdown was requested. A re-executed process would not know of the request.
pub(super) fn is_shutdown_requested() -> bool {
    SHUTDOWN_REQUESTED.load(Ordering::Acquire)
}

/// Handles SIGTERM and SIGINT. Returns two channels: whether shutdown was requested, and the number
/// of repeated requests.
pub(super) fn handle_signals() -> anyhow::Result<(watch::Receiver<bool>, watch::Receiver<u64>)> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let (shutdown, shutdown_view) = watch::channel(false);
    let (repeats, repeats_view) = watch::channel(0);
    tokio::spawn(async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            SHUTDOWN_REQUESTED.store(true, Ordering::Release);
            if shutdown.send_replace(true) {
                tracing::warn!("received another shutdown request");
                repeats.send_modify(|count| *count += 1);
            } else {
                tracing::info!("received shutdown request");
            }
        }
    });
    Ok((shutdown_view, repeats_view))
}

pub(super) async fn wait_for_shutdown(mut shutdown: watch::Receiver<bool>) {
    if shutdown.wait_for(|requested| *requested).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Forwards repeated shutdown requests to the agent.
pub(super) async fn forward_repeated_requests(
    mut repeats: watch::Receiver<u64>,
    events: mpsc::UnboundedSender<Event>,
) {
    while repeats.changed().await.is_ok() {
        let _ = events.send(Event::ForceShutdown);
    }
}

/// Runs the agent until it has stopped everything, the shutdown times out, Raft fails, or
/// `misplaced` reports that this process cannot be the member that owns the store.
pub(super) async fn run_until_exit(
    raft: &Arc<RaftNode>,
    agent: Agent,
    gate: &Gate,
    shutdown: watch::Receiver<bool>,
    misplaced: impl Future<Output = String>,
) -> anyhow::Result<()> {
    let mut fatal = raft.fatal();
    let progress = agent.shutdown_progress();
    let mut agent = tokio::spawn(agent.run());
    let outcome = tokio::select! {
        outcome = &mut agent => return outcome.context("the agent exited unexpectedly")?,
        () = wait_for_stalled_shutdown(shutdown, progress) => {
            tracing::warn!("switchover or PostgreSQL shutdown made no progress for {SHUTDOWN_TIMEOUT:?}: exiting anyway");
            Ok(())
        }
        why = wait_for_fatal_error(&mut fatal) => Err(anyhow!("{why}")),
        why = misplaced => Err(anyhow!("{why}")),
    };
    // When the agent stops, the guard assumes that this process has exited and releases the lease.
    // The gate must be closed by then (P1).
    gate.close();
    // An agent still running during runtime shutdown would panic at its next timer.
    agent.abort();
    let _ended = tokio::time::timeout(AGENT_EXIT_TIMEOUT, agent).await;
    outcome
}

/// Archives what PostgreSQL left, unless the shutdown request is repeated.
pub(super) async fn archive_last_wal(
    server: &LocalPostgres,
    raft: &RaftNode,
    mut repeats: watch::Receiver<u64>,
) {
    let state = Arc::clone(&raft.state().borrow().state);
    repeats.mark_unchanged();
    let archived = tokio::select! {
        archived = server.archive_after_shutdown(&state) => archived,
        Ok(()) = repeats.changed() => Err(anyhow!("the archive may lack the last commits: interrupted")),
    };
    if let Err(error) = archived {
        tracing::error!("{error:#}; keep this member's data, and start it again to archive them");
    }
}

/// Waits until a requested shutdown has stalled. While it advances, systemd is asked to wait too.
async fn wait_for_stalled_shutdown(
    shutdown: watch::Receiver<bool>,
    mut progress: watch::Receiver<Mono>,
) {
    wait_for_shutdown(shutdown).await;
    let manager = ServiceManager::from_env();
    let extension = u32::try_from((SHUTDOWN_TIMEOUT * 2).as_micros()).unwrap_or(u32::MAX);
    loop {
        tokio::select! {
            Ok(()) = progress.changed() => {}
            () = tokio::time::sleep(SHUTDOWN_TIMEOUT) => return,
        }
        if let Some(manager) = &manager {
            manager.notify(&NotifyState::ExtendTimeoutUsec(extension));
        }
    }
}

/// Waits for a fatal Raft error. Never returns if Raft was stopped deliberately, because this
/// process is then about to be replaced.
async fn wait_for_fatal_error(fatal: &mut watch::Receiver<Option<RaftFailure>>) -> String {
    let why = match fatal.wait_for(Option::is_some).await {
        Ok(why) => why.as_ref().map(ToString::to_string),
        Err(_) => None,
    };
    match why {
        Some(why) => why,
        None => std::future::pending().await,
    }
}

/// Handles SIGHUP, which by default would kill the sidecar, and the primary with it.
pub(super) fn listen_for_sighup() -> anyhow::Result<Signal> {
    Ok(signal(SignalKind::hangup())?)
}

/// Reloads the configuration on each SIGHUP, like `pgha-ctl reload`.
pub(super) async fn reload_on_sighup(mut requests: Signal, context: Arc<Context>) {
    while requests.recv().await.is_some() {
        tracing::info!("received SIGHUP: reloading the configuration");
        match pgha_node::reload::reload(&context.node).await {
            Ok(None) => {}
            Ok(Some(warning)) => tracing::warn!("{warning}"),
            Err(why) => tracing::error!("{why}"),
        }
    }
}
