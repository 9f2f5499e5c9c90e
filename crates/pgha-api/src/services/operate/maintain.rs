//! Maintenance of one member's PostgreSQL: restart, reload, checkpoint, scrub or re-clone.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::decide::Maintenance;
use pgha_core::report::{Finding, LocalOperation, MemberState, Role, state_label};
use pgha_core::{ClusterState, MemberName, Reason};
use pgha_health::state::ScrubUpdate;
use pgha_health::{HealthMonitor, checks, tasks};
use pgha_node::context::{Context, Event, Joined, Published, wall_clock};
use pgha_node::operations::{local_operations, sanitize_requester, timeout_or_default_ms};
use pgha_node::postgres::LocalPostgres;
use pgha_node::rpc::progress::{
    ProgressSender, ProgressStream, progress_response, send_outcome, send_progress,
};
use pgha_node::rpc::{RefusalCode, Refused, RpcResult};
use pgha_postgres::{Session, SessionError};
use pgha_proto::v1;
use pgha_proto::v1::maintain_request::What;
use pgha_proto::v1::outcome::Kind;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::preflight;

const PROGRESS_MAX: usize = 32;
/// PostgreSQL reads its files within this, if it can.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits the wait for replay, because a replica may be delayed on purpose.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a `pgha-ctl start` that was just committed may take to reach this member.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The outcome of an operation.
type OperationOutcome = (Kind, String);
/// A running operation.
type OperationFuture = Pin<Box<dyn Future<Output = OperationOutcome> + Send>>;

fn done(text: String) -> OperationOutcome {
    (Kind::Done, text)
}

/// Runs the operation on this member's own PostgreSQL.
pub(super) async fn run_local(
    context: &Arc<Context>,
    monitor: &Arc<HealthMonitor>,
    joined: &Joined,
    request: &v1::MaintainRequest,
) -> RpcResult<ProgressStream> {
    let refused = |text: String| Err(Refused::from(text).into());
    let is_primary = |text: String| Err(Refused::because(RefusalCode::IsPrimary, text).into());
    let name = &context.node.config.name;
    let Some(server) = &context.node.server else {
        let text = format!("{name} is a witness and does not run PostgreSQL");
        return Err(Refused::because(RefusalCode::Witness, text).into());
    };
    let needs_postgres = matches!(
        request.what(),
        What::Restart | What::Reinit | What::Checkpoint
    );
    if needs_postgres && is_stopped(joined, name).await {
        return refused(stopped_text(name));
    }
    let view = joined.raft.state().borrow().clone();
    let within_ms = timeout_or_default_ms(request.timeout_ms);
    let time_limit = Duration::from_millis(within_ms);
    let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
    let local = LocalMember {
        context: Arc::clone(context),
        monitor: Arc::clone(monitor),
        server: Arc::clone(server),
        published: joined.published.clone(),
        sender: sender.clone(),
    };
    let record = view.state.primary().filter(|record| record.node == *name);
    // Each operation's description for `pgha-ctl events`, and its implementation.
    let (description, work): (_, OperationFuture) = match (request.what(), record) {
        (What::Reload, _) => (
            "PostgreSQL reload requested",
            Box::pin(local.reload(view.state.clone())),
        ),
        (What::Checkpoint, _) => (
            "checkpoint requested",
            Box::pin(local.checkpoint(time_limit)),
        ),
        (What::Verify, _) => ("scrub requested", Box::pin(local.verify())),
        (What::AcceptSorting, _) => (
            "promotion allowed despite a collation mismatch",
            Box::pin(
                async move { done(checks::accept_collation(&local.monitor, &local.server).await) },
            ),
        ),
        (What::Restart, Some(_)) if view.state.paused && !runs_as_primary(joined) => {
            return refused(format!(
                "PostgreSQL on {name} is not running: start it with `pgha-ctl failover --to {name}`"
            ));
        }
        (What::Restart, Some(record)) if record.opened => {
            return is_primary(format!(
                "{name} is the primary: run `pgha-ctl switchover` first, or restart it with \
                 --in-place, which interrupts writes"
            ));
        }
        (What::Restart, _) => (
            "PostgreSQL restart requested",
            Box::pin(local.maintain(Maintenance::Restart)),
        ),
        (What::Reinit, Some(_)) => {
            return is_primary(format!(
                "{name} is the primary and cannot be re-cloned: specify a replica"
            ));
        }
        (What::Reinit, None) if view.state.primary().is_some_and(|record| record.opened) => (
            "re-clone requested",
            Box::pin(local.maintain(Maintenance::Reinit)),
        ),
        (What::Reinit, None) => return refused("there is no primary to clone from".to_owned()),
        (What::Unspecified, _) => {
            return Err(Status::invalid_argument(
                "this member does not recognise the requested operation",
            ));
        }
    };
    if let Some(obstacle) = preflight::obstacle(server, &view.state, request.what()).await {
        return refused(obstacle);
    }
    if request.dry_run {
        let text = format!("preflight checks passed on {name}");
        send_outcome(&sender, Kind::Done, text, None).await;
        return Ok(progress_response(receiver));
    }
    if context.node.agent().is_none() {
        return Err(Status::unavailable("the sidecar is still starting"));
    }
    let operation = LocalOperation {
        index: view.applied_index(),
        at: wall_clock(),
        by: sanitize_requester(&request.by),
        kind: event_kind(request.what()),
        text: format!("{description} on {name}"),
    };
    tracing::info!(by = operation.by, "operator command: {}", operation.text);
    local_operations::record_operation(&context.node, operation).await;
    tokio::spawn(async move {
        let ended = timeout(time_limit, work).await;
        let (kind, text) = ended.unwrap_or_else(|_| {
            let text = format!(
                "the operation did not finish within {within_ms} ms and is still in progress: see \
                 `pgha-ctl status`"
            );
            (Kind::TimedOut, text)
        });
        send_outcome(&sender, kind, text, None).await;
    });
    Ok(progress_response(receiver))
}

/// The operation's machine-readable kind in `pgha-ctl events`.
fn event_kind(what: What) -> String {
    let name = what.as_str_name().trim_start_matches("WHAT_");
    name.to_lowercase()
}

/// Returns true if an operator has stopped this member's PostgreSQL.
async fn is_stopped(joined: &Joined, name: &MemberName) -> bool {
    let mut state = joined.raft.state();
    let started = state.wait_for(|view| {
        view.state
            .members
            .get(name)
            .is_none_or(|member| !member.tags.stopped)
    });
    timeout(APPLY_TIMEOUT, started).await.is_err()
}

fn stopped_text(name: &MemberName) -> String {
    format!("PostgreSQL on {name} was stopped by an operator: run `pgha-ctl start {name}`")
}

fn runs_as_primary(joined: &Joined) -> bool {
    joined.published.borrow().why.role == Role::Primary
}

/// This member, and the progress channel to the operation's requester.
struct LocalMember {
    context: Arc<Context>,
    monitor: Arc<HealthMonitor>,
    server: Arc<LocalPostgres>,
    published: watch::Receiver<Arc<Published>>,
    sender: ProgressSender,
}

impl LocalMember {
    fn name(&self) -> &MemberName {
        &self.context.node.config.name
    }

    /// Sends an operation to the agent. Returns how many it had received before.
    fn send_to_agent(&self, event: Event) -> u64 {
        let before = self.published.borrow().operations_accepted;
        if let Some(agent) = self.context.node.agent() {
            let _ = agent.send(event);
        }
        before
    }

    /// Waits until PostgreSQL has read its files.
    async fn reload(mut self, state: ClusterState) -> OperationOutcome {
        let before = self.send_to_agent(Event::Reload);
        let is_read = |now: &Arc<Published>| {
            let is_busy = now.report.as_ref().is_some_and(|report| report.is_busy);
            now.operations_accepted > before && !is_busy
        };
        let read = timeout(RELOAD_TIMEOUT, self.published.wait_for(is_read)).await;
        let state_now = read.ok().and_then(|now| Some(now.ok()?.why.state));
        let postgres = format!("PostgreSQL on {}", self.name());
        match state_now {
            Some(MemberState::Running | MemberState::Streaming) => {
                match self.config_errors(&state).await {
                    Some(why) => (Kind::Failed, why),
                    None => done(format!("{postgres} reloaded its configuration")),
                }
            }
            Some(_) => done(format!(
                "{postgres} is not serving clients: it will load its configuration when it starts"
            )),
            None => {
                let why = "did not reload its configuration: see `pgha-ctl doctor`";
                (Kind::Failed, format!("{postgres} {why}"))
            }
        }
    }

    /// The errors in PostgreSQL's configuration files. A reload does not return them, and
    /// PostgreSQL keeps its previous configuration.
    async fn config_errors(&self, state: &ClusterState) -> Option<String> {
        if let Some(Finding { text, hint }) = tasks::refused_lines(&self.server).await {
            return Some(format!("{}: {text}; {hint}", self.name()));
        }
        // HBA rules and certificates are checked by a trial start.
        preflight::start_obstacle(&self.server, &self.server.parameters(state)).await
    }

    async fn checkpoint(self, time_limit: Duration) -> OperationOutcome {
        let postgres = format!("PostgreSQL on {}", self.name());
        // Acknowledge the request, so that a caller that does not wait can disconnect.
        send_progress(&self.sender, format!("{postgres} is running a checkpoint")).await;
        match replay_and_checkpoint(&self.server, time_limit).await {
            Ok(()) => done(format!("{postgres} completed the checkpoint")),
            Err(error) => {
                let text = format!("{postgres} could not complete the checkpoint: {error}");
                (Kind::Failed, text)
            }
        }
    }

    async fn verify(self) -> OperationOutcome {
        let name = self.name();
        // Acknowledge the request, so that a caller that does not wait can disconnect.
        send_progress(&self.sender, format!("{name} is verifying its data pages")).await;
        let (listener, mut updates) = mpsc::channel(PROGRESS_MAX);
        self.monitor.verify(listener).await;
        while let Some(update) = updates.recv().await {
            match update {
                ScrubUpdate::Progress(text) => {
                    send_progress(&self.sender, format!("{name} {text}")).await;
                }
                ScrubUpdate::Clean(text) => return done(format!("{name} {text}")),
                ScrubUpdate::Failed(text) => return (Kind::Failed, format!("{name} {text}")),
            }
        }
        (
            Kind::Failed,
            format!("the sidecar on {name} is starting or stopping"),
        )
    }

    /// Reports this member's progress until the operation is complete and PostgreSQL serves again.
    async fn maintain(mut self, operation: Maintenance) -> OperationOutcome {
        let before = self.send_to_agent(Event::Maintain(operation));
        let name = self.name().clone();
        let (mut last_progress, mut stopped) = (String::new(), false);
        loop {
            let now = Arc::clone(&self.published.borrow_and_update());
            let serves = match now.why.role {
                Role::Primary => now.why.state == MemberState::Running && now.why.reason.is_none(),
                Role::Replica => now.why.state == MemberState::Streaming,
                Role::None | Role::Witness => false,
            };
            if now.operations_accepted > before && now.why.reason == Some(Reason::StoppedByOperator)
            {
                return (Kind::Failed, stopped_text(&name));
            }
            stopped |= !serves;
            let is_over =
                now.operations_accepted > before && now.maintenance.is_none() && serves && stopped;
            if let Some(why) = now.gave_up.as_ref().filter(|_| is_over) {
                let text = format!(
                    "could not re-clone {name}, so it continues with its existing data: {why}"
                );
                return (Kind::Failed, text);
            }
            if is_over {
                return done(format!(
                    "{name} is ready ({}, {})",
                    now.why.role, now.why.state
                ));
            }
            let detail = now.why.detail.as_deref();
            let detail = detail.map_or_else(String::new, |detail| format!(": {detail}"));
            let state = now.why.state.to_string();
            let state = state_label(&now.why.role.to_string(), &state);
            let text = format!("{name} is {state}{detail}");
            if text != last_progress && stopped {
                send_progress(&self.sender, text.clone()).await;
                last_progress = text;
            }
            if self.published.changed().await.is_err() {
                return (Kind::TimedOut, format!("the sidecar on {name} has stopped"));
            }
        }
    }
}

/// Runs a checkpoint. A replica flushes only up to the last replayed checkpoint, so it first
/// replays the WAL that it has received.
async fn replay_and_checkpoint(
    server: &LocalPostgres,
    time_limit: Duration,
) -> Result<(), SessionError> {
    let mut session = Session::connect(&server.session_options(), QUERY_TIMEOUT).await?;
    let received = session.probe(QUERY_TIMEOUT).await?.receive;
    let until = Instant::now() + REPLAY_TIMEOUT;
    while session.probe(QUERY_TIMEOUT).await?.replay < received && Instant::now() < until {
        sleep(POLL_INTERVAL).await;
    }
    session.checkpoint(time_limit).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_has_the_name_of_its_command() {
        let all = [What::Reload, What::Restart, What::Reinit, What::Checkpoint];
        assert_eq!(
            all.map(event_kind),
            ["reload", "restart", "reinit", "checkpoint"]
        );
    }
}
