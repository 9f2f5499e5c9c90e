//! In-place point-in-time recovery (PITR). The data is first restored next to the member's data
//! directory for inspection, and replaces it once an operator accepts. A manual failover then
//! promotes that member, and the others discard later changes.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pgha_core::lineage::Lineage;
use pgha_core::report::{MemberState, Restored};
use pgha_core::{Lsn, Reason, TimelineId};
use pgha_data::{
    ControlData, is_mount_point, restored_dir, roll_back_restore, swap_in_restored,
    truncate_wal_at, write_atomically,
};
use pgha_node::context::Node;
use pgha_node::postgres::LocalPostgres;
use pgha_pgbackrest::Target;
use pgha_runtime::restart;
use serde::{Deserialize, Serialize};

use crate::create::archive_all;
use crate::history::{RestoreStart, TimelineHistory};
use crate::list::REPOSITORY_TIMEOUT;
use crate::recovery::{PORT, Purpose, Recovery, StopPoint};
use crate::{Backups, BoxedProgressFn};

const FILE: &str = "restored.json";
/// Lets the reply be sent before this process is replaced.
const RESTART_DELAY: Duration = Duration::from_millis(300);

/// The state of a restore, persisted across sidecar restarts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RestoreRecord {
    until: String,
    end: Lsn,
    timeline: TimelineId,
    /// Where the member's former data is, once it was replaced.
    former: Option<PathBuf>,
}

impl RestoreRecord {
    pub(crate) fn restored(&self) -> Restored {
        Restored {
            until: self.until.clone(),
            is_placed: self.former.is_some(),
        }
    }

    fn write(&self, backups: &Backups) -> Result<(), String> {
        let text = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        let path = backups.config.directory.join(FILE);
        write_atomically(&path, &text).map_err(|error| error.to_string())?;
        backups.set_restored(Some(self.restored()));
        Ok(())
    }
}

pub(crate) fn load_record(directory: &Path) -> Option<RestoreRecord> {
    let text = fs::read(directory.join(FILE)).ok()?;
    serde_json::from_slice(&text).ok()
}

/// Clears the restore record when no decision is pending any more.
pub(crate) fn clear_record(backups: &Backups) {
    let _ = fs::remove_file(backups.config.directory.join(FILE));
    backups.set_restored(None);
}

impl Backups {
    fn set_restored(&self, restored: Option<Restored>) {
        self.state().restored = restored;
        self.report_changed.notify_one();
    }
}

fn recovery(server: &LocalPostgres, backups: &Backups) -> Recovery {
    let directory = restored_dir(&server.layout.data_dir);
    Recovery::beside(server, backups, directory, Purpose::Preview)
}

fn server(node: &Node) -> Result<&Arc<LocalPostgres>, String> {
    let server = node.server.as_ref();
    server.ok_or_else(|| "a witness has no data".to_owned())
}

/// A timeline is identified by its first transaction. If nothing was written between the target and
/// a failover, replay stops after the failover but before that transaction, and the cluster would
/// not recognize the data.
fn fork_row_after(lineage: &Lineage, history: &TimelineHistory, end: Lsn) -> Option<Lsn> {
    let row = lineage.forks.get(&history.timeline_at(end))?.fork_row_lsn;
    row.filter(|row| end < *row)
}

/// Restores next to the data directory while the cluster keeps running, and opens the result for
/// reading.
pub(crate) async fn stage_restore(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
    target: &str,
    timeline: Option<TimelineId>,
    on_progress: BoxedProgressFn,
) -> Result<String, String> {
    let target: Target = target.parse()?;
    if target == Target::Latest {
        let why = "cannot restore to latest, because the cluster has newer data than any backup: \
                   specify the time to recover to";
        return Err(why.to_owned());
    }
    let (name, server) = (&node.config.name, server(node)?);
    let joined = node
        .joined()
        .ok_or("this member has not joined a cluster yet")?;
    let state = joined.raft.state().borrow().state.clone();
    if state.primary().is_some_and(|record| record.node == *name) {
        return Err(format!(
            "{name} is the primary and keeps running until you accept the restore: choose a \
             replica with --on, or use `pgha restore` for a single-member cluster"
        ));
    }
    if is_mount_point(&server.layout.data_dir) {
        return Err(format!(
            "{} is a mount point and cannot be replaced: choose another member with --on",
            server.layout.data_dir.display()
        ));
    }
    let job = backups.begin_job("a restore is running")?;
    let report_progress = |text: String| {
        job.set_progress(format!("a restore is running: {text}"));
        on_progress(text);
    };
    backups.preview.lock().await.take();
    clear_record(backups);
    let recovery = recovery(server, backups);
    recovery.remove().await?;
    if let Some(record) = state.primary()
        && let Err(why) = archive_all(node, &record.node).await
    {
        report_progress(format!(
            "the latest WAL may be missing from the repository: {why}"
        ));
    }
    // Fails if the backups belong to another cluster.
    backups.query_repository(REPOSITORY_TIMEOUT).await?;
    let start = RestoreStart::find(&backups.tool, &target, timeline, None).await?;
    let (mib, label) = (start.backup.bytes >> 20, &start.backup.label);
    report_progress(format!("restoring {mib} MiB from backup {label}"));
    let preview = async {
        let (start, point) = recovery.fetch(&target, start, &report_progress).await?;
        let mut running = recovery
            .recover(&start.history, &point.stop, &report_progress)
            .await?;
        let mut end = running.end.take().ok_or_else(|| recovery.exit_reason())?;
        let known = point.until.map(|until| until.to_string());
        let until = end.until.or(known);
        if let Some(row) = fork_row_after(&state.lineage, &start.history, end.lsn) {
            running.stop().await?;
            let before = StopPoint::Before(row);
            running = recovery
                .recover(&start.history, &before, &report_progress)
                .await?;
            end = running.end.take().ok_or_else(|| recovery.exit_reason())?;
        }
        let until = until.unwrap_or_else(|| "the end of the backup".to_owned());
        Ok::<_, String>((running, end.lsn, until, start.history.timeline_at(end.lsn)))
    };
    let (running, end, until, timeline) = match preview.await {
        Ok(preview) => preview,
        Err(why) => {
            let _ = recovery.remove().await;
            return Err(why);
        }
    };
    let restore_record = RestoreRecord {
        until,
        end,
        timeline,
        former: None,
    };
    restore_record.write(backups)?;
    *backups.preview.lock().await = Some(running);
    Ok(format!(
        "{name} restored the data as of {} next to its live data. Inspect it on that host, as the \
         OS user that runs pgha: `psql -h {} -p {PORT} -U {} DATABASE`. Then run `pgha-ctl \
         restore accept` to replace the cluster's data with it, or `pgha-ctl restore cancel` to \
         discard it",
        restore_record.until,
        node.config.run_dir().display(),
        recovery.find_superuser().await,
    ))
}

/// Replaces the data directory with the restored data. An operator must have stopped this member's
/// PostgreSQL.
pub(crate) async fn accept_restore(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
) -> Result<String, String> {
    let (name, server) = (&node.config.name, server(node)?);
    let mut restore_record =
        load_record(&backups.config.directory).ok_or_else(|| no_restore_error(name.as_str()))?;
    if restore_record.former.is_some() {
        return Ok(format!("the restored data is already in place on {name}"));
    }
    ensure_stopped(node)?;
    let _job = backups.begin_job("a restore is running")?;
    if let Some(running) = backups.preview.lock().await.take() {
        running.stop().await?;
    }
    let data_dir = server.layout.data_dir.clone();
    let restored = restored_dir(&data_dir);
    let control = ControlData::read(&server.installation(), &restored);
    let segment_bytes = control
        .map_err(|error| error.to_string())?
        .wal_segment_bytes;
    let ended = truncate_wal_at(
        &restored,
        restore_record.timeline,
        restore_record.end,
        segment_bytes,
    );
    ended.map_err(|error| error.to_string())?;
    let former = swap_in_restored(&data_dir).map_err(|error| error.to_string())?;
    tracing::warn!(until = restore_record.until, former = %former.display(), "switched to the restored data directory and kept the previous one");
    let text = format!(
        "{name} now has the data as of {}; its previous data is kept in {}",
        restore_record.until,
        former.display()
    );
    restore_record.former = Some(former);
    restore_record.write(backups)?;
    Ok(text)
}

/// Discards the restored data, and puts the former data back if it was replaced.
pub(crate) async fn cancel_restore(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
) -> Result<String, String> {
    let (name, server) = (&node.config.name, server(node)?);
    let restore_record =
        load_record(&backups.config.directory).ok_or_else(|| no_restore_error(name.as_str()))?;
    backups.preview.lock().await.take();
    if let Some(former) = &restore_record.former {
        ensure_stopped(node)?;
        roll_back_restore(&server.layout.data_dir, former).map_err(|error| error.to_string())?;
    }
    clear_record(backups);
    recovery(server, backups).remove().await?;

    Ok(format!("restore cancelled: {name} has its original data"))
}

fn no_restore_error(name: &str) -> String {
    format!("{name} has no restored data: run `pgha-ctl restore --to TIME` first")
}

fn ensure_stopped(node: &Node) -> Result<(), String> {
    let name = &node.config.name;
    let joined = node.joined();
    let report = joined.and_then(|joined| joined.published.borrow().report.clone());
    let is_stopped = report.is_some_and(|report| {
        report.reason == Some(Reason::StoppedByOperator) && report.state == MemberState::Stopped
    });
    match is_stopped {
        true => Ok(()),
        false => Err(format!(
            "PostgreSQL on {name} must be stopped: run `pgha-ctl stop {name}` first"
        )),
    }
}

/// Whether restored data has replaced this member's data.
pub(crate) fn is_placed(backups: &Backups) -> bool {
    load_record(&backups.config.directory).is_some_and(|record| record.former.is_some())
}

/// Restarts the sidecar after a swap, because its cached view of the data directory is stale.
pub(crate) fn restart_sidecar() {
    tokio::spawn(async {
        tokio::time::sleep(RESTART_DELAY).await;
        restart::reexec();
    });
}
