//! Major upgrades of PostgreSQL: how a member runs its shadow instance. [`pgha_core::major_upgrade`] has
//! the rules.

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
mod service;
mod shadow;
mod sql;
mod standby;
mod status;
mod stream;
mod subscriber;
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
use pgha_postgres::shadow_processes::end_processes;
use tokio::time::{sleep, timeout};

use cleanup::Tidy;
use shadow::Twin;
use work_dir::Site;
use worker::{Duty, Lasting, UPGRADE, is_lasting};

pub use service::UpgradeService;

const AGAIN: Duration = Duration::from_secs(1);
/// After a clean stop the next start need not flush every file.
const STOP_MAX: Duration = Duration::from_secs(10);
/// The subscriber's head start at cutover. If it fails just then, the next primary is delayed by
/// this much.
const HEAD_START: Duration = Duration::from_millis(500);
const SOON: Duration = Duration::from_millis(100);

/// Starts this member's major upgrade task.
pub fn start(node: &Arc<Node>) {
    tokio::spawn(keep(Arc::clone(node)));
}

/// Stops the shadow instance with the sidecar. The next sidecar resumes it.
pub async fn end(node: &Node) {
    if let Some(server) = &node.server
        && let Err(error) = end_processes(&server.layout.data_dir).await
    {
        tracing::warn!(%error, "the twin goes on without a sidecar");
    }
}

async fn keep(node: Arc<Node>) {
    let (Some(server), Some(joined)) = (&node.server, node.joined()) else {
        return;
    };
    // An earlier sidecar may have been killed.
    end(&node).await;
    let mut states = joined.raft.state();
    let mut tidy = Tidy::default();
    loop {
        let state = states.borrow_and_update().state.clone();
        node.troubles
            .note("rollback", status::lost_rollback(&state, &node.config.name));
        let task = work_dir::task(joined, &state);
        let site = Site::reserve(&node).filter(|_| task != ShadowTask::Wait);
        let is_done = match (site, state.upgrade.clone()) {
            (Some(site), Some(upgrade)) if task != ShadowTask::Remove => {
                work(Duty::new(&site, upgrade), task).await;
                continue;
            }
            (Some(site), _) => tidy.run(&site, &state).await,
            (None, _) => false,
        };
        // A standby cluster never has a primary to wait for.
        let is_done = is_done || state.source.is_some();
        let is_at_rest =
            is_done && shadow_directory::directories(&server.layout.data_dir).is_empty();
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            () = sleep(if state.upgrade.is_some() { SOON } else { AGAIN }), if !is_at_rest => {}
        }
    }
}

/// Runs the shadow instance until the cluster no longer needs it or cuts over to it.
async fn work(duty: Duty<'_>, task: ShadowTask) {
    let mut twin = None;
    let is_over = |state: &ClusterState| {
        let lasts =
            |upgrade: &Upgrade| upgrade.index == duty.upgrade.index && upgrade.has_shadows();
        (!state.upgrade.as_ref().is_some_and(lasts)).then_some(())
    };
    if task == ShadowTask::Subscriber {
        duty.warn();
    }
    tokio::select! {
        biased;
        () = duty.until(is_over) => {}
        () = run(&duty, task, &mut twin) => {}
    }
    duty.site.node.troubles.warn(UPGRADE, None);
    duty.site.node.troubles.note(verify::ROLLBACK_BLOCKED, None);
    if task == ShadowTask::Follow {
        lets_the_lead_go_first(&duty).await;
    }
    if let Some(twin) = &mut twin {
        let _stopped = timeout(STOP_MAX, twin.stop()).await;
    }
    end(duty.site.node).await;
}

/// Lets the subscriber cut over first. Clients wait only for it, unless commits wait for replicas,
/// and on a shared host the restart of another PostgreSQL would compete for CPU and disk.
async fn lets_the_lead_go_first(duty: &Duty<'_>) {
    let is_awaited = |state: &ClusterState| {
        let is_open = state.primary().is_some_and(|record| record.opened);
        (is_open || state.settings.sync_mode != SyncMode::Async).then_some(())
    };
    let _late = timeout(HEAD_START, duty.until(is_awaited)).await;
}

/// Never returns: a failure stays in the report until the Raft leader acts on it.
async fn run(duty: &Duty<'_>, task: ShadowTask, twin: &mut Option<Twin>) {
    let mut attempts = policy::Attempts::default();
    let why = loop {
        let outcome = match task {
            // The request that ran the rehearsal has released the directories.
            _ if duty.upgrade.rehearsal => break rehearse::OVER.to_owned(),
            _ if duty.upgrade.in_place => in_place::run(duty, task, twin).await,
            ShadowTask::Subscriber => subscriber::run(duty, twin).await,
            _ => standby::run(duty, twin).await,
        };
        if let Err(error) = outcome {
            if is_lasting(&error) || !attempts.retry(duty.state(), duty.site.take_copied()) {
                break format!("{error:#}");
            }
            tracing::info!("the twin begins anew: {error:#}");
            duty.is(ShadowState::Building, format!("it tries again: {error:#}"));
            sleep(AGAIN).await;
            if let Err(Lasting(why)) = duty.has_room() {
                break why;
            }
        }
        *twin = None;
        end(duty.site.node).await;
        // The cutover entry may be about to be applied.
        duty.primary_goes_on().await;
    };
    tracing::warn!(why, "PostgreSQL {} cannot follow here", duty.upgrade.other);
    duty.is(ShadowState::Failed, why);
    *twin = None;
    end(duty.site.node).await;
    if task == ShadowTask::Follow {
        duty.primary_goes_on().await;
        let _stays = duty.site.clear().await;
    }
    std::future::pending::<()>().await;
}
