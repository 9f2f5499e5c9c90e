//! Signal handling and shutdown of the sidecar.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use pgha_node::agent::Agent;
use pgha_node::context::{Context, Event};
use pgha_proxy::Gate;
use pgha_raft::{RaftFailure, RaftNode};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};

/// After this long, a sidecar that is shutting down exits even if it could not hand over.
const STOP_MAX: Duration = Duration::from_secs(30);

/// How long to wait for the agent's task to finish.
const AGENT_ENDS_MAX: Duration = Duration::from_secs(1);

static ASKED: AtomicBool = AtomicBool::new(false);

/// Returns true if shutdown was requested. A re-executed process would not know of the request.
pub(super) fn is_asked() -> bool {
    ASKED.load(Ordering::Acquire)
}

/// Handles SIGTERM and SIGINT. Returns two channels: whether shutdown was requested, and the number
/// of repeated requests.
pub(super) fn signals() -> anyhow::Result<(watch::Receiver<bool>, watch::Receiver<u64>)> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let (shutdown, shutdown_view) = watch::channel(false);
    let (hurry, hurry_view) = watch::channel(0);
    tokio::spawn(async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            ASKED.store(true, Ordering::Release);
            if shutdown.send_replace(true) {
                tracing::warn!("asked again to end");
                hurry.send_modify(|count| *count += 1);
            } else {
                tracing::info!("asked to end");
            }
        }
    });
    Ok((shutdown_view, hurry_view))
}

pub(super) async fn ended(mut shutdown: watch::Receiver<bool>) {
    if shutdown.wait_for(|asked| *asked).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Forwards repeated shutdown requests to the agent.
pub(super) async fn pass_on(mut hurry: watch::Receiver<u64>, events: mpsc::UnboundedSender<Event>) {
    while hurry.changed().await.is_ok() {
        let _ = events.send(Event::Hurry);
    }
}

/// Runs the agent until it has stopped everything, the shutdown times out, Raft fails, or
/// `misplaced` reports that this process cannot be the member that owns the store.
pub(super) async fn end(
    raft: &Arc<RaftNode>,
    agent: Agent,
    gate: &Gate,
    shutdown: watch::Receiver<bool>,
    misplaced: impl Future<Output = String>,
) -> anyhow::Result<()> {
    let mut fatal = raft.fatal();
    let mut agent = tokio::spawn(agent.run());
    let outcome = tokio::select! {
        outcome = &mut agent => return outcome.context("the agent ended")?,
        () = async { ended(shutdown).await; tokio::time::sleep(STOP_MAX).await } => {
            tracing::warn!("no other member took over, or PostgreSQL did not stop, within {STOP_MAX:?}: the sidecar ends all the same");
            Ok(())
        }
        why = fatally(&mut fatal) => Err(anyhow!("{why}")),
        why = misplaced => Err(anyhow!("{why}")),
    };
    // When the agent stops, the guard assumes that this process has exited and releases the lease.
    // The gate must be closed by then (P1).
    gate.close();
    // An agent still running during runtime shutdown would panic at its next timer.
    agent.abort();
    let _ended = tokio::time::timeout(AGENT_ENDS_MAX, agent).await;
    outcome
}

/// Waits for a fatal Raft error. Never returns if Raft was stopped deliberately, because this
/// process is then about to be replaced.
async fn fatally(fatal: &mut watch::Receiver<Option<RaftFailure>>) -> String {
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
pub(super) fn hangups() -> anyhow::Result<Signal> {
    Ok(signal(SignalKind::hangup())?)
}

/// Reloads PostgreSQL's configuration on each SIGHUP, like `pgha-ctl reload`.
pub(super) async fn reload(mut requests: Signal, context: Arc<Context>) {
    while requests.recv().await.is_some() {
        match context
            .node
            .agent()
            .filter(|_| context.node.server.is_some())
        {
            Some(agent) => {
                tracing::info!(
                    "SIGHUP: PostgreSQL reads its files again; the sidecar's own configuration acts from its next start on"
                );
                let _ = agent.send(Event::Reload);
            }
            None => tracing::info!(
                "SIGHUP: there is no PostgreSQL here that could read its files again"
            ),
        }
    }
}
