//! Catches a replica up from the WAL archive when no member has the WAL any more, which avoids a
//! re-clone.
//!
//! A private PostgreSQL instance replays the WAL while the member counts as having no data. The
//! member's standby has no `restore_command`, because its WAL could then grow after it has reported
//! its end (P4). Afterwards the data is checked against the cluster's timeline history, like a
//! clone (P7).

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use anyhow::{Context as _, Result};
use pgha_data::existing::stored_slots;
use pgha_node::context::Node;
use pgha_node::postgres::{CatchUp, JobContext};

use super::own_archive;
use super::wal::{self, ReplayTarget};
use crate::Backups;
use crate::recovery::{Purpose, Recovery};
use crate::tasks::off_worker;

/// Returns the hook that replays missing WAL from the repository, or else with the user's
/// `restore_command`.
pub fn catch_up(node: &Arc<Node>, backups: Option<&Arc<Backups>>) -> CatchUp {
    let (node, backups) = (Arc::clone(node), backups.cloned());
    Arc::new(move |job| {
        // A standby cluster's repository has none of the source's WAL.
        let backups = backups.clone().filter(|_| job.state.source.is_none());
        let node = Arc::clone(&node);
        Box::pin(off_worker(async move {
            if let Some(backups) = backups {
                from_repository(&node, &backups, job).await?;
            } else if let Some(command) = own_archive::restore_command(job.worker.server()) {
                prepare(&job.worker.server().layout.data_dir)?;
                own_archive::replay(job, &command).await?;
            } else {
                return Ok(false);
            }
            Ok(true)
        }))
    })
}

fn prepare(data_dir: &Path) -> Result<()> {
    // Without it PostgreSQL would start as a primary.
    pgha_data::prepare_standby(data_dir)?;
    drop_logical_slots(data_dir).context("could not drop a logical slot")
}

async fn from_repository(node: &Node, backups: &Backups, job: &JobContext) -> Result<()> {
    tracing::info!(
        "this replica is only missing WAL: trying the backup repository before re-cloning"
    );
    let target = wal::unless_cancelled(job, ReplayTarget::find(node, backups)).await?;
    let server = job.worker.server();
    let data_dir = server.layout.data_dir.clone();
    prepare(&data_dir)?;
    wal::replay(
        node,
        job,
        &Recovery::beside(server, backups, data_dir, Purpose::CatchUp),
        &target,
    )
    .await?;
    tracing::info!("replayed the missing WAL from the backup repository; no re-clone is needed");
    Ok(())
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
                "dropping this replica's logical slot to replay archived WAL"
            );
            // PostgreSQL deletes such a directory at its start.
            fs::rename(&path, path.with_extension("dropped.tmp"))?;
        }
    }
    fs::File::open(directory)?.sync_all()
}
