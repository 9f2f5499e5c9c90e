//! Clones a replica from the repository: a delta restore, then the replay of archived WAL. Both
//! resume after an interruption (decision 0059).

mod catch_up;
mod files;
mod own_archive;
mod wal;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use pgha_core::{ClusterState, Lsn};
use pgha_data::files::remove_durably;
use pgha_data::swap::{COPIED_FILE, clear_staging, discard_overwritten};
use pgha_data::{
    ControlData, JobKind, Marker, check_replaceable, clear_rewound, prepare_standby, staging_dir,
    usage,
};
use pgha_node::context::{Event, Node};
use pgha_node::postgres::{JobContext, RepositoryClone, check_clone_space, query_primary};
use pgha_postgres::job::install_clone;
use pgha_postgres::private_processes::kill_processes_in;
use tokio::time::{Instant, sleep};

use crate::recovery::start::RestoreStart;
use crate::recovery::target::check_continuous;
use crate::recovery::{Purpose, Recovery};
use crate::repository::wal::ArchivedWal;
use crate::tasks::off_worker;
use crate::{Backups, REPOSITORY_TIMEOUT, message};
use wal::{ReplayTarget, unless_cancelled};

pub use catch_up::catch_up;

/// Short, because a base backup is the alternative.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Failures are retried for this long, plus the time that a base backup at [`BASE_BACKUP_RATE`]
/// would need to make up for the progress.
const RETRY_MIN: Duration = Duration::from_secs(15);
const BASE_BACKUP_RATE: u64 = 100 << 20;
const TABLESPACE_OIDS: &str = "SELECT oid FROM pg_catalog.pg_tablespace WHERE pg_catalog.pg_tablespace_location(oid) LIKE '/%'";

/// Returns the hook that clones from the repository.
pub fn repository_cloner(node: &Arc<Node>, backups: &Arc<Backups>) -> RepositoryClone {
    let (node, backups) = (Arc::clone(node), Arc::clone(backups));
    Arc::new(move |job| {
        let (node, backups) = (Arc::clone(&node), Arc::clone(&backups));
        Box::pin(off_worker(async move {
            let Err(why) = run(&node, &backups, job).await? else {
                return Ok(true);
            };
            ensure!(!job.cancel.is_cancelled(), "{why}");
            let server = job.worker.server();
            let major = server.installation().version.major;
            let is_discarded = discard_overwritten(&server.layout, major)?;
            // A base backup would not fit beside data that is still whole.
            ensure!(is_discarded || !job.in_place, "{why}");
            tracing::info!(
                why,
                "not restoring from a backup; cloning from the source instead"
            );
            node.send(Event::FromRepository(false));
            Ok(false)
        }))
    })
}

/// The inner error is a reason to take a base backup instead.
async fn run(node: &Node, backups: &Arc<Backups>, job: &JobContext) -> Result<Result<(), String>> {
    let server = job.worker.server();
    let (layout, staging) = (&server.layout, staging_dir(&server.layout.data_dir));
    let is_overwritten =
        Marker::read(&layout.run_dir).is_ok_and(|it| it.is_some_and(|it| it.in_place));
    let in_place = job.in_place || is_overwritten;
    let directory = if in_place {
        layout.data_dir.clone()
    } else {
        staging.clone()
    };
    kill_processes_in(&[directory.clone(), staging]).await?;
    if job.state.source.is_some() || !(in_place || job.may_use_repository) {
        return Ok(Err("this member has to clone another one".to_owned()));
    }
    let resumes = is_overwritten || !in_place && files::has_begun(&directory);
    if !resumes
        && !in_place
        && let Err(why) = unless_cancelled(job, check_size(backups)).await
    {
        return Ok(Err(message(why)));
    }
    if !in_place {
        check_replaceable(&layout.data_dir)?;
        check_clone_space(server, &job.state).await?;
    }
    node.send(Event::FromRepository(true));
    let recovery = Recovery::beside(server, backups, directory, Purpose::Clone);
    let clone = Cloner {
        node,
        backups,
        job,
        recovery,
    };
    if !resumes {
        if let Err(why) = unless_cancelled(job, clone.check()).await {
            return Ok(Err(format!("{why:#}; the data was not changed")));
        }
        clear_staging(&layout.data_dir)?;
        remove_durably(&layout.data_dir.join(COPIED_FILE))?;
    }
    let mut marker = Marker::begin(&layout.run_dir, JobKind::Clone, job.state.epoch)?;
    if in_place {
        marker.mark_in_place()?;
    }
    let outcome = clone.complete().await;
    if !matches!(outcome, Ok(Ok(()))) {
        marker.abandon()?;
        return outcome;
    }
    prepare_standby(&clone.recovery.data_dir)?;
    if in_place {
        clear_rewound(&layout.run_dir)?;
        marker.finish()?;
    } else {
        install_clone(layout, marker, job.replaces_unproven)?;
    }
    outcome
}

async fn check_size(backups: &Backups) -> Result<()> {
    let stanza = backups.query_repository(QUERY_TIMEOUT).await?;
    let newest = stanza.backups.last().context("there is no backup yet")?;
    ensure!(
        newest.bytes >= backups.config.clone_min,
        "the data is smaller than backup.clone_min"
    );
    Ok(())
}

struct Cloner<'a> {
    node: &'a Node,
    backups: &'a Arc<Backups>,
    job: &'a JobContext,
    recovery: Recovery,
}

impl Cloner<'_> {
    fn state(&self) -> Arc<ClusterState> {
        self.job.applied.borrow().state.clone()
    }

    /// Checks, before anything is overwritten, that the repository has all that the clone needs.
    async fn check(&self) -> Result<()> {
        self.backups.query_repository(QUERY_TIMEOUT).await?;
        let ReplayTarget { start, end } = ReplayTarget::find(self.node, self.backups).await?;
        self.check_backup(&start).await?;
        let live = &self.job.worker.server().layout.data_dir;
        match ArchivedWal::open(
            &start.archive,
            &start.history,
            &self.recovery.installation,
            live,
        )
        .await?
        {
            Some(mut wal) => check_continuous(&mut wal, &start, end).await,
            None => Ok(()),
        }
    }

    /// Returns the tablespaces of a backup that a clone can start from.
    async fn check_backup(&self, start: &RestoreStart) -> Result<BTreeMap<u32, PathBuf>> {
        let label = &start.backup.label;
        if start.damage.affects(label) {
            bail!("backup {label} is damaged");
        }
        if start.backup.has_errors {
            bail!("backup {label} has corrupt pages: see `pgha-ctl doctor`");
        }
        let tablespaces = self
            .backups
            .tool
            .tablespaces(label, REPOSITORY_TIMEOUT)
            .await?;
        let current = wal::retry(|| async {
            query_primary(self.job.worker.server(), &self.state(), TABLESPACE_OIDS).await
        })
        .await?;
        // Replay would create it at its original location, on top of the old data's files.
        match current
            .iter()
            .flat_map(|oid| oid.parse())
            .all(|oid| tablespaces.contains_key(&oid))
        {
            true => Ok(tablespaces),
            false => {
                bail!("a tablespace was created after backup {label}: run `pgha-ctl backup now`")
            }
        }
    }

    /// Advances until the data can stream, or until starting over would have been faster than retrying.
    async fn complete(&self) -> Result<Result<(), String>> {
        let directory = &self.recovery.data_dir;
        let (mut furthest, mut failing_since) = (None, Instant::now());
        loop {
            ensure!(
                self.state().system_identifier == self.job.state.system_identifier,
                "the cluster's data was replaced during the clone"
            );
            let why = match self.advance().await {
                Ok(true) => return Ok(Ok(())),
                Ok(false) => continue,
                Err(why) => message(why),
            };
            // The workers of pgBackRest outlive it.
            kill_processes_in(slice::from_ref(directory)).await?;
            if self.job.cancel.is_cancelled() {
                bail!("{why}");
            }
            let bytes = usage::total_bytes(directory);
            let progress = Some((self.control().map(|it| replayed(&it)), bytes));
            // A base backup needs a primary too.
            if progress > furthest || wal::primary(self.node).is_none() {
                (furthest, failing_since) = (progress.max(furthest), Instant::now());
            } else if failing_since.elapsed()
                > RETRY_MIN + Duration::from_secs(bytes / BASE_BACKUP_RATE)
            {
                // The files themselves may be the cause.
                remove_durably(&directory.join(COPIED_FILE))?;
                return Ok(Err(why));
            }
            tracing::warn!(
                why,
                "the clone from the backup repository failed: resuming it"
            );
            (self.job.progress)(format!("resuming after an error: {why}"));
            let pause = RETRY_INTERVAL.max(failing_since.elapsed() / 10);
            self.job
                .cancel
                .run_until_cancelled(sleep(pause))
                .await
                .context("the clone was cancelled")?;
        }
    }

    /// Restores the files if necessary, and replays what is archived by then. Returns true if the
    /// primary has the rest.
    async fn advance(&self) -> Result<bool> {
        let (node, job, recovery) = (self.node, self.job, &self.recovery);
        let on_progress = |text| (job.progress)(text);
        let _running = unless_cancelled(job, async {
            Ok(self
                .backups
                .queue_job("cloning from the backup repository", &on_progress)
                .await)
        })
        .await?;
        let mut target = unless_cancelled(job, ReplayTarget::find(node, self.backups)).await?;
        if !self.can_replay(&target.start) {
            let restore = async {
                let start = &target.start;
                files::restore(job, recovery, start, &self.check_backup(start).await?).await?;
                // The primary may have changed meanwhile.
                ReplayTarget::find(node, self.backups).await
            };
            target = unless_cancelled(job, restore).await?;
        }
        files::prepare_recovery(recovery)?;
        wal::replay(node, job, recovery, &target).await?;
        Ok(target.is_retained(node, self.state().settings.use_slots))
    }

    /// The control file, once all files are there.
    fn control(&self) -> Option<ControlData> {
        let Recovery {
            installation,
            data_dir,
            ..
        } = &self.recovery;
        let is_copied = data_dir.join(COPIED_FILE).exists();
        is_copied
            .then(|| ControlData::read(installation, data_dir).ok())
            .flatten()
    }

    /// Whether the data is in the cluster's timeline history (P7), and not older than the newest
    /// backup, before which WAL may have expired.
    fn can_replay(&self, start: &RestoreStart) -> bool {
        self.control().is_some_and(|control| {
            let (timeline, end) = (control.newest_timeline(), replayed(&control));
            Some(control.system_identifier) == self.job.state.system_identifier
                && (timeline == start.history.timeline
                    || start.history.end_of(timeline) >= Some(end))
                && end >= start.backup.start
        })
    }
}

/// No page of the data has later changes.
fn replayed(control: &ControlData) -> Lsn {
    control.checkpoint.max(control.min_recovery_end)
}
