//! Finds how far the archived WAL continues after each backup. A scan lists only the directories in
//! which a segment is missing, and a few others in turn, so its cost does not grow with the archive.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use futures_util::future::try_join_all;
use pgha_pgbackrest::Backup;
use pgha_pgbackrest::archive::RENAMED;

use crate::repository::archive::{Archive, DIRECTORY_CHARS};
use crate::repository::timeline::TimelineHistory;

/// How many directories each scan lists again to notice deleted files, and how many it lists at once.
const BATCH: usize = 8;

/// Lists the segments in a directory of the archive.
pub(crate) trait Directories: Sync {
    fn names(&self, directory: &str) -> impl Future<Output = Result<Vec<String>>> + Send;
}

impl Directories for Archive {
    async fn names(&self, directory: &str) -> Result<Vec<String>> {
        Ok(self.segments(directory).await?.into_keys().collect())
    }
}

/// The segments that earlier scans have seen.
#[derive(Default)]
pub(crate) struct SegmentIndex {
    scan: u64,
    /// These files count as missing.
    pub(crate) corrupt: BTreeSet<String>,
    /// For each directory: the scan that listed it, and the ends of its segments' names.
    directories: BTreeMap<String, (u64, BTreeSet<NameEnd>)>,
}

/// Backups that continuous WAL connects.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Span {
    /// Oldest first. Empty for a backup that lacks some of its own WAL.
    pub(crate) backups: Vec<Backup>,
    /// The number of the first missing segment.
    pub(crate) end: u64,
}

/// The end of a segment's name, and the timeline in its suffix if it was renamed.
type NameEnd = (u32, Option<u32>);

fn split(segment: &str) -> (&str, NameEnd) {
    let (directory, rest) = segment
        .split_at_checked(DIRECTORY_CHARS)
        .unwrap_or_default();
    let number = |text| u32::from_str_radix(text, 16).unwrap_or(u32::MAX);
    match rest.split_once(RENAMED) {
        Some((rest, start)) => (directory, (number(rest), Some(number(start)))),
        None => (directory, (number(rest), None)),
    }
}

impl SegmentIndex {
    /// Begins a scan of an archive that has these directories.
    pub(crate) async fn refresh(
        &mut self,
        archive: &impl Directories,
        present: &BTreeSet<String>,
    ) -> Result<()> {
        self.scan += 1;
        self.directories.retain(|name, _| present.contains(name));
        let mut due: Vec<_> = present.iter().map(String::as_str).collect();
        due.sort_by_key(|name| self.directories.get(*name).map(|(scan, _)| *scan));
        due.truncate(present.len() - self.directories.len() + BATCH);
        for batch in due.chunks(BATCH) {
            self.list(archive, batch).await?;
        }
        Ok(())
    }

    async fn list(&mut self, archive: &impl Directories, directories: &[&str]) -> Result<()> {
        let listed = try_join_all(directories.iter().map(|name| archive.names(name))).await?;
        for (directory, names) in directories.iter().zip(listed) {
            let segments = names.iter().map(|name| split(name).1).collect();
            self.directories
                .insert((*directory).to_owned(), (self.scan, segments));
        }
        Ok(())
    }

    /// The first segment from `number` on that the archive lacks now.
    pub(crate) async fn first_missing(
        &mut self,
        archive: &impl Directories,
        history: &TimelineHistory,
        mut number: u64,
        bytes: u64,
    ) -> Result<u64> {
        loop {
            let name = history.stored_name(&history.segment_name(number, bytes));
            let Some(name) = name.filter(|it| !self.corrupt.contains(it)) else {
                return Ok(number);
            };
            let (directory, segment) = split(&name);
            match self.directories.get(directory) {
                Some((_, segments)) if segments.contains(&segment) => number += 1,
                Some((scan, _)) if *scan == self.scan => return Ok(number),
                _ => self.list(archive, &[directory]).await?,
            }
        }
    }

    /// Groups the backups in a history, oldest first.
    pub(crate) async fn spans(
        &mut self,
        archive: &impl Directories,
        history: &TimelineHistory,
        backups: &[Backup],
        bytes: u64,
    ) -> Result<Vec<Span>> {
        let mut backups: Vec<_> = backups
            .iter()
            .filter(|it| history.contains_backup(it))
            .collect();
        backups.sort_by_key(|backup| backup.start);
        let mut spans: Vec<Span> = Vec::new();
        for backup in backups {
            let first = backup.start.0 / bytes;
            if spans.last().is_none_or(|span| span.end < first) {
                let end = self.first_missing(archive, history, first, bytes).await?;
                spans.push(Span {
                    backups: Vec::new(),
                    end,
                });
            }
            if let Some(span) = spans
                .last_mut()
                .filter(|span| backup.end.0 <= span.end * bytes)
            {
                span.backups.push(backup.clone());
            }
        }
        Ok(spans)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use pgha_core::{Lsn, TimelineId};
    use pgha_data::segment_name;
    use pgha_data::timeline::Ancestor;

    use super::*;

    const BYTES: u64 = 16 << 20;

    #[derive(Default)]
    struct Repository {
        segments: BTreeSet<String>,
        requests: AtomicUsize,
    }

    impl Directories for Repository {
        async fn names(&self, directory: &str) -> Result<Vec<String>> {
            self.requests.fetch_add(1, Ordering::Relaxed);
            Ok(self
                .segments
                .range(directory.to_owned()..format!("{directory}G"))
                .cloned()
                .collect())
        }
    }

    fn name(timeline: u32, number: u64) -> String {
        segment_name(TimelineId(timeline), Lsn(number * BYTES), BYTES)
    }

    impl Repository {
        fn add(&mut self, timeline: u32, numbers: Range<u64>) {
            self.segments
                .extend(numbers.map(|number| name(timeline, number)));
        }

        fn directories(&self) -> BTreeSet<String> {
            self.segments
                .iter()
                .map(|name| split(name).0.to_owned())
                .collect()
        }

        /// The number of backups and the end of each span. Timeline 2 forks within segment 10, and a
        /// backup takes 2 segments.
        async fn scan(
            &self,
            index: &mut SegmentIndex,
            backups: &[(u32, u64)],
        ) -> Vec<(usize, u64)> {
            let history = TimelineHistory::new(
                TimelineId(2),
                vec![Ancestor {
                    timeline: TimelineId(1),
                    switch: Lsn(10 * BYTES + 8),
                }],
            );
            let backup = |&(timeline, first): &(u32, u64)| Backup {
                timeline: TimelineId(timeline),
                start: Lsn(first * BYTES),
                end: Lsn((first + 1) * BYTES + 8),
                ..Backup::default()
            };
            index.refresh(self, &self.directories()).await.unwrap();
            let spans = index
                .spans(
                    self,
                    &history,
                    &Vec::from_iter(backups.iter().map(backup)),
                    BYTES,
                )
                .await
                .unwrap();
            spans
                .iter()
                .map(|span| (span.backups.len(), span.end))
                .collect()
        }
    }

    #[tokio::test]
    async fn wal_counts_only_along_the_timeline_history() {
        let (mut repository, index) = (Repository::default(), &mut SegmentIndex::default());
        repository.add(1, 1..30);
        repository.add(2, 11..20);
        let backups = [(1, 2), (1, 25), (2, 15)];
        assert_eq!(repository.scan(index, &backups).await, [(1, 10), (1, 20)]);
        repository.add(2, 10..11);
        assert_eq!(repository.scan(index, &backups).await, [(2, 20)]);
        repository.segments.remove(&name(2, 16));
        assert_eq!(repository.scan(index, &backups).await, [(1, 16)]);
        repository.segments.remove(&name(1, 3));
        assert_eq!(repository.scan(index, &backups).await, [(0, 3), (0, 16)]);
    }

    /// docs/backup.md states these figures.
    #[tokio::test]
    async fn a_scan_of_100_000_segments_is_incremental() {
        let (mut repository, index) = (Repository::default(), &mut SegmentIndex::default());
        repository.add(2, 10..100_010);
        assert_eq!(repository.scan(index, &[(2, 10)]).await, [(1, 100_010)]);
        assert_eq!(repository.requests.swap(0, Ordering::Relaxed), 391);
        repository.add(2, 100_010..100_020);
        assert_eq!(repository.scan(index, &[(2, 10)]).await, [(1, 100_020)]);
        assert_eq!(repository.requests.swap(0, Ordering::Relaxed), 9);

        // Its directory has just been listed.
        repository.segments.remove(&name(2, 2000));
        let directories = repository.directories();
        for _ in 0..49 {
            index.refresh(&repository, &directories).await.unwrap();
        }
        assert_eq!(repository.scan(index, &[(2, 10)]).await, [(1, 2000)]);
    }
}
