//! Catches a replica up from the WAL archive when no member has the WAL any more, which avoids a
//! re-clone.
//!
//! A private PostgreSQL instance replays the WAL while the member counts as having no data. The
//! member's standby has no `restore_command`, because its WAL could then grow after it has reported
//! its end (P4). Afterwards the data is checked against the cluster's timeline history, like a
//! clone (P7).

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use pgha_data::existing::stored_slots;
use pgha_node::context::Node;
use pgha_node::postgres::{CatchUp, JobContext};
use pgha_pgbackrest::Target;
use tokio::time::{Instant, sleep};

use crate::Backups;
use crate::create::archive_all;
use crate::history::RestoreStart;
use crate::recovery::{Purpose, Recovery, RecoveryInstance, StopPoint};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A standby waits indefinitely for a file that the repository lacks. Fetching an existing file
/// usually takes less than this.
const WAL_FILE_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the hook that replays missing WAL from the repository.
pub fn catch_up(node: &Arc<Node>, backups: &Arc<Backups>) -> CatchUp {
    let (node, backups) = (Arc::clone(node), Arc::clone(backups));
    Arc::new(move |job| {
        let (node, backups) = (Arc::clone(&node), Arc::clone(&backups));
        Box::pin(async move {
            let started = job.cancel.run_until_cancelled(start(&node, &backups, job));
            let mut running = started.await.ok_or("the catch-up was cancelled")??;
            let replayed = job
                .cancel
                .run_until_cancelled(replay(&mut running, job))
                .await;
            running.shut_down().await;
            replayed.ok_or("the catch-up was cancelled")?
        })
    })
}

async fn start(
    node: &Node,
    backups: &Backups,
    job: &JobContext,
) -> Result<RecoveryInstance, String> {
    tracing::info!(
        "this replica is only missing WAL: trying the backup repository before re-cloning"
    );
    let record = job.state.primary().ok_or("there is no primary")?;
    let reports = node
        .joined()
        .ok_or("this member has not joined a cluster")?
        .latest_reports();
    // The primary retains WAL for this member from this position on, so the archive has to reach
    // it.
    let end = reports
        .report(&record.node)
        .and_then(|report| report.received);
    let end = end.ok_or("the primary has not reported its WAL position")?;
    archive_all(node, &record.node).await?;
    let start =
        RestoreStart::find(&backups.tool, &Target::Latest, Some(record.timeline), None).await?;
    let server = job.worker.server();
    let data_dir = server.layout.data_dir.clone();
    // Without it PostgreSQL would start as a primary.
    pgha_data::prepare_standby(&data_dir).map_err(|error| error.to_string())?;
    drop_logical_slots(&data_dir)
        .map_err(|error| format!("could not drop a logical slot: {error}"))?;
    Recovery::beside(server, backups, data_dir, Purpose::CatchUp)
        .spawn_instance(&start.history, &StopPoint::After(end))
}

/// PostgreSQL refuses `hot_standby = off` with a logical slot, because replay could not invalidate
/// it. A base backup would lose these slots too, and those of the primary are copied again.
fn drop_logical_slots(data_dir: &Path) -> io::Result<()> {
    let directory = data_dir.join("pg_replslot");
    for slot in stored_slots(data_dir) {
        let path = directory.join(&slot.name);
        if slot.is_logical && path.exists() {
            tracing::info!(
                slot = slot.name,
                "dropping this replica's logical slot to replay WAL from the repository"
            );
            // PostgreSQL deletes such a directory at its start.
            fs::rename(&path, path.with_extension("dropped.tmp"))?;
        }
    }
    fs::File::open(directory)?.sync_all()
}

async fn replay(running: &mut RecoveryInstance, job: &JobContext) -> Result<(), String> {
    let mut last = (None, Instant::now());
    loop {
        if let Ok(Some(status)) = running.server.try_wait() {
            // A shutdown request also results in a successful exit status.
            if !status.success()
                || !running
                    .recovery
                    .log_tail()
                    .contains("shutdown at recovery target")
            {
                return Err(running.recovery.exit_reason());
            }
            tracing::info!(
                "replayed the missing WAL from the backup repository; no re-clone is needed"
            );
            return Ok(());
        }
        let file = running.recovery.last_restored_file();
        if let Some(name) = file.as_ref().filter(|_| file != last.0) {
            (job.progress)(format!("replaying WAL from the backup repository: {name}"));
            last = (file, Instant::now());
        } else if last.1.elapsed() > WAL_FILE_TIMEOUT {
            let after = last
                .0
                .map(|name| format!(" after {name}"))
                .unwrap_or_default();
            let log = running.recovery.log_path();
            return Err(format!(
                "no WAL file was restored{after} within {WAL_FILE_TIMEOUT:?}: see {}",
                log.display()
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}
