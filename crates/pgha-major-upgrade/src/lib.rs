//! Major upgrades of PostgreSQL: how a member runs its shadow instance.
//! [`pgha_core::major_upgrade`] has the rules.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

mod catalog_archive;
mod catalog_sync;
mod catalogs;
mod check;
mod cleanup;
mod consumers;
mod cutover;
mod in_place;
pub mod migration;
pub mod operation;
mod plans;
mod policy;
mod rehearse;
mod relay;
mod replies;
mod rollback_trial;
mod schema_trial;
mod service;
mod shadow;
mod sql;
mod standby;
mod status;
mod stream;
mod subscriber;
mod transactions;
mod tunnel;
mod verify;
mod work_dir;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use pgha_core::ClusterState;
use pgha_core::major_upgrade::{ShadowState, ShadowTask, Upgrade};
use pgha_core::settings::SyncMode;
use pgha_data::shadow_directory;
use pgha_node::context::Node;
use pgha_postgres::private_processes::kill_processes;
use tokio::time::{sleep, timeout};

use cleanup::Cleanup;
use shadow::Shadow;
use work_dir::WorkDir;
use worker::{Fatal, UPGRADE, Worker, is_fatal};

pub use service::UpgradeService;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// After a clean stop the next start need not flush every file.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The subscriber's head start at cutover. If it fails just then, the next primary is delayed by
/// this much.
const HEAD_START: Duration = Duration::from_millis(500);
const ACTIVE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts this member's major upgrade task.
pub fn start(node: &Arc<Node>) {
    if node.server.is_some() {
        node.supervise("major upgrade", supervise(Arc::clone(node)));
    }
}

/// Stops the shadow instance with the sidecar. The next sidecar resumes it.
pub async fn stop(node: &Node) {
    if let Some(server) = &node.server
        && let Err(error) = kill_processes(&server.layout.data_dir).await
    {
        tracing::warn!(%error, "could not stop the shadow instance; it keeps running without a sidecar");
    }
}

async fn supervise(node: Arc<Node>) {
    let (Some(server), Some(joined)) = (&node.server, node.joined()) else {
        return;
    };
    // An earlier sidecar may have been killed.
    stop(&node).await;
    let mut states = joined.raft.state();
    let mut cleanup = Cleanup::default();
    loop {
        let state = states.borrow_and_update().state.clone();
        node.findings
            .set("rollback", status::lost_rollback(&state, &node.config.name));
        let task = work_dir::task(joined, &state);
        let work_dir = WorkDir::try_lock(&node).filter(|_| task != ShadowTask::Wait);
        let is_done = match (work_dir, state.upgrade.clone()) {
            (Some(work_dir), Some(upgrade)) if task != ShadowTask::Remove => {
                run_worker(Worker::new(&work_dir, upgrade), task).await;
                continue;
            }
            (Some(work_dir), _) => cleanup.run(&work_dir, &state).await,
            (None, _) => false,
        };
        // A standby cluster never has a primary to wait for.
        let is_done = is_done || state.source.is_some();
        let is_at_rest =
            is_done && shadow_directory::directories(&server.layout.data_dir).is_empty();
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            () = sleep(if state.upgrade.is_some() { ACTIVE_POLL_INTERVAL } else { RETRY_DELAY }), if !is_at_rest => {}
        }
    }
}

/// Runs the shadow instance until the cluster no longer needs it or cuts over to it.
async fn run_worker(worker: Worker<'_>, task: ShadowTask) {
    let mut shadow = None;
    let is_over = |state: &ClusterState| {
        let is_active =
            |upgrade: &Upgrade| upgrade.index == worker.upgrade.index && upgrade.has_shadows();
        (!state.upgrade.as_ref().is_some_and(is_active)).then_some(())
    };
    if task == ShadowTask::Subscriber {
        worker.set_warning();
    }
    tokio::select! {
        biased;
        () = worker.wait_for(is_over) => {}
        () = run(&worker, task, &mut shadow) => {}
    }
    worker.work_dir.node.findings.warn(UPGRADE, None);
    worker
        .work_dir
        .node
        .findings
        .set(verify::ROLLBACK_BLOCKED, None);
    if task == ShadowTask::Follow {
        yield_to_subscriber(&worker).await;
    }
    if let Some(shadow) = &mut shadow {
        let _stopped = timeout(STOP_TIMEOUT, shadow.stop()).await;
    }
    stop(worker.work_dir.node).await;
}

/// Lets the subscriber cut over first. Clients wait only for it, unless commits wait for replicas,
/// and on a shared host the restart of another PostgreSQL would compete for CPU and disk.
async fn yield_to_subscriber(worker: &Worker<'_>) {
    let is_awaited = |state: &ClusterState| {
        let is_open = state.primary().is_some_and(|record| record.opened);
        (is_open || state.settings.sync_mode != SyncMode::Async).then_some(())
    };
    let _late = timeout(HEAD_START, worker.wait_for(is_awaited)).await;
}

/// Never returns: a failure stays in the report until the Raft leader acts on it.
async fn run(worker: &Worker<'_>, task: ShadowTask, shadow: &mut Option<Shadow>) {
    let mut attempts = policy::Attempts::default();
    let why = loop {
        let outcome = match task {
            // The request that ran the rehearsal has released the directories.
            _ if worker.upgrade.rehearsal => break rehearse::OVER.to_owned(),
            _ if worker.upgrade.in_place => in_place::run(worker, task, shadow).await,
            ShadowTask::Subscriber => subscriber::run(worker, shadow).await,
            _ => standby::run(worker, shadow).await,
        };
        if let Err(error) = outcome {
            if is_fatal(&error) || !attempts.retry(worker.state(), worker.work_dir.take_cloned()) {
                break format!("{error:#}");
            }
            tracing::info!("restarting the shadow instance: {error:#}");
            worker.set_state(ShadowState::Building, format!("retrying: {error:#}"));
            sleep(RETRY_DELAY).await;
            if let Err(Fatal(why)) = worker.ensure_free_space() {
                break why;
            }
        }
        *shadow = None;
        stop(worker.work_dir.node).await;
        // The cutover entry may be about to be applied.
        worker.wait_for_primary_resume().await;
    };
    tracing::warn!(
        why,
        "the PostgreSQL {} shadow instance failed on this member",
        worker.upgrade.other
    );
    worker.set_state(ShadowState::Failed, why);
    *shadow = None;
    stop(worker.work_dir.node).await;
    if task == ShadowTask::Follow {
        worker.wait_for_primary_resume().await;
        let _ignored = worker.work_dir.clear().await;
    }
    std::future::pending::<()>().await;
}
