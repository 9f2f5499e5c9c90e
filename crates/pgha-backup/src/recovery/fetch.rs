//! Fetches data from the repository: the last intact backup before a recovery target.

use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::{fs, io};

use anyhow::{Context as _, Result, bail};
use pgha_data::{tablespaces, wal_directory};
use pgha_node::postgres::free_space;
use pgha_node::rpc::progress::ProgressFn;
use pgha_node::rundir::kill_stray_process;
use pgha_pgbackrest::{Failure, Target, ToolOutput};
use tokio::time::Instant;

use crate::REPOSITORY_TIMEOUT;
use crate::recovery::start::RestoreStart;
use crate::recovery::target::{self, ResolvedTarget};
use crate::recovery::{PROGRESS_INTERVAL, Purpose, Recovery, StopPoint};
use crate::repository::damage::Damage;
use crate::repository::wal::ArchivedWal;

impl Recovery {
    /// Restores the best backup from which replay reaches the target. `resolved` is for the newest.
    pub(crate) async fn restore_intact(
        &self,
        target: &Target,
        (newest, point): (RestoreStart, ResolvedTarget),
        on_progress: &ProgressFn<'_>,
    ) -> Result<(RestoreStart, ResolvedTarget)> {
        let target = match (target, point.must_reach) {
            (Target::Name(_), Some(lsn)) => &Target::Lsn(lsn),
            _ => target,
        };
        let (mut damage, mut gap_after) = (Vec::new(), None);
        for start in newest.alternatives() {
            let (label, end) = (start.backup.label.clone(), start.backup.end);
            let (start, point) = if label == newest.backup.label {
                (start, point.clone())
            } else if Some(end) < gap_after {
                continue;
            } else {
                on_progress(format!(
                    "backup {} is damaged: trying {label}",
                    newest.backup.label
                ));
                match self.resolve(target, start, on_progress).await {
                    Ok(resolved) => resolved,
                    Err(why) => {
                        damage.push(format!("backup {label} cannot be used ({why:#})"));
                        gap_after = Some(end);
                        continue;
                    }
                }
            };
            match self.restore(&start, on_progress).await {
                Ok(()) => return Ok((start, point)),
                Err(failure)
                    if failure
                        .downcast_ref()
                        .is_some_and(Failure::is_damaged_backup) =>
                {
                    let text = format!("backup {label} is damaged ({failure})");
                    on_progress(format!("warning: {text}"));
                    damage.push(text);
                }
                Err(failure) => return Err(failure),
            }
        }
        bail!(
            "no backup reaches that recovery target, so choose an earlier one: {}",
            damage.join("; ")
        )
    }

    /// Restores the backup's files into the data directory, unless this recovery has done that.
    pub(crate) async fn restore(
        &self,
        start: &RestoreStart,
        on_progress: &ProgressFn<'_>,
    ) -> Result<()> {
        let label = &start.backup.label;
        let copied = self.copied.lock().replace(label.clone());
        if copied.as_ref() == Some(label) {
            return Ok(());
        }
        if self.purpose != Purpose::NewCluster {
            self.remove().await?;
        } else if copied.is_some() {
            let cleared = self.clear_attempt();
            cleared.with_context(|| format!("could not clear {}", self.data_dir.display()))?;
        }
        let _ = fs::remove_dir_all(self.rewritten_wal_dir());
        let made = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.data_dir);
        made.with_context(|| self.data_dir.display().to_string())?;
        let needs = start.space_needed();
        if let Some(free) = free_space(&self.data_dir).filter(|free| *free < needs) {
            bail!(
                "the restore needs {} MiB, but only {} MiB is free in {}",
                needs >> 20,
                free >> 20,
                self.data_dir.display()
            );
        }
        let mut arguments = vec![format!("--pg1-path={}", self.data_dir.display())];
        arguments.push(format!("--set={label}"));
        // pgBackRest 2.55 and later would demand a backup in the history of the newest timeline.
        // PostgreSQL gets the real target when it starts.
        arguments.push("--target-timeline=current".to_owned());
        if start.backup.has_errors {
            on_progress(format!(
                "warning: backup {label} has corrupt pages, and the restored data may too"
            ));
            let option = "checksum-page-error";
            if self
                .tool
                .has_option("restore", option, REPOSITORY_TIMEOUT)
                .await
            {
                arguments.push(format!("--no-{option}"));
            }
        }
        on_progress(format!(
            "restoring {} MiB from backup {label}",
            start.backup.bytes >> 20
        ));
        let mut last_progress = Instant::now();
        let on_output = |output| match output {
            ToolOutput::Copied(percent) if last_progress.elapsed() > PROGRESS_INTERVAL => {
                last_progress = Instant::now();
                on_progress(format!("{percent:.0}% copied"));
            }
            ToolOutput::Copied(_) => {}
            ToolOutput::Line(line) => tracing::debug!(line, "pgbackrest"),
        };
        arguments.extend(self.map_tablespaces(start).await?);
        let restored = self.tool.run("restore", &arguments, on_output).await;
        self.record_outcome(start, &restored).await;
        restored?;
        match self
            .beside
            .as_ref()
            .filter(|_| self.purpose == Purpose::Preview)
        {
            Some(live) => Ok(wal_directory::relocate(&self.data_dir, live)?),
            None => Ok(()),
        }
    }

    /// Records in the repository whether the backup was damaged.
    pub(crate) async fn record_outcome(
        &self,
        start: &RestoreStart,
        restored: &Result<(), Failure>,
    ) {
        let label = &start.backup.label;
        let change = |damage: &mut Damage| match restored {
            Ok(()) => damage.backups.retain(|it| it != label),
            Err(failure) if failure.is_damaged_backup() => damage.backups.extend([label.clone()]),
            Err(_) => {}
        };
        if self.purpose != Purpose::NewCluster {
            Damage::update(&start.archive, change).await;
        }
    }

    /// Removes what this recovery has restored of another backup. The directories are the user's,
    /// and may be links or mount points. pgBackRest links a tablespace only if it found it empty.
    fn clear_attempt(&self) -> Result<()> {
        tablespaces::remove_files(&self.data_dir, self.installation.version.major)?;
        for entry in fs::read_dir(&self.data_dir)? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                true => fs::remove_dir_all(entry.path())?,
                false => fs::remove_file(entry.path())?,
            }
        }
        Ok(())
    }

    /// Finds where replay has to stop, and the last backup before that. An unreachable target is
    /// refused before any data is copied.
    pub(crate) async fn resolve(
        &self,
        target: &Target,
        mut start: RestoreStart,
        on_progress: &ProgressFn<'_>,
    ) -> Result<(RestoreStart, ResolvedTarget)> {
        for warning in start.warnings.drain(..) {
            on_progress(format!("warning: {warning}"));
        }
        let point = match target {
            Target::Backup(_) => ResolvedTarget::at(StopPoint::Consistent),
            Target::Time(time) => {
                target::find(
                    &mut self.open_wal(&start, on_progress).await?,
                    &start,
                    Some(*time),
                )
                .await?
            }
            Target::Latest => {
                target::find(&mut self.open_wal(&start, on_progress).await?, &start, None).await?
            }
            Target::Lsn(lsn) => {
                target::check_continuous(
                    &mut self.open_wal(&start, on_progress).await?,
                    &start,
                    *lsn,
                )
                .await?;
                ResolvedTarget::at(StopPoint::After(*lsn))
            }
            Target::Name(name) => {
                let mut wal = self.open_wal(&start, on_progress).await?;
                let at = target::find_restore_point(&mut wal, &start, name, on_progress).await?;
                let (timeline, more) = (start.history.timeline, self.more_wal.as_deref());
                let start =
                    RestoreStart::find(&self.tool, &Target::Lsn(at), Some(timeline), more).await?;
                target::check_continuous(&mut wal, &start, at).await?;
                return Ok((start, ResolvedTarget::at(StopPoint::After(at))));
            }
        };
        Ok((start, point))
    }

    pub(super) async fn open_wal(
        &self,
        start: &RestoreStart,
        on_progress: &ProgressFn<'_>,
    ) -> Result<ArchivedWal> {
        let open = |data_dir| {
            ArchivedWal::open(&start.archive, &start.history, &self.installation, data_dir)
        };
        let mut wal = open(self.beside.as_ref().unwrap_or(&self.data_dir)).await?;
        if wal.is_none() {
            // Releases before 0.5.0 stored the control file only in backups.
            self.restore(start, on_progress).await?;
            wal = open(&self.data_dir).await?;
        }
        let mut wal = wal.context("the backup's control file is unreadable")?;
        wal.more_wal.clone_from(&self.more_wal);
        wal.records_damage = self.purpose != Purpose::NewCluster;
        Ok(wal)
    }

    /// Removes the data, after stopping any PostgreSQL that an earlier sidecar left running on it.
    pub(crate) async fn remove(&self) -> Result<()> {
        kill_stray_process(&self.data_dir.join("postmaster.pid"), &self.data_dir).await?;
        // With `link-all`, pgBackRest restores a link to the live WAL.
        let wal = |data_dir: &PathBuf| fs::canonicalize(data_dir.join("pg_wal")).ok();
        let live = self.beside.as_ref().and_then(wal);
        if live.is_some() && live != wal(&self.data_dir) {
            wal_directory::remove(&self.data_dir)?;
        }
        self.remove_tablespaces()?;
        match fs::remove_dir_all(&self.data_dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                bail!("could not remove {}: {error}", self.data_dir.display())
            }
            _ => Ok(()),
        }
    }
}
