//! Keeps the tablespaces of restored data apart from those of this host's live PostgreSQL.
//!
//! Replaying `CREATE TABLESPACE` would use the original path, and destroy the live files there. pgha
//! creates such a tablespace itself, and gives PostgreSQL a copy of the segment in which the record
//! is a no-op. A rollback can carry that copy into the archive, as the first segment of its timeline,
//! so a restore on another host undoes the change there.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use pgha_data::tablespaces::{self, locations};
use pgha_data::wal_records::NewTablespace;
use pgha_node::postgres::free_space;
use pgha_node::rpc::progress::ProgressFn;
use pgha_pgbackrest::CLOCK_SKEW_SECONDS;
use tokio::time::Instant;

use crate::REPOSITORY_TIMEOUT;
use crate::recovery::start::RestoreStart;
use crate::recovery::target::ResolvedTarget;
use crate::recovery::{PROGRESS_INTERVAL, Purpose, Recovery};
use crate::repository::cluster_file::{self, ClusterFile};
use crate::repository::wal::{ArchivedWal, Wal as _};

/// In the name of the directory for tablespaces, next to the restored data.
pub(crate) const TABLESPACES: &str = ".tablespaces-";

impl Recovery {
    /// The directory with the segments that replace those of the repository.
    pub(super) fn rewritten_wal_dir(&self) -> PathBuf {
        self.tool.directory.join("rewritten")
    }

    /// Creates a location for each tablespace of the backup, and returns pgBackRest's options for them.
    pub(super) async fn map_tablespaces(&self, start: &RestoreStart) -> Result<Vec<String>> {
        if self.beside.is_none() {
            return Ok(Vec::new());
        }
        let in_backup = self
            .tool
            .tablespaces(&start.backup.label, REPOSITORY_TIMEOUT)
            .await;
        // If the list cannot be read, the restore tells why. None may end up in its original location.
        let mut options = vec![format!(
            "--tablespace-map-all={}",
            self.unused_dir().display()
        )];
        for oid in in_backup.unwrap_or_default().into_keys() {
            options.push(format!(
                "--tablespace-map={oid}={}",
                self.create_location(start, oid)?.display()
            ));
        }
        Ok(options)
    }

    /// A directory for tablespaces next to the data. An earlier one may be in use, if its data replaced
    /// a member's.
    fn unused_dir(&self) -> PathBuf {
        let name = |number: u32| {
            let mut name = self.data_dir.clone().into_os_string();
            name.push(format!("{TABLESPACES}{number}"));
            PathBuf::from(name)
        };
        (1..)
            .map(name)
            .find(|it| !it.exists())
            .unwrap_or_else(|| name(0))
    }

    /// Data that may replace the member's goes to the tablespace's own disk, if all of it would fit.
    fn create_location(&self, start: &RestoreStart, oid: u32) -> Result<PathBuf> {
        let elsewhere = self.unused_dir().join(oid.to_string());
        let live = self
            .beside
            .as_deref()
            .filter(|_| self.purpose == Purpose::Preview);
        let Some(live) = live.and_then(|it| locations(it).remove(&oid)) else {
            return Ok(elsewhere);
        };
        let created =
            match free_space(tablespaces::original_location(&live)) >= Some(start.space_needed()) {
                true => tablespaces::create_for_clone(&live),
                false => tablespaces::create_elsewhere(&live, &elsewhere),
            };
        Ok(created?)
    }

    /// Removes the tablespaces that this recovery has created.
    pub(super) fn remove_tablespaces(&self) -> Result<()> {
        let is_own = |it: &&Path| it.display().to_string().contains(TABLESPACES);
        for location in locations(&self.data_dir).values().filter(|it| it.exists()) {
            if let Some(parent) = location.parent().filter(is_own) {
                fs::remove_dir_all(location)
                    .with_context(|| format!("could not remove {}", location.display()))?;
                let _ = fs::remove_dir(parent);
            }
        }
        match self.purpose {
            Purpose::Preview => Ok(tablespaces::remove(&self.data_dir)?),
            _ => Ok(()),
        }
    }

    /// Prepares the tablespaces that replay creates. Reading all WAL twice is slow, so that happens
    /// only if one may be newer than the backup, or with `reads_all`.
    pub(super) async fn prepare_tablespaces(
        &self,
        start: &RestoreStart,
        point: &ResolvedTarget,
        reads_all: bool,
        on_progress: &ProgressFn<'_>,
    ) -> Result<()> {
        let (backup, restored) = (&start.backup, locations(&self.data_dir));
        let (stored, _): (ClusterFile, _) =
            start.archive.load_or_default(cluster_file::FILE).await?;
        let live = self.beside.as_deref().map(locations).unwrap_or_default();
        let reads_all = reads_all
            || stored.tablespace_created_at >= Some(backup.started - CLOCK_SKEW_SECONDS)
            || live.keys().any(|oid| !restored.contains_key(oid));
        // Without `reads_all`, one may still have been created during the backup.
        if !reads_all && (restored.is_empty() || self.beside.is_none()) {
            return Ok(());
        }
        let mut wal = self.open_wal(start, on_progress).await?;
        let (bytes, reached) = (wal.segment_bytes, point.must_reach.unwrap_or(backup.end));
        let last = match reads_all {
            true => point.last_segment.unwrap_or(reached.0 / bytes),
            false => backup.end.0 / bytes,
        };
        let created = self
            .rewrite(&mut wal, start, backup.start.0 / bytes..=last, on_progress)
            .await?;
        let major = self.installation.version.major;
        for new in created
            .iter()
            .filter(|it| it.at <= reached && !restored.contains_key(&it.oid))
        {
            let prepared = match self.beside {
                Some(_) => tablespaces::link(
                    &self.data_dir,
                    major,
                    new.oid,
                    &self.create_location(start, new.oid)?,
                ),
                None => tablespaces::claim(&new.location, major),
            };
            prepared?;
        }
        Ok(())
    }

    /// Returns where these segments create which tablespace.
    async fn rewrite(
        &self,
        wal: &mut ArchivedWal,
        start: &RestoreStart,
        segments: RangeInclusive<u64>,
        on_progress: &ProgressFn<'_>,
    ) -> Result<Vec<NewTablespace>> {
        let (directory, bytes) = (self.rewritten_wal_dir(), wal.segment_bytes);
        let failed = || format!("could not write in {}", directory.display());
        fs::create_dir_all(&directory).with_context(failed)?;
        let copy_of = |number| directory.join(start.history.segment_name(number, bytes));
        let (first, mut found, mut last_progress) = (*segments.start(), Vec::new(), Instant::now());
        // Backward, because a record may end in the next segment.
        for number in (first..=segments.end() + 1).rev() {
            if last_progress.elapsed() > PROGRESS_INTERVAL {
                last_progress = Instant::now();
                on_progress(format!(
                    "searching for new tablespaces: {} WAL files left",
                    number - first + 1
                ));
            }
            if wal.read_segment(number).await?.is_some() {
                let rewritten =
                    wal.open
                        .rewrite_tablespace_creations(number, self.beside.is_none(), copy_of);
                found.extend(rewritten.with_context(failed)?);
            }
        }
        Ok(found)
    }
}
