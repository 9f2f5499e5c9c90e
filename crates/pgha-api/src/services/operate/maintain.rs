//! Maintenance of one member's PostgreSQL: restart, reload, checkpoint, scrub or re-clone.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::operation::{Maintenance, Record, Step};
use pgha_core::report::{Finding, MemberState, Role};
use pgha_core::{ClusterState, MemberName, Reason};
use pgha_health::state::ScrubUpdate;
use pgha_health::{HealthMonitor, checks, tasks};
use pgha_node::context::{Context, Joined, Node, Published};
use pgha_node::operations::follow::follow;
use pgha_node::operations::task::{Cancelable, Task};
use pgha_node::operations::{
    commit, local_operations, requested, timeout_or_default_ms, unrecorded,
};
use pgha_node::postgres::LocalPostgres;
use pgha_node::rpc::progress::{
    ProgressSender, ProgressStream, progress_response, send_accepted, send_outcome, send_progress,
};
use pgha_node::rpc::{RefusalCode, Refused, RpcResult, has_reason};
use pgha_postgres::{Session, SessionError};
use pgha_proto::v1;
use pgha_proto::v1::maintain_request::What;
use pgha_proto::v1::outcome::Kind;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};

use super::preflight;
use crate::{Features, SidecarRestart};

/// The checkpoint continues when its client stops waiting.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(3600);
const PROGRESS_MAX: usize = 32;
/// PostgreSQL reads its files within this, if it can.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits the wait for replay, because a replica may be delayed on purpose.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a `pgha-ctl start` that was just committed may take to reach this member.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the operation on this member's own PostgreSQL.
pub(super) async fn run_local(
    context: &Arc<Context>,
    monitor: &Arc<HealthMonitor>,
    joined: &Joined,
    request: &v1::MaintainRequest,
) -> RpcResult<ProgressStream> {
    let (node, what) = (&context.node, request.what());
    if let (What::ArchiveWal, Some(server)) = (what, &node.server) {
        return Ok(archive_wal(Arc::clone(server), joined));
    }
    let record = plan(&node.config.name, request)?;
    let server = match check(node, joined, &record, what).await {
        Ok(server) => server,
        Err(why) if request.dry_run => return Err(why.into()),
        Err(why) => return Err(commit::refuse(node, &record, why.into()).await),
    };
    let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
    let limit = Duration::from_millis(timeout_or_default_ms(request.timeout_ms));
    if request.dry_run {
        send_outcome(
            &sender,
            Kind::Done,
            format!("preflight checks passed on {}", node.config.name),
        )
        .await;
    } else if node.agent().is_none() {
        return Err(Status::unavailable("the sidecar is still starting"));
    } else if matches!(what, What::Restart | What::Reinit | What::ReinitInPlace) {
        start_steps(node, record, what, limit, sender).await?;
    } else {
        let cancelable = if what == What::Verify {
            Cancelable::Yes
        } else {
            Cancelable::No
        };
        let task = Task::start(node, record, cancelable).await?;
        let local = LocalMember {
            context: Arc::clone(context),
            monitor: Arc::clone(monitor),
            server: Arc::clone(server),
            published: joined.published.clone(),
            sender,
        };
        tokio::spawn(local.run(
            task,
            what,
            joined.raft.state().borrow().state.clone(),
            limit,
        ));
    }
    Ok(progress_response(receiver))
}

/// This completes a stop, and is no operation of its own.
fn archive_wal(server: Arc<LocalPostgres>, joined: &Joined) -> Response<ProgressStream> {
    let (sender, receiver) = mpsc::channel(PROGRESS_MAX);
    let state = Arc::clone(&joined.raft.state().borrow().state);
    tokio::spawn(async move {
        let (kind, text) = match server.archive_after_shutdown(&state).await {
            Ok(()) => (Kind::Done, String::new()),
            Err(error) => {
                let name = &server.config.name;
                let text = format!(
                    "PostgreSQL is stopped, but on {name} {error:#}; {name} keeps trying: see `pgha-ctl doctor`"
                );
                (Kind::Failed, text)
            }
        };
        send_outcome(&sender, kind, text).await;
    });
    progress_response(receiver)
}

/// Passes the request to the task that restarts this sidecar.
pub(super) fn restart_sidecar(
    features: &Features,
    request: &v1::MaintainRequest,
) -> RpcResult<ProgressStream> {
    let (progress, receiver) = mpsc::channel(PROGRESS_MAX);
    let restart = SidecarRestart {
        by: request.by.clone(),
        dry_run: request.dry_run,
        progress,
    };
    let requests = features.sidecar_restarts.get();
    let requests = requests.ok_or_else(|| Status::unavailable("the sidecar is still starting"))?;
    let busy = |_| Refused::because(RefusalCode::Conflict, "the sidecar is already restarting");
    requests.try_send(restart).map_err(busy)?;
    Ok(progress_response(receiver))
}

fn plan(name: &MemberName, request: &v1::MaintainRequest) -> Result<Record, Status> {
    let requested = requested(&request.by);
    let (kind, title) = match request.what() {
        What::Restart => return Ok(requested.maintenance(name, Maintenance::Restart)),
        What::Reinit => return Ok(requested.maintenance(name, Maintenance::Reinit)),
        What::ReinitInPlace => return Ok(requested.reinit_in_place(name)),
        What::Reload => ("reload", "reload"),
        What::Checkpoint => ("checkpoint", "checkpoint"),
        What::Verify => ("verify", "scrub"),
        What::AcceptSorting => ("accept_sorting", "acceptance of the collation mismatch"),
        What::ArchiveWal | What::RestartSidecar | What::Unspecified => {
            return Err(Status::invalid_argument(
                "this member does not recognize the requested operation",
            ));
        }
    };
    Ok(Record {
        members: [name.clone()].into(),
        ..requested.record(kind, &format!("{title} on {name}"))
    })
}

/// Checks everything that can be known before PostgreSQL is touched.
async fn check<'a>(
    node: &'a Node,
    joined: &Joined,
    record: &Record,
    what: What,
) -> Result<&'a Arc<LocalPostgres>, Refused> {
    let name = &node.config.name;
    let Some(server) = &node.server else {
        let text = format!("{name} is a witness and does not run PostgreSQL");
        return Err(Refused::because(RefusalCode::Witness, text));
    };
    if matches!(
        what,
        What::Restart | What::Reinit | What::ReinitInPlace | What::Checkpoint
    ) && is_stopped(joined, name).await
    {
        return Err(format!(
            "PostgreSQL on {name} was stopped by an operator: run `pgha-ctl start {name}`"
        )
        .into());
    }
    let state = &joined.raft.state().borrow().clone().state;
    if matches!(what, What::Reinit | What::ReinitInPlace) {
        joined.with_view(|view| view.check_maintenance(name, Maintenance::Reinit))?;
        if state.source.is_none() && !state.primary().is_some_and(|record| record.opened) {
            return Err("there is no primary to clone from".into());
        }
    }
    if let Some(obstacle) = preflight::obstacle(server, state, what).await {
        return Err(obstacle.into());
    }
    if what == What::Restart {
        let is_named = state.primary().is_some_and(|record| record.node == *name);
        if is_named && state.paused && joined.published.borrow().why.role != Role::Primary {
            return Err(format!(
                "PostgreSQL on {name} is not running: run `pgha-ctl start {name}`"
            )
            .into());
        }
        joined.with_view(|view| view.check_maintenance(name, Maintenance::Restart))?;
    }
    commit::check_conflict(joined, record).await?;
    Ok(server)
}

/// Starts a restart or re-clone. A restart does not need a quorum.
async fn start_steps(
    node: &Arc<Node>,
    mut record: Record,
    what: What,
    limit: Duration,
    sender: ProgressSender,
) -> Result<(), Status> {
    let (node, accepted) = (Arc::clone(node), format!("{} started", record.title));
    match commit::start(&node, &record).await {
        Ok(()) => {
            send_accepted(&sender, Some(record.id.to_string()), accepted);
            tokio::spawn(async move {
                if let Some(joined) = node.joined() {
                    follow(joined, &record.id, limit, &sender).await;
                }
            });
            return Ok(());
        }
        Err(status) if what == What::Restart && has_reason(&status, RefusalCode::NoQuorum) => {
            // There is no primary to stream from.
            record.steps.pop();
            record
                .steps
                .push(Step::AwaitRunning(node.config.name.clone()));
        }
        Err(status) => return Err(commit::refuse(&node, &record, status).await),
    }
    local_operations::record_start(&node, &record).await;
    send_accepted(&sender, None, accepted);
    tokio::spawn(async move {
        if let Ok(outcome) = unrecorded::run(&node, record.clone(), limit, &sender).await {
            commit::end(&node, &record, outcome).await;
        }
    });
    Ok(())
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

    /// Runs the task to its end, even if the client stops waiting after `limit`.
    async fn run(self, task: Task, what: What, state: Arc<ClusterState>, limit: Duration) {
        let sender = self.sender.clone();
        let work = async {
            match what {
                What::Reload => self.reload(state).await,
                What::Checkpoint => self.checkpoint().await,
                What::Verify => self.verify().await,
                _ => Ok(checks::accept_collation(&self.monitor, &self.server).await),
            }
        };
        let mut running = std::pin::pin!(task.run(&sender, work));
        if timeout(limit, &mut running).await.is_err() {
            let text = format!(
                "timed out after {} ms, and the operation is still in progress",
                limit.as_millis()
            );
            tokio::join!(send_outcome(&sender, Kind::TimedOut, text), running);
        }
    }

    async fn reload(self, state: Arc<ClusterState>) -> Result<String, String> {
        let (before, name) = (self.published.borrow().reloads, self.name().clone());
        let pending = pgha_node::reload::reload(&self.context.node).await;
        let text = self.await_reload(before, state).await?;
        match pending.map_err(|why| format!("{name}: {why}"))? {
            Some(warning) => Ok(format!("{text}; {warning}")),
            None => Ok(text),
        }
    }

    /// Waits until PostgreSQL has read its files.
    async fn await_reload(
        mut self,
        before: u64,
        state: Arc<ClusterState>,
    ) -> Result<String, String> {
        let is_read = |now: &Arc<Published>| now.reloads > before && !now.is_reloading;
        let read = timeout(RELOAD_TIMEOUT, self.published.wait_for(is_read)).await;
        let state_now = read
            .ok()
            .and_then(|now| now.ok().map(|it| (it.why.state, it.why.reason)));
        let postgres = format!("PostgreSQL on {}", self.name());
        match state_now {
            Some(
                (MemberState::Running | MemberState::Streaming, _) | (_, Some(Reason::ApplyDelay)),
            ) => match self.config_errors(&state).await {
                Some(why) => Err(why),
                None => Ok(format!("{postgres} reloaded its configuration")),
            },
            Some(_) => Ok(format!(
                "{postgres} is not serving clients: it will load its configuration when it starts"
            )),
            None => {
                let why = "did not reload its configuration: see `pgha-ctl doctor`";
                Err(format!("{postgres} {why}"))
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
        let why = preflight::refusal(&self.server, &self.server.parameters(state)).await?;
        Some(format!(
            "PostgreSQL on {} rejects part of its configuration, and would fail to restart with it: {why}",
            self.name()
        ))
    }

    async fn checkpoint(self) -> Result<String, String> {
        let postgres = format!("PostgreSQL on {}", self.name());
        match replay_and_checkpoint(&self.server).await {
            Ok(()) => Ok(format!("{postgres} completed the checkpoint")),
            Err(error) => {
                let text = format!("{postgres} could not complete the checkpoint: {error}");
                Err(text)
            }
        }
    }

    async fn verify(self) -> Result<String, String> {
        let name = self.name();
        let (listener, mut updates) = mpsc::channel(PROGRESS_MAX);
        self.monitor.verify(listener).await;
        while let Some(update) = updates.recv().await {
            match update {
                ScrubUpdate::Progress(text) => {
                    send_progress(&self.sender, format!("{name} {text}"));
                }
                ScrubUpdate::Clean(text) => return Ok(format!("{name} {text}")),
                ScrubUpdate::Failed(text) => return Err(format!("{name} {text}")),
            }
        }
        Err(format!("the sidecar on {name} is starting or stopping"))
    }
}

/// Runs a checkpoint. A replica flushes only up to the last replayed checkpoint, so it first
/// replays the WAL that it has received.
async fn replay_and_checkpoint(server: &LocalPostgres) -> Result<(), SessionError> {
    let mut session = Session::connect(&server.session_options(), QUERY_TIMEOUT).await?;
    let received = session.probe(QUERY_TIMEOUT).await?.receive;
    let until = Instant::now() + REPLAY_TIMEOUT;
    while session.probe(QUERY_TIMEOUT).await?.replay < received && Instant::now() < until {
        sleep(POLL_INTERVAL).await;
    }
    session.checkpoint(CHECKPOINT_TIMEOUT).await
}
