//! `pgha-ctl restore`: restores next to a member's data directory for inspection. The result
//! replaces the cluster's data once an operator accepts it.

pub(crate) mod placed;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pgha_core::lineage::Lineage;
use pgha_core::operation::{Obstacle, Outcome, RefusalCode};
use pgha_core::report::Restored;
use pgha_core::{ForkId, Lsn, TimelineId};
use pgha_data::files::remove_durably;
use pgha_data::restored::is_installed;
use pgha_data::{ControlData, is_mount_point, restored_dir, truncate_wal_at, write_atomically};
use pgha_node::context::Node;
use pgha_node::postgres::LocalPostgres;
use pgha_node::rundir::kill_stray_process;
use pgha_pgbackrest::Target;
use pgha_postgres::session::forks_in_history;
use pgha_proto::v1;
use serde::{Deserialize, Serialize};

use crate::recovery::start::RestoreStart;
use crate::recovery::target::ResolvedTarget;
use crate::recovery::{Purpose, QUERY_TIMEOUT, Recovery, StopPoint};
use crate::repository::timeline::TimelineHistory;
use crate::requests::archive_all;
use crate::{Backups, BoxedProgressFn, REPOSITORY_TIMEOUT, message, now, tasks};

const FILE: &str = "restored.json";
/// Exists while the restored data is incomplete or being removed.
const UNFINISHED: &str = "restored.unfinished";
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a restore, persisted across sidecar restarts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RestoreRecord {
    pub(crate) until: String,
    /// As the operator gave it. Absent before release 0.5.0.
    pub(crate) target: Option<String>,
    #[serde(default)]
    at: u64,
    pub(crate) end: Lsn,
    pub(crate) timeline: TimelineId,
    /// Absent before release 0.5.0.
    pub(crate) fork_ids: Option<BTreeMap<TimelineId, ForkId>>,
    /// Where the member's former data is, if the restored data has replaced it: see [`placed`].
    pub(crate) former: Option<PathBuf>,
}

impl RestoreRecord {
    pub(crate) fn restored(&self) -> Restored {
        Restored {
            until: self.until.clone(),
            is_placed: self.former.is_some(),
            at: self.at,
        }
    }

    fn write(&self, backups: &Backups) -> Result<(), String> {
        let text = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        let path = backups.config.directory.join(FILE);
        write_atomically(&path, &text).map_err(|error| error.to_string())?;
        remove_durably(&path.with_file_name(UNFINISHED)).map_err(|error| error.to_string())?;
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

/// Gives up the restored data, which [`tidy`] removes unless a new record follows.
fn abandon(backups: &Backups) -> Result<(), String> {
    let marker = backups.config.directory.join(UNFINISHED);
    write_atomically(&marker, b"").map_err(|error| error.to_string())?;
    clear_record(backups);
    Ok(())
}

impl Backups {
    fn set_restored(&self, restored: Option<Restored>) {
        self.state().restored = restored;
        self.report_changed.notify_one();
    }
}

/// Excludes other work on the restored data.
pub(crate) async fn lock(backups: &Backups) -> Result<tokio::sync::MutexGuard<'_, ()>, String> {
    let locked = tokio::time::timeout(LOCK_TIMEOUT, backups.restoring.lock()).await;
    locked.map_err(|_| "a restore is running on this member: wait for it to finish".to_owned())
}

fn recovery(server: &LocalPostgres, backups: &Backups) -> Recovery {
    let directory = restored_dir(&server.layout.data_dir);
    Recovery::beside(server, backups, directory, Purpose::Preview)
}

pub(crate) fn server(node: &Node) -> Result<&Arc<LocalPostgres>, String> {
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
/// reading. Until data is copied, an error is a refusal.
pub(crate) async fn stage_restore(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
    request: &v1::RunBackupRequest,
    on_progress: BoxedProgressFn,
) -> Outcome {
    let refused = |why| Outcome::refused(Obstacle::new(RefusalCode::NotPossible, why));
    let recovery = match server(node) {
        Ok(server) => recovery(server, backups),
        Err(why) => return refused(why),
    };
    match stage(node, backups, &recovery, request, on_progress).await {
        Err(why) if recovery.copied.lock().is_none() => refused(why),
        result => result.into(),
    }
}

async fn stage(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
    recovery: &Recovery,
    request: &v1::RunBackupRequest,
    on_progress: BoxedProgressFn,
) -> Result<String, String> {
    let target: Target = request.target.parse()?;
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
    let _alone = lock(backups).await?;
    let job = backups.begin_job("a restore is running").map_err(message)?;
    let report_progress = |text: String| {
        job.set_progress(format!("a restore is running: {text}"));
        on_progress(text);
    };
    ensure_not_accepted(node)?;
    if let Some(record) = state.primary()
        && let Err(why) = archive_all(node, &record.node).await
    {
        report_progress(format!(
            "the latest WAL may be missing from the repository: {why:#}"
        ));
    }
    // Fails if the backups belong to another cluster.
    backups
        .query_repository(REPOSITORY_TIMEOUT)
        .await
        .map_err(message)?;
    let timeline = request.timeline.map(TimelineId);
    let start = RestoreStart::find(&backups.tool, &target, timeline, None)
        .await
        .map_err(message)?;
    let resolved = recovery.resolve(&target, start, &report_progress).await;
    // An earlier restore stays if the target is wrong.
    if resolved.is_ok() || recovery.copied.lock().is_some() {
        backups.preview.lock().await.take();
        abandon(backups)?;
    }
    let resolved = resolved.map_err(message)?;
    let preview = async {
        let (start, point) = recovery
            .restore_intact(&target, resolved, &report_progress)
            .await?;
        let mut running = recovery.recover(&start, &point, &report_progress).await?;
        let mut end = running.end.take().with_context(|| recovery.exit_reason())?;
        // PostgreSQL does not count the commit at which replay has stopped.
        let known = point
            .until
            .map(|until| until.strftime("%F %T+00").to_string());
        let until = known.or(end.until);
        if let Some(row) = fork_row_after(&state.lineage, &start.history, end.lsn) {
            running.stop().await?;
            let before = ResolvedTarget::at(StopPoint::Before(row));
            running = recovery.recover(&start, &before, &report_progress).await?;
            end = running.end.take().with_context(|| recovery.exit_reason())?;
        }
        let until = until.unwrap_or_else(|| "the end of the backup".to_owned());
        anyhow::Ok((running, end.lsn, until, start.history.timeline_at(end.lsn)))
    };
    let (running, end, until, timeline) = match preview.await {
        Ok(preview) => preview,
        Err(why) => {
            let _ = recovery.remove().await;
            return Err(message(why));
        }
    };
    let in_history = forks_in_history(&recovery.data_dir, timeline, &state.lineage);
    let fork_ids = running
        .connect()
        .await
        .map_err(message)?
        .fork_rows(QUERY_TIMEOUT)
        .await
        .map_err(|error| error.to_string())?;
    let restore_record = RestoreRecord {
        until,
        target: Some(target.to_string()),
        at: now().try_into().unwrap_or_default(),
        fork_ids: Some(fork_ids.into_iter().chain(in_history).collect()),
        end,
        timeline,
        former: None,
    };
    restore_record.write(backups)?;
    *backups.preview.lock().await = Some(running);
    Ok(format!(
        "{name} restored the data as of {} next to its live data. Inspect it on that host, as the \
         OS user that runs pgha: `psql -h {} -p {} -U {} DATABASE`. Then run `pgha-ctl \
         restore accept` to replace the cluster's data with it, or `pgha-ctl restore cancel` to \
         discard it",
        restore_record.until,
        node.config.run_dir().display(),
        Purpose::Preview.port(),
        recovery.find_superuser().await,
    ))
}

/// Stops the preview, and cuts off the WAL after the target.
pub(crate) async fn finalize(
    server: &LocalPostgres,
    backups: &Backups,
    record: &RestoreRecord,
) -> Result<(), String> {
    if let Some(mut running) = backups.preview.lock().await.take() {
        running.shut_down().await;
    }
    let restored = restored_dir(&server.layout.data_dir);
    // An earlier sidecar may have started the preview.
    kill_stray_process(&restored.join("postmaster.pid"), &restored)
        .await
        .map_err(|error| error.to_string())?;
    let control =
        ControlData::read(&server.installation(), &restored).map_err(|error| error.to_string())?;
    let bytes = control.wal_segment_bytes;
    truncate_wal_at(&restored, record.timeline, record.end, bytes)
        .map_err(|error| error.to_string())
}

/// Fails while the cluster is switching to the restored data, or back.
pub(crate) fn ensure_not_accepted(node: &Node) -> Result<(), String> {
    let is_running = node.joined().is_some_and(|it| {
        it.raft
            .state()
            .borrow()
            .state
            .operations
            .restore()
            .is_some()
    });
    match is_running || is_installed(&server(node)?.layout.data_dir) {
        true => Err("a restore is being accepted: see `pgha-ctl operations list`".to_owned()),
        false => Ok(()),
    }
}

/// Forgets a restore that has become the cluster's data, and removes what an interrupted one has left.
pub(crate) fn tidy(node: &Node, backups: &Arc<Backups>) {
    let (Some(server), Ok(alone)) = (
        &node.server,
        Arc::clone(&backups.restoring).try_lock_owned(),
    ) else {
        return;
    };
    let (data_dir, record) = (&server.layout.data_dir, backups.state().restored.clone());
    let is_staged = || restored_dir(data_dir).exists();
    // The data may move between two of these checks, and its disk may not be mounted.
    let is_gone = || {
        data_dir.join("PG_VERSION").exists()
            && !is_staged()
            && !is_installed(data_dir)
            && !is_staged()
    };
    let unfinished = backups.config.directory.join(UNFINISHED);
    match record {
        Some(record) if !record.is_placed && is_gone() => clear_record(backups),
        None if unfinished.exists() => {
            let recovery = recovery(server, backups);
            tasks::spawn(async move {
                match recovery.remove().await {
                    Ok(()) => drop(fs::remove_file(unfinished)),
                    Err(why) => {
                        tracing::warn!(
                            why = message(why),
                            "could not remove an unfinished restore"
                        );
                    }
                }
                drop(alone);
            });
        }
        _ => {}
    }
}

/// Discards the restored data, and puts the former data back if it was replaced.
pub(crate) async fn cancel_restore(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
) -> Result<String, String> {
    let (name, server) = (&node.config.name, server(node)?);
    let restore_record =
        load_record(&backups.config.directory).ok_or_else(|| no_restore_error(name.as_str()))?;
    let _alone = lock(backups).await?;
    ensure_not_accepted(node)?;
    backups.preview.lock().await.take();
    if let Some(former) = &restore_record.former {
        placed::put_back(node, former)?;
    }
    abandon(backups)?;
    recovery(server, backups).remove().await.map_err(message)?;
    Ok(format!("restore cancelled: {name} has its original data"))
}

pub(crate) fn no_restore_error(name: &str) -> String {
    format!("{name} has no restored data: run `pgha-ctl restore --to TIME` first")
}
