//! One scrub of the relation files, in steps, so that the caller controls the rate.

use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pgha_data::pages::{
    CheckedPages, PageFormat, RelationFile, check_pages, relation_files, replayed_blocks,
};
use pgha_node::postgres::{LocalPostgres, STATEMENT_TIMEOUT};
use pgha_postgres::Session;
use tokio::task::spawn_blocking;

use super::state::CorruptFile;
use crate::sql;

const STEP_PAGES: u32 = 128;
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(600);
const LOG_TAIL_BYTES: u64 = 64 << 10;

pub(super) struct Scrub {
    server: Arc<LocalPostgres>,
    format: PageFormat,
    files: VecDeque<RelationFile>,
    /// The next page of the current file. `found` has the file's corruption so far.
    next_page: u32,
    found: Option<CorruptFile>,
    pub(super) total_bytes: u64,
    pub(super) read_bytes: u64,
    /// Why a file was skipped.
    pub(super) skipped: Option<String>,
}

/// The result for a file after a step.
pub(super) struct FileResult {
    pub(super) path: String,
    pub(super) corruption: Option<CorruptFile>,
    /// The file was read to its end.
    pub(super) is_complete: bool,
}

impl Scrub {
    /// Starts a scrub of the files whose paths are `wanted`.
    pub(super) async fn new(
        server: &Arc<LocalPostgres>,
        format: PageFormat,
        wanted: impl Fn(&str) -> bool,
    ) -> anyhow::Result<Self> {
        let (data_dir, major) = (
            server.layout.data_dir.clone(),
            server.installation().version.major,
        );
        let mut files = spawn_blocking(move || relation_files(&data_dir, major)).await??;
        files.retain(|(file, _)| wanted(&file.path));
        Ok(Self {
            server: Arc::clone(server),
            format,
            total_bytes: files.iter().map(|(_, bytes)| bytes).sum(),
            files: files.into_iter().map(|(file, _)| file).collect(),
            next_page: 0,
            found: None,
            read_bytes: 0,
            skipped: None,
        })
    }

    /// Moves relations recently named in PostgreSQL's log to the front. The log is only a hint,
    /// because users can write to it.
    pub(super) async fn prioritize_from_log(&mut self) {
        let path = self.server.log_path();
        let tail = spawn_blocking(move || tail(&path).unwrap_or_default())
            .await
            .unwrap_or_default();
        let named = tail.split([' ', '"', '\n']).filter_map(RelationFile::parse);
        let named: BTreeSet<_> = named.map(|it| (it.database, it.filenode)).collect();
        let files = self.files.make_contiguous();
        files.sort_by_key(|file| !named.contains(&(file.database, file.filenode)));
    }

    /// Reads at most one megabyte. Returns `None` when the scrub is complete.
    pub(super) async fn step(&mut self) -> Option<FileResult> {
        let file = self.files.front().cloned()?;
        let checked = match self.check_next(&file).await {
            Ok(checked) => checked,
            Err(error) => {
                self.skipped = Some(error.to_string());
                self.files.pop_front();
                self.next_page = 0;
                return Some(FileResult {
                    path: file.path,
                    corruption: self.found.take(),
                    is_complete: false,
                });
            }
        };
        self.read_bytes += u64::from(checked.pages) * self.format.page_bytes as u64;
        if let (None, Some(first)) = (&self.found, checked.corrupt.first()) {
            self.found = relation(&self.server, &file)
                .await
                .map(|relation| CorruptFile {
                    relation,
                    first: *first,
                    count: 0,
                });
        }
        if let Some(found) = &mut self.found {
            found.count += checked.corrupt.len() as u64;
        }
        let result = FileResult {
            path: file.path,
            corruption: self.found.clone(),
            is_complete: checked.pages < STEP_PAGES,
        };
        self.next_page += STEP_PAGES;
        if result.is_complete {
            self.files.pop_front();
            (self.next_page, self.found) = (0, None);
        }
        Some(result)
    }

    /// Checks the next pages. A torn page that recovery has restored in memory is not corruption.
    async fn check_next(&self, file: &RelationFile) -> anyhow::Result<CheckedPages> {
        let read = || {
            check(
                &self.server,
                file,
                self.format,
                (self.next_page, STEP_PAGES),
            )
        };
        let checked = read().await?;
        if checked.corrupt.is_empty() || self.found.is_some() {
            return Ok(checked);
        }
        let flushed = async {
            let session =
                Session::connect(&self.server.session_options(), STATEMENT_TIMEOUT).await?;
            sql::relations::flush_recovered_pages(&session, CHECKPOINT_TIMEOUT).await
        };
        let unflushed = match flushed.await {
            // The corruption itself may be the cause.
            Err(error) if error.is_system_error() => None,
            unflushed => unflushed?,
        };
        let mut checked = read().await?;
        if let Some(wal) = unflushed.filter(|_| !checked.corrupt.is_empty()) {
            let first = file.segment.wrapping_mul(self.format.pages_per_file);
            let (server, file) = (Arc::clone(&self.server), file.clone());
            let scan = move || {
                replayed_blocks(&server.installation(), &server.layout.data_dir, &file, wal)
            };
            let replayed = spawn_blocking(scan).await??;
            checked
                .corrupt
                .retain(|page| !replayed.contains(&first.wrapping_add(*page)));
        }
        Ok(checked)
    }
}

pub(super) async fn check(
    server: &LocalPostgres,
    file: &RelationFile,
    format: PageFormat,
    pages: (u32, u32),
) -> anyhow::Result<CheckedPages> {
    let (data_dir, file) = (server.layout.data_dir.clone(), file.clone());
    Ok(spawn_blocking(move || check_pages(&data_dir, &file, format, pages)).await??)
}

pub(super) async fn connect(server: &LocalPostgres) -> anyhow::Result<Session> {
    Ok(Session::connect(&server.session_options(), STATEMENT_TIMEOUT).await?)
}

/// Names the relation that owns the file, or `None` if there is none. The lookup may fail because
/// the catalog itself is corrupt.
async fn relation(server: &LocalPostgres, file: &RelationFile) -> Option<String> {
    let lookup = async {
        anyhow::Ok(
            sql::relations::relation_of(&connect(server).await?, file, STATEMENT_TIMEOUT).await?,
        )
    };
    let unknown = |_| Some("an unidentified relation".to_owned());
    lookup.await.unwrap_or_else(unknown)
}

fn tail(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
