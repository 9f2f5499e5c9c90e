//! In-place major upgrade, for data that logical replication cannot handle. Each shadow instance is
//! a physical standby until the primary has stopped. While clients wait, the subscriber runs
//! `pg_upgrade` on its shadow, and the others reproduce the result from its [`catalog_archive`].
//! The live data stays untouched, and resumes service if the upgrade fails.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use pgha_core::Lsn;
use pgha_core::major_upgrade::{CutoverProof, ShadowState, ShadowTask};
use pgha_data::files::blocking_io;
use pgha_data::{ControlData, Installation};
use pgha_postgres::{CHECKPOINT_TIMEOUT, Session};
use tokio::time::{Instant, sleep, timeout};

use crate::catalog_archive::{self, FileInventory, StopPosition};
use crate::catalogs::SavedCatalogs;
use crate::cutover::{cutover_proof, local_wal_end, wait_for_replay};
use crate::shadow::{Shadow, ShadowRole};
use crate::sql::{self, Prevents};
use crate::standby;
use crate::subscriber::catch_up_with_primary;
use crate::tunnel::{self, Tunnel, TunnelTarget};
use crate::work_dir::{QUERY_TIMEOUT, WorkDir, catalog_archive_path};
use crate::worker::{Fatal, Worker, fatal};

/// Rows of each table that are read for its first statistics, in units of 300.
const INITIAL_STATISTICS_TARGET: u32 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Clients wait for another member as long as the conversion took, and at least this long. A member
/// that is late re-clones afterwards.
const STANDBY_CONVERSION_TIMEOUT_MIN: Duration = Duration::from_secs(30);

pub(crate) async fn run(
    worker: &Worker<'_>,
    task: ShadowTask,
    running: &mut Option<Shadow>,
) -> anyhow::Result<()> {
    let (work_dir, upgrade) = (worker.work_dir, &worker.upgrade);
    let binaries = work_dir.binaries(upgrade.other).map_err(fatal)?;
    let (tunnel, mut primary) = worker.open_tunnel(TunnelTarget::Data).await?;
    let mut obstacles = sql::obstacles::server_obstacles(&primary)
        .await?
        .into_iter();
    if let Some(obstacle) = obstacles.find(|obstacle| obstacle.prevents != Prevents::Replication) {
        return Err(Fatal(obstacle.text).into());
    }
    work_dir.clear().await?;
    let role = standby::create_slot(worker, &tunnel, &primary).await?;
    let clone = running.insert(clone_data(worker, (&tunnel, &primary), &role).await?);
    let session = clone.session().await?;
    let revoke = tokio::select! {
        revoke = worker.wait_for_primary_stop() => revoke,
        Err(error) = standby::watch(worker, (&tunnel, &mut primary), clone, &session) => return Err(error),
    };
    drop(tunnel);
    if task == ShadowTask::Follow {
        let Err(error) = follow(worker, (clone, session), &binaries).await;
        return Err(fatal(error));
    }
    worker.set_progress(format!(
        "upgrading the clone to PostgreSQL {} with pg_upgrade; clients are waiting",
        upgrade.other
    ));
    let proof = convert_and_prove(worker, (clone, session), &binaries, revoke)
        .await
        .map_err(fatal)?;
    worker.set_state(
        ShadowState::Proven(proof),
        "upgraded; waiting for the cutover".to_owned(),
    );
    std::future::pending().await
}

/// Clones this member's own data, or the primary's if this member is delayed or stopped and would
/// keep all others waiting.
async fn clone_data(
    worker: &Worker<'_>,
    (tunnel, primary): (&Tunnel, &Session),
    role: &ShadowRole,
) -> anyhow::Result<Shadow> {
    let (work_dir, on_progress) = (worker.work_dir, |text| worker.set_progress(text));
    let state = work_dir.state();
    let own = state.members.get(&work_dir.node.config.name);
    if own.is_some_and(|own| own.tags.apply_delay_ms > 0 || own.tags.stopped) {
        let binaries = work_dir.server.installation();
        standby::clone_through_tunnel(worker, tunnel, &binaries, &work_dir.clone_directory())
            .await?;
        return work_dir.start_clone(role, &on_progress).await;
    }
    catch_up_with_primary(worker, primary).await?;
    work_dir.clone_local(role, &on_progress).await
}

/// Lets the clone replay the primary's WAL to `end`, and flush its pages.
async fn stop_at(
    work_dir: &WorkDir<'_>,
    clone: &Session,
    end: Lsn,
) -> anyhow::Result<StopPosition> {
    // A clone that lacks the last WAL would keep waiting for it, and so would the clients.
    let replayed = timeout(QUERY_TIMEOUT, wait_for_replay(clone, end)).await;
    replayed.context("the clone is missing the primary's final WAL")??;
    let end = clone.position().await?;
    clone.checkpoint(CHECKPOINT_TIMEOUT).await?;
    let binaries = work_dir.server.installation();
    let control = ControlData::read(&binaries, &work_dir.clone_directory())?;
    Ok(StopPosition {
        timeline: control.timeline,
        checkpoint: control.checkpoint,
        end,
    })
}

async fn convert_and_prove(
    worker: &Worker<'_>,
    (shadow, session): (&mut Shadow, Session),
    binaries: &Installation,
    revoke: u64,
) -> anyhow::Result<CutoverProof> {
    let work_dir = worker.work_dir;
    let (timeline, end) = local_wal_end(worker, revoke).await?;
    let stop = stop_at(work_dir, &session, end).await?;
    let before = blocking_io(|| FileInventory::scan(&work_dir.clone_directory(), stop))?;
    let applied = shadow.promote().await?;
    let catalogs = SavedCatalogs::read(
        &shadow.session().await?,
        work_dir.pairing(binaries.version.major),
    )
    .await?;
    work_dir.convert(shadow, binaries).await?;
    work_dir.remove_clone().await?;
    blocking_io(|| {
        before.pack(
            &work_dir.directory(),
            &catalog_archive_path(work_dir.server),
        )
    })?;
    let own = work_dir.own_session().await?;
    *shadow = work_dir
        .start(binaries, &ShadowRole::Subscriber(0), &own)
        .await?;
    worker.set_system_identifier(work_dir.identifier(binaries));
    analyze_roughly(&shadow.session().await?, binaries).await?;
    worker.set_progress("comparing the catalogs".to_owned());
    let mut report = catalogs.compare(&shadow.session().await?).await?;
    report.accept(&worker.accepted());
    report.log();
    ensure!(report.is_equal(), "{}", report.verdict());
    tracing::info!(text = report.summary(), "compared both versions");
    worker.set_progress("upgraded; clients are waiting until the replicas are ready".to_owned());
    while worker.awaits_standby() {
        sleep(POLL_INTERVAL).await;
    }
    shadow.stop().await?;
    cutover_proof(worker, binaries, revoke, (timeline, applied))
}

/// Gathers rough statistics while clients wait. PostgreSQL 18 keeps those of the former version.
pub(crate) async fn analyze_roughly(
    shadow: &Session,
    binaries: &Installation,
) -> anyhow::Result<()> {
    if binaries.version.major < 18 {
        sql::subscribe::analyze_all(shadow, Some(INITIAL_STATISTICS_TARGET)).await?;
    }
    Ok(())
}

/// Turns the clone into a standby of the subscriber's shadow instance, and reports its progress.
async fn follow(
    worker: &Worker<'_>,
    (shadow, session): (&mut Shadow, Session),
    binaries: &Installation,
) -> anyhow::Result<!> {
    let (subscriber, began) = (&worker.upgrade.subscriber, Instant::now());
    worker.set_progress(format!("waiting for pg_upgrade on {subscriber}"));
    while worker
        .subscriber_report()
        .and_then(|it| it.system_identifier)
        .is_none()
    {
        sleep(POLL_INTERVAL).await;
    }
    worker.set_progress(format!(
        "linking data files to match the pg_upgrade result on {subscriber}"
    ));
    let limit = began.elapsed().max(STANDBY_CONVERSION_TIMEOUT_MIN);
    let repeated = timeout(
        limit,
        convert_from_archive(worker, (shadow, session), binaries),
    )
    .await;
    let late = || {
        format!(
            "could not apply the pg_upgrade result from {subscriber} within {} s",
            limit.as_secs()
        )
    };
    let (_tunnel, session) = repeated.with_context(late)??;
    // The subscriber stops its shadow on this report, and sends its last WAL only to standbys that
    // are streaming.
    worker.set_system_identifier(worker.work_dir.identifier(binaries));
    tokio::select! {
        held = standby::report_final_position(worker, &session) => held,
        error = detect_missing_wal(worker) => Err(error),
    }
}

/// Returns an error if this standby has missed the subscriber's last WAL. That shadow does not
/// start again, so clients would wait in vain.
async fn detect_missing_wal(worker: &Worker<'_>) -> anyhow::Error {
    loop {
        let subscriber = worker
            .subscriber_report()
            .map(|subscriber| subscriber.state);
        sleep(QUERY_TIMEOUT).await;
        if let Some(ShadowState::Proven(proof)) = subscriber
            && !matches!(worker.state(), ShadowState::Holds(end) if end >= proof.end.1)
        {
            return anyhow::anyhow!(
                "the shadow instance is missing the final WAL from {}",
                worker.upgrade.subscriber
            );
        }
    }
}

async fn convert_from_archive(
    worker: &Worker<'_>,
    (shadow, session): (&mut Shadow, Session),
    binaries: &Installation,
) -> anyhow::Result<(Tunnel, Session)> {
    let (work_dir, archive) = (
        worker.work_dir,
        catalog_archive_path(worker.work_dir.server),
    );
    tunnel::fetch_catalog_archive(work_dir.node, &worker.upgrade.subscriber, &archive).await?;
    let stop = stop_at(
        work_dir,
        &session,
        blocking_io(|| catalog_archive::read_stop_position(&archive))?.end,
    )
    .await?;
    shadow.stop().await?;
    work_dir.unpack(stop).await?;
    let (tunnel, source) = worker.open_tunnel(TunnelTarget::Shadow).await?;
    let role = standby::create_slot(worker, &tunnel, &source).await?;
    *shadow = work_dir.start(binaries, &role, &source).await?;
    let session = shadow.session().await?;
    while !sql::limits::is_streaming(&session).await? {
        sleep(POLL_INTERVAL).await;
    }
    Ok((tunnel, session))
}
