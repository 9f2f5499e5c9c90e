//! A shadow instance that is a physical standby of the subscriber's, so that the other version has
//! replicas right from the cutover.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use pgha_core::Lsn;
use pgha_core::major_upgrade::ShadowState;
use pgha_data::Installation;
use pgha_node::postgres::local_clone_options;
use pgha_postgres::job::{CloneOptions, JobOptions};
use pgha_postgres::session::SIDECAR_ROLE;
use pgha_postgres::session::logical::OBJECT_NAME;
use pgha_postgres::{CHECKPOINT_TIMEOUT, Session};
use tokio::time::{Instant, sleep};

use crate::policy::WAL_AHEAD;
use crate::shadow::{Shadow, ShadowRole};
use crate::sql;
use crate::tunnel::{self, Tunnel, TunnelTarget};
use crate::worker::{Worker, fatal, handover};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CUTOVER_POLL_INTERVAL: Duration = Duration::from_millis(3);
/// A shadow that makes no progress for this long while its source answers lacks WAL or has
/// diverged.
const DETACHED_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn is_standby_slot(name: &str) -> bool {
    name.starts_with(&format!("{OBJECT_NAME}_for_"))
}

/// Creates this member's slot on the server behind the tunnel, and returns the role of a standby
/// that streams from it.
pub(crate) async fn create_slot(
    worker: &Worker<'_>,
    tunnel: &Tunnel,
    source: &Session,
) -> anyhow::Result<ShadowRole> {
    let own = worker
        .own_report()
        .context("this host is not a cluster member")?;
    let slot = format!("{OBJECT_NAME}_for_{}", own.raft_id);
    sql::publish::ensure_shadow_slot(source, &slot).await?;
    Ok(ShadowRole::Standby(Some((
        tunnel.primary_conninfo()?,
        Some(slot),
    ))))
}

/// Clones the server behind the tunnel.
pub(crate) async fn clone_through_tunnel(
    worker: &Worker<'_>,
    tunnel: &Tunnel,
    binaries: &Installation,
    directory: &Path,
) -> anyhow::Result<()> {
    let work_dir = worker.work_dir;
    let own = local_clone_options(work_dir.server, &work_dir.state())?;
    let job = JobOptions {
        host: tunnel.options.socket_dir.display().to_string(),
        port: tunnel::PORT,
        user: SIDECAR_ROLE.to_owned(),
        require_tls: false,
        ..own.job
    };
    let wal_location_of = Some(work_dir.data_dir().to_owned());
    let options = CloneOptions {
        job,
        wal_location_of,
        ..own
    };
    let on_progress = |text| worker.set_progress(text);
    work_dir
        .base_backup(binaries, directory, options, &on_progress)
        .await
}

/// Runs the standby. Returns only with an error.
pub(crate) async fn run(worker: &Worker<'_>, running: &mut Option<Shadow>) -> anyhow::Result<()> {
    let (work_dir, upgrade) = (worker.work_dir, &worker.upgrade);
    let binaries = work_dir.binaries(upgrade.other).map_err(fatal)?;
    let wanted = loop {
        match worker
            .subscriber_report()
            .and_then(|subscriber| subscriber.system_identifier)
        {
            Some(wanted) => break wanted,
            None => worker.set_state(
                ShadowState::Building,
                format!("waiting for {}", upgrade.subscriber),
            ),
        }
        sleep(POLL_INTERVAL).await;
    };
    let (tunnel, mut source) = worker.open_tunnel(TunnelTarget::Shadow).await?;
    let role = create_slot(worker, &tunnel, &source).await?;
    if work_dir.identifier(&binaries) != Some(wanted) {
        work_dir.clear().await?;
        clone_through_tunnel(worker, &tunnel, &binaries, &work_dir.directory()).await?;
    }
    let shadow = match work_dir.start(&binaries, &role, &source).await {
        Ok(shadow) => running.insert(shadow),
        Err(error) => return discard_shadow(worker, error).await,
    };
    let session = shadow.session().await?;
    sql::publish::drop_slots_matching(&session, |_| true).await?;
    worker.set_system_identifier(work_dir.identifier(&binaries));
    loop {
        tokio::select! {
            _ = worker.wait_for_primary_stop() => {}
            Err(error) = watch(worker, (&tunnel, &mut source), shadow, &session) => {
                return if error.is::<Detached>() { discard_shadow(worker, error).await } else { Err(error) };
            }
        }
        tokio::select! {
            () = worker.wait_for_primary_resume() => {}
            Err(error) = report_final_position(worker, &session) => return Err(error),
        }
    }
}

/// Deletes the shadow instance, so that the next attempt re-clones it.
async fn discard_shadow(worker: &Worker<'_>, error: anyhow::Error) -> anyhow::Result<()> {
    worker.set_state(ShadowState::Building, format!("{error:#}"));
    worker.wait_for_primary_resume().await;
    worker.work_dir.clear().await?;
    Err(error)
}

#[derive(Debug, thiserror::Error)]
#[error("the shadow instance cannot stream WAL and will be re-cloned")]
pub(crate) struct Detached;

/// Reports whether the standby keeps up, meaning that it has replayed everything its source had one
/// poll ago.
pub(crate) async fn watch(
    worker: &Worker<'_>,
    (tunnel, source): (&Tunnel, &mut Session),
    shadow: &mut Shadow,
    session: &Session,
) -> anyhow::Result<!> {
    let (mut prepared, mut moved) = (None, (Lsn::ZERO, Instant::now()));
    loop {
        let handover = handover(&worker.work_dir.state());
        let subscriber = worker
            .subscriber_report()
            .map(|subscriber| subscriber.state);
        // A standby flushes pages only up to the last replayed checkpoint, so the subscriber has to
        // checkpoint first.
        if handover != prepared
            && (worker.upgrade.in_place || subscriber == handover.map(ShadowState::Ready))
        {
            session.checkpoint(CHECKPOINT_TIMEOUT).await?;
            prepared = handover;
        }
        let poll = async {
            if source.is_closed() {
                *source = tunnel.session().await?;
            }
            anyhow::Ok(source.position().await?)
        };
        let end = poll.await;
        worker.wait_for_next_poll(shadow).await?;
        let now = session.position().await?;
        match end {
            Ok(end) => {
                let lag = now.bytes_behind(end);
                let keeps_up = lag == 0 && sql::limits::is_streaming(session).await?;
                if keeps_up || now != moved.0 {
                    moved = (now, Instant::now());
                }
                // A huge lag means that the subscriber's WAL has skipped ahead.
                if moved.1.elapsed() > DETACHED_TIMEOUT || lag > WAL_AHEAD / 2 {
                    bail!(Detached);
                }
                worker.report_lag((!keeps_up).then_some(lag), prepared);
            }
            // The source may be stopping for this cutover.
            Err(_) if worker.work_dir.state().cutover_in_progress().is_some() => {}
            Err(error) => {
                moved.1 = Instant::now();
                worker.set_state(ShadowState::Building, format!("waiting: {error:#}"));
            }
        }
    }
}

/// Reports the end of the standby's WAL once streaming from the subscriber has stopped.
pub(crate) async fn report_final_position(
    worker: &Worker<'_>,
    session: &Session,
) -> anyhow::Result<!> {
    loop {
        sleep(CUTOVER_POLL_INTERVAL).await;
        // The subscriber sends its last WAL before it stops, and stops before it reports the
        // cutover proof.
        if !sql::limits::is_streaming(session).await? {
            worker.set_state(
                ShadowState::Holds(session.position().await?),
                "stopped streaming because the subscriber shut down".to_owned(),
            );
        }
    }
}
