//! Reads the WAL of one timeline history from the repository.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use pgha_core::Lsn;
use pgha_data::{ControlData, Installation, TimedRecord, WalFiles, segment_name};
use pgha_pgbackrest::Failure;

use crate::repository::archive::Archive;
use crate::repository::cluster_file;
use crate::repository::damage::Damage;
use crate::repository::timeline::TimelineHistory;

const FETCH_TIMEOUT: Duration = Duration::from_secs(600);

/// The timestamped records of a WAL segment.
pub(crate) struct SegmentTimes {
    pub(crate) times: Vec<TimedRecord>,
    /// Whether the whole segment was read.
    pub(crate) is_complete: bool,
}

pub(crate) trait Wal {
    /// Reads a segment's timestamps. Returns `None` if the segment is missing or corrupt.
    fn read_segment(
        &mut self,
        number: u64,
    ) -> impl Future<Output = Result<Option<SegmentTimes>>> + Send;
}

pub(crate) struct ArchivedWal {
    archive: Archive,
    history: TimelineHistory,
    /// pgBackRest serves WAL only for a directory with the cluster's control file.
    control_dir: PathBuf,
    /// A directory with WAL that the repository may lack.
    pub(crate) more_wal: Option<PathBuf>,
    pub(crate) segment_bytes: u64,
    pub(crate) open: WalFiles,
    /// Where the history leaves a file that had to stand in for the next timeline's.
    pub(crate) fork: Option<Lsn>,
    /// The files that were found to be corrupt. They count as missing.
    corrupt: BTreeSet<String>,
    /// `pgha restore` may be reading the repository of a live cluster.
    pub(crate) records_damage: bool,
}

impl ArchivedWal {
    /// Returns `None` if neither `data_dir` nor the repository has a control file.
    pub(crate) async fn open(
        archive: &Archive,
        history: &TimelineHistory,
        installation: &Installation,
        data_dir: &Path,
    ) -> Result<Option<Self>> {
        let read = |directory: PathBuf| {
            Some((ControlData::read(installation, &directory).ok()?, directory))
        };
        let control = match read(data_dir.to_owned()) {
            None => cluster_file::control_dir(archive).await?.and_then(read),
            own => own,
        };
        Ok(control.map(|(control, control_dir)| Self {
            archive: archive.clone(),
            history: history.clone(),
            control_dir,
            more_wal: None,
            segment_bytes: control.wal_segment_bytes,
            open: WalFiles::new(control.wal_segment_bytes),
            fork: None,
            corrupt: BTreeSet::new(),
            records_damage: true,
        }))
    }

    /// Names a segment that could not be read, and why.
    pub(crate) fn describe_gap(&self, number: u64) -> String {
        let name = self.history.segment_name(number, self.segment_bytes);
        match self.is_corrupt(number) {
            true => format!("WAL file {name} is corrupt in the repository"),
            false => format!("WAL file {name} is missing from the repository"),
        }
    }

    /// Whether a segment that was read has turned out to be corrupt.
    pub(crate) fn is_corrupt(&self, number: u64) -> bool {
        self.corrupt
            .contains(&self.history.segment_name(number, self.segment_bytes))
    }

    /// Those of these files that are no longer corrupt, because they were repaired or have expired.
    pub(crate) async fn repaired(&self, files: &BTreeSet<String>) -> Vec<String> {
        let mut repaired = Vec::new();
        for file in files {
            repaired.extend(self.download(file).await.ok().map(|_| file.clone()));
        }
        repaired
    }

    async fn download(&self, file: &str) -> Result<Option<File>, Failure> {
        /// The readers of a process share one file name, so that no crash leaves more than one behind.
        static FETCHING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let (tool, _alone) = (&self.archive.tool, FETCHING.lock().await);
        let fetched = tool.directory.join("fetched.wal");
        if !tool
            .fetch_wal(file, &self.control_dir, &fetched, FETCH_TIMEOUT)
            .await?
        {
            return Ok(None);
        }
        let opened = File::open(&fetched).and_then(|file| fs::remove_file(&fetched).map(|()| file));
        Ok(Some(opened.map_err(|error| {
            format!("{}: {error}", fetched.display())
        })?))
    }

    async fn fetch(&mut self, name: &str) -> Result<Option<File>> {
        if let Some(stored) = self.history.stored_name(name) {
            match self.download(&stored).await {
                Ok(None) => {}
                Err(failure) if failure.is_corruption => {
                    if self.corrupt.insert(name.to_owned()) && self.records_damage {
                        Damage::update(&self.archive, |it| it.wal_files.extend([stored])).await;
                    }
                }
                found => return Ok(found?),
            }
        }
        let mut more = self
            .more_wal
            .iter()
            .flat_map(|more| [more.join(name), more.join(format!("{name}.partial"))]);
        Ok(more.find_map(|path| File::open(path).ok()))
    }

    /// Reads the timestamps in an open segment.
    pub(crate) fn parse(&mut self, number: u64, file: File) -> SegmentTimes {
        // The last record of a file may end in the next one.
        self.open.retain(number..=number + 1);
        self.open.add(number, file);
        let (times, is_complete) = self.open.timed_records(number);
        SegmentTimes { times, is_complete }
    }
}

impl Wal for ArchivedWal {
    async fn read_segment(&mut self, number: u64) -> Result<Option<SegmentTimes>> {
        let (begin, end) = (
            Lsn(number * self.segment_bytes),
            Lsn((number + 1) * self.segment_bytes),
        );
        for timeline in self.history.timelines_between(begin, end) {
            if let Some(file) = self
                .fetch(&segment_name(timeline, begin, self.segment_bytes))
                .await?
            {
                let mut segment = self.parse(number, file);
                if let Some(fork) = self.history.end_of(timeline).filter(|fork| *fork < end) {
                    segment.times.retain(|record| record.at < fork);
                    self.fork = Some(fork);
                }
                return Ok(Some(segment));
            }
        }
        Ok(None)
    }
}
