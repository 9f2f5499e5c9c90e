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

use pgha_data::existing::stored_slots;
use pgha_node::context::Node;
use pgha_node::postgres::{CatchUp, JobContext};

use super::wal::{self, ReplayTarget};
use crate::Backups;
use crate::recovery::{Purpose, Recovery};
use crate::tasks::off_worker;

/// Returns the hook that replays missing WAL from the repository.
pub fn catch_up(node: &Arc<Node>, backups: &Arc<Backups>) -> CatchUp {
    let (node, backups) = (Arc::clone(node), Arc::clone(backups));
    Arc::new(move |job| {
        let (node, backups) = (Arc::clone(&node), Arc::clone(&backups));
        Box::pin(off_worker(async move { run(&node, &backups, job).await }))
    })
}

async fn run(node: &Node, backups: &Backups, job: &JobContext) -> Result<(), String> {
    tracing::info!(
        "this replica is only missing WAL: trying the backup repository before re-cloning"
    );
    let target = wal::unless_cancelled(job, ReplayTarget::find(node, backups)).await?;
    let server = job.worker.server();
    let data_dir = server.layout.data_dir.clone();
    // Without it PostgreSQL would start as a primary.
    pgha_data::prepare_standby(&data_dir).map_err(|error| error.to_string())?;
    drop_logical_slots(&data_dir)
        .map_err(|error| format!("could not drop a logical slot: {error}"))?;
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
                "dropping this replica's logical slot to replay WAL from the repository"
            );
            // PostgreSQL deletes such a directory at its start.
            fs::rename(&path, path.with_extension("dropped.tmp"))?;
        }
    }
    fs::File::open(directory)?.sync_all()
}
