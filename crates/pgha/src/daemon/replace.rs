//! Rollout: on SIGUSR2 or `pgha-ctl restart --sidecars`, the sidecar re-executes the binary now installed at its path. The process
//! keeps its id, and a replica's PostgreSQL keeps running.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use pgha_api::{Features, SidecarRestart};
use pgha_core::report::MemberState;
use pgha_core::{Epoch, MemberName};
use pgha_health::{HealthMonitor, drift};
use pgha_node::context::{Context, Joined};
use pgha_node::membership::hand_over_leadership;
use pgha_node::operations::local_operations::record_event;
use pgha_node::operations::primary_change::PrimaryChange;
use pgha_node::rpc::progress::send_outcome;
use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use pgha_runtime::restart;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;

use super::peer_quorum::wait_for_peer_quorum;
use super::shutdown::is_shutdown_requested;

/// How long to wait for this member to stream after a handover, or to finish cloning.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(600);
/// Time for the last reply to leave, before the restart closes its connection.
const REPLY_DELAY: Duration = Duration::from_millis(100);

/// Handles SIGUSR2, which by default would kill the sidecar. A signal that arrives before this
/// member has joined stays pending until then.
pub(super) fn listen_for_sigusr2() -> anyhow::Result<Signal> {
    Ok(signal(SignalKind::user_defined2())?)
}

/// Replaces this sidecar on each request. If that is not possible, the sidecar stays as it is and
/// logs the reason.
pub(super) async fn watch(mut signals: Signal, context: Arc<Context>, features: Arc<Features>) {
    let (sender, mut requests) = mpsc::channel(1);
    features.sidecar_restarts.get_or_init(|| sender);
    loop {
        let request = tokio::select! {
            _ = signals.recv() => None,
            request = requests.recv() => request,
        };
        let Err(why) = replace_process(&context, &features.health, request.as_ref()).await else {
            continue;
        };
        set_restarting(&context, false);
        let (name, why) = (&context.node.config.name, format!("{why:#}"));
        if let Some(request) = request {
            let text = format!("could not restart the sidecar on {name}: {why}");
            send_outcome(&request.progress, Kind::Failed, text).await;
        } else {
            tracing::error!(
                why,
                "could not restart the sidecar, so the current process keeps running; send SIGUSR2 to retry"
            );
        }
    }
}

/// Returns only after an error or a dry run.
async fn replace_process(
    context: &Arc<Context>,
    health: &HealthMonitor,
    request: Option<&SidecarRestart>,
) -> anyhow::Result<()> {
    let (node, me) = (&context.node, &context.node.config.name);
    let joined = node
        .joined()
        .context("this member has not joined a cluster yet")?;
    match request {
        None => {
            tracing::info!("received SIGUSR2: restarting the sidecar with the installed binary");
        }
        Some(SidecarRestart {
            by, dry_run: false, ..
        }) => {
            tracing::info!(by, "operator command: restart of the sidecar");
        }
        Some(_) => {}
    }
    let dry_run = request.filter(|it| it.dry_run);
    // A primary that has got the signal at the same time must see this before it chooses a successor.
    let is_streaming = joined.published.borrow().why.state == MemberState::Streaming;
    set_restarting(context, is_streaming && dry_run.is_none());
    let level = joined.raft.state().borrow().state.level;
    restart::check(level).await?;
    let was_primary = primary_epoch(joined, me).is_some();
    if let Some(request) = dry_run {
        let has_replica = joined.raft.state().borrow().state.data_members().count() > 1;
        ensure!(
            has_replica || !was_primary,
            "no other member can be promoted: restart the whole service instead"
        );
        send_outcome(&request.progress, Kind::Done, String::new()).await;
        return Ok(());
    }
    if was_primary {
        // Check the other voters before the handover as well: the next primary needs their support.
        wait_for_peer_quorum(joined, me).await?;
        check_unlogged_tables(context, health).await?;
        hand_over(context, joined).await?;
    }
    await_replica(joined, was_primary).await?;
    set_restarting(context, true);
    wait_for_peer_quorum(joined, me).await?;
    hand_over_leadership(joined, me).await;
    ensure!(!is_shutdown_requested(), "the sidecar is shutting down");
    ensure!(
        primary_epoch(joined, me).is_none(),
        "this member has just become primary"
    );
    if let Some(request) = request {
        let text = format!("the sidecar on {me} is restarting");
        send_outcome(&request.progress, Kind::Done, text).await;
        tokio::time::sleep(REPLY_DELAY).await;
    }
    restart::reexec()
}

/// Shows the other members that this one waits for its turn.
fn set_restarting(context: &Context, is_restarting: bool) {
    let node = &context.node;
    node.restarts_sidecar
        .store(is_restarting, Ordering::Release);
    node.wake.wake();
}

/// Nobody has agreed to lose their rows: a package upgrade sends the signal too.
async fn check_unlogged_tables(context: &Context, health: &HealthMonitor) -> anyhow::Result<()> {
    let loss = drift::unlogged_tables(health, true).await;
    let Some(loss) = loss.context("could not check the unlogged tables")? else {
        return Ok(());
    };
    let why = format!("{loss}; run `pgha-ctl switchover` first, or make them logged");
    let text = format!("did not restart the sidecar on the primary, because {why}");
    record_event(&context.node, "unlogged", &text).await;
    bail!(why)
}

/// The epoch in which this member is the primary.
fn primary_epoch(joined: &Joined, me: &MemberName) -> Option<Epoch> {
    let view = joined.raft.state().borrow().clone();
    let record = view.state.primary().filter(|record| record.node == *me);
    record.map(|record| record.epoch)
}

/// Hands over like a manual switchover to a named replica, which waits for that replica even on a
/// busy machine and promotes no other. A refusal changes nothing, so the next replica is tried.
async fn hand_over(context: &Arc<Context>, joined: &Joined) -> anyhow::Result<()> {
    let received = joined.peers.reports();
    let reports = received.values().map(|received| &received.report);
    let mut replicas: Vec<_> = reports
        .filter(|report| report.state == MemberState::Streaming)
        .collect();
    replicas.sort_by_key(|report| Reverse(report.received));
    let mut refused = "no replica is streaming".to_owned();
    for replica in replicas {
        // Another member has already taken over.
        let Some(epoch) = primary_epoch(joined, &context.node.config.name) else {
            return Ok(());
        };
        let outcome = switch_over(context, &replica.name, epoch).await?;
        match outcome.kind() {
            Kind::Done => return Ok(()),
            Kind::Refused => refused = outcome.text,
            _ => bail!("{}", outcome.text),
        }
    }
    bail!("no other member can be promoted: {refused}")
}

/// Requests a switchover from the primary of `epoch`, never from a later one.
async fn switch_over(
    context: &Arc<Context>,
    to: &MemberName,
    epoch: Epoch,
) -> anyhow::Result<v1::Outcome> {
    let request = v1::SwitchoverRequest {
        to: Some(to.to_string()),
        seen_epoch: Some(epoch.0),
        by: format!("a reload of pgha on {}", context.node.config.name),
        ..v1::SwitchoverRequest::default()
    };
    let failed = |status: tonic::Status| anyhow!("{}", status.message());
    let stream = PrimaryChange::Switchover(request)
        .request(&context.node)
        .await;
    let mut stream = stream.map_err(failed)?.into_inner();
    while let Some(progress) = stream.next().await {
        // The transport's message would not help the operator: the connection was to the Raft
        // leader, which may be in the middle of its own replacement.
        let progress = progress.map_err(|status| {
            tracing::debug!(%status, "the switchover request was interrupted");
            anyhow!("lost the connection to the Raft leader; the result of the switchover to {to} is unknown")
        })?;
        match progress.outcome {
            Some(outcome) => return Ok(outcome),
            None => tracing::info!("{}", progress.text),
        }
    }
    bail!("no member reported the result of the switchover to {to}")
}

/// Waits until this replica may be replaced: not during a clone or rewind, which would start over.
/// A former primary must be streaming first, or the next member to hand over would have one
/// candidate fewer.
async fn await_replica(joined: &Joined, was_primary: bool) -> anyhow::Result<()> {
    let mut published = joined.published.clone();
    let ready = published.wait_for(|published| match published.why.state {
        MemberState::Cloning | MemberState::Rewinding => false,
        MemberState::Streaming => true,
        _ => !was_primary,
    });
    let ready = tokio::time::timeout(FOLLOW_TIMEOUT, ready).await;
    ready.with_context(|| {
        format!("this member did not start streaming within {FOLLOW_TIMEOUT:?}")
    })??;
    Ok(())
}
