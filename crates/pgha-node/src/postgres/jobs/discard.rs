//! Counts and saves the WAL that only this member has, before a rewind or re-clone drops it (P18).

use std::path::{Path, PathBuf};
use std::time::Duration;

use pgha_core::discarded::DiscardedWal;
use pgha_data::files::blocking_io;
use pgha_data::{commits_between, discarded_wal, write_atomically};

use super::JobContext;
use crate::postgres::{LocalPostgres, free_space};

/// Timeout for counting the commits on one timeline.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);
/// Describes the saved WAL beside it. Written last.
const SUMMARY: &str = "summary.json";

impl LocalPostgres {
    /// The directory with a subdirectory for each set of saved WAL.
    pub fn discarded_wal_dir(&self) -> PathBuf {
        self.config.data_dir.join("discarded-wal")
    }
}

/// The description of the WAL in a subdirectory, if it was saved completely.
pub fn read_summary(directory: &Path) -> Option<DiscardedWal> {
    serde_json::from_slice(&std::fs::read(directory.join(SUMMARY)).ok()?).ok()
}

/// Counts the commits in the diverged WAL, excluding what pgha writes before it admits clients.
pub(super) async fn count_commits(context: &JobContext) -> Option<u64> {
    let server = context.worker.server();
    let mut commits = 0;
    for range in &context.diverged {
        let fork = context.state.lineage.forks.get(&range.timeline);
        let own_id = context
            .settled
            .as_ref()
            .and_then(|it| it.fork_ids.get(&range.timeline));
        let opened = fork
            .filter(|fork| Some(&fork.fork_id) == own_id)
            .and_then(|fork| fork.fork_row_lsn);
        let between = (range.from.max(opened.unwrap_or_default()), range.to);
        commits += commits_between(
            &server.installation(),
            &server.layout.data_dir,
            range.timeline,
            between,
            COUNT_TIMEOUT,
        )
        .await?;
    }
    Some(commits)
}

/// Saves the diverged WAL, if there is any. A failure is reported in the result.
pub(super) async fn save(context: &JobContext) -> Option<DiscardedWal> {
    let (server, state, last) = (
        context.worker.server(),
        &context.state,
        context.diverged.last()?,
    );
    let directory = server
        .discarded_wal_dir()
        .join(format!("{:08X}-{:016X}", last.timeline.0, last.to.0));
    // An earlier attempt at this job may have changed the WAL since.
    if let Some(saved) = blocking_io(|| read_summary(&directory)) {
        return Some(saved);
    }
    (context.progress)("saving the WAL that only this member has".to_owned());
    let lost = context
        .settled
        .as_ref()
        .filter(|_| state.source.is_none())
        .and_then(|it| state.lineage.discarded_wal(it, state.lineage.head));
    let mut wal = DiscardedWal {
        member: server.config.name.clone(),
        epoch: lost.map_or(state.epoch, |(epoch, _)| epoch),
        at: format!("{:.3}", jiff::Timestamp::now()),
        ranges: context.diverged.clone(),
        commits: count_commits(context).await,
        path: Some(directory.display().to_string()),
        problem: None,
    };
    blocking_io(|| {
        if let Err(error) = write(server, &directory, &mut wal) {
            let _ = std::fs::remove_dir_all(&directory);
            (wal.path, wal.problem) = (None, Some(format!("{error:#}")));
        }
    });
    tracing::warn!("{wal}");
    server
        .discarded
        .send_modify(|unreported| unreported.push(wal.clone()));
    Some(wal)
}

fn write(server: &LocalPostgres, directory: &Path, wal: &mut DiscardedWal) -> anyhow::Result<()> {
    // The Raft store is on the same disk.
    let available = free_space(&server.config.data_dir).map_or(u64::MAX, |free| free / 2);
    wal.problem = discarded_wal::save(
        &server.layout.data_dir,
        &wal.ranges,
        directory,
        available.min(discarded_wal::BYTES_MAX),
    )?;
    Ok(write_atomically(
        &directory.join(SUMMARY),
        &serde_json::to_vec_pretty(wal)?,
    )?)
}
