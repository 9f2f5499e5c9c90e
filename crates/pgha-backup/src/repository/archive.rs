//! The directory of a cluster's WAL in the repository: segments, timeline histories, and pgha's own
//! files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use pgha_core::TimelineId;
use pgha_data::timeline::{history_name, parse_history, timeline_of};
use pgha_pgbackrest::archive::RENAMED;
use pgha_pgbackrest::{Failure, Pgbackrest, Stanza};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::repository::timeline::{TimelineHistory, timeline_in};

const TIMEOUT: Duration = Duration::from_secs(30);
/// pgBackRest names a directory after the timeline and the upper half of its segments' position.
pub(crate) const DIRECTORY_CHARS: usize = 16;
const SEGMENT_CHARS: usize = 24;

/// The WAL of one major version.
#[derive(Clone, Debug)]
pub(crate) struct Archive {
    pub(crate) tool: Pgbackrest,
    pub(crate) path: String,
}

/// The top level of an archive.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// When each history file was written.
    pub(crate) histories: BTreeMap<TimelineId, i64>,
    pub(crate) directories: BTreeSet<String>,
}

impl Listing {
    /// The timelines that have a history file or WAL.
    pub(crate) fn timelines(&self) -> BTreeSet<TimelineId> {
        let with_wal = self.directories.iter().filter_map(|name| timeline_in(name));
        with_wal.chain(self.histories.keys().copied()).collect()
    }
}

/// The segment in a file named `SEGMENT-CHECKSUM.EXTENSION`, unless it is partial or being written.
/// A renamed segment keeps its suffix.
fn segment_in(file: &str) -> Option<&str> {
    let name = match file.split_at_checked(SEGMENT_CHARS)? {
        (_, rest) if rest.starts_with(RENAMED) => file,
        (segment, rest) if rest.starts_with('-') => segment,
        _ => return None,
    };
    (!file.contains(".pgbackrest.tmp")).then_some(name)
}

impl Archive {
    pub(crate) fn new(tool: &Pgbackrest, stanza: &Stanza) -> Result<Self> {
        let id = stanza
            .archive
            .as_ref()
            .context("the repository is not initialized yet")?;
        Ok(Self {
            tool: tool.clone(),
            path: format!("archive/{}/{id}", tool.stanza),
        })
    }

    pub(crate) async fn list(&self) -> Result<Listing> {
        let mut listing = Listing::default();
        for (name, entry) in self.tool.list(&self.path, TIMEOUT).await? {
            if let Some(timeline) = timeline_of(&name) {
                listing.histories.insert(timeline, entry.time);
            } else if name.len() == DIRECTORY_CHARS && name.bytes().all(|it| it.is_ascii_hexdigit())
            {
                listing.directories.insert(name);
            }
        }
        Ok(listing)
    }

    /// The segments in a directory, and when each was written.
    pub(crate) async fn segments(&self, directory: &str) -> Result<BTreeMap<String, i64>> {
        let files = self
            .tool
            .list(&format!("{}/{directory}", self.path), TIMEOUT)
            .await?;
        let files = files.iter().filter(|(_, entry)| entry.size > 0);
        Ok(files
            .filter_map(|(file, entry)| Some((segment_in(file)?.to_owned(), entry.time)))
            .collect())
    }

    /// The last segment of a timeline, and when it was written.
    pub(crate) async fn last_segment(
        &self,
        listing: &Listing,
        timeline: TimelineId,
    ) -> Result<Option<(String, i64)>> {
        let directories = listing.directories.iter().rev();
        for directory in directories.filter(|name| timeline_in(name) == Some(timeline)) {
            let mut segments = self.segments(directory).await?.into_iter();
            if let Some(last) = segments.rfind(|(name, _)| !name.contains(RENAMED)) {
                return Ok(Some(last));
            }
        }
        Ok(None)
    }

    /// The history of a timeline. The first timeline has no history file.
    pub(crate) async fn history(&self, timeline: TimelineId) -> Result<TimelineHistory> {
        let text = self
            .read(&history_name(timeline))
            .await?
            .unwrap_or_default();
        let ancestors = parse_history(timeline, &text)?;
        Ok(TimelineHistory::new(timeline, ancestors))
    }

    async fn read(&self, name: &str) -> Result<Option<String>, Failure> {
        let path = format!("{}/{name}", self.path);
        self.tool.read(&path, TIMEOUT).await
    }

    /// Reads one of pgha's files.
    pub(crate) async fn load<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Failure> {
        let text = self.read(name).await?;
        let parsed = text.map(|text| serde_json::from_str(&text)).transpose();
        parsed.map_err(|error| {
            Failure::corruption(format!(
                "{}/{name} in the repository is corrupt ({error}): delete it",
                self.path
            ))
        })
    }

    /// Like [`Self::load`], but a missing or corrupt file has the defaults. Also returns a warning
    /// about a corrupt one.
    pub(crate) async fn load_or_default<T: DeserializeOwned + Default>(
        &self,
        name: &str,
    ) -> Result<(T, Option<String>), Failure> {
        match self.load(name).await {
            Ok(found) => Ok((found.unwrap_or_default(), None)),
            Err(failure) if failure.is_corruption => {
                let warning = format!("ignoring {name}: {failure}");
                Ok((T::default(), Some(warning)))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Writes one of pgha's files.
    pub(crate) async fn store(&self, name: &str, value: &(impl Serialize + Sync)) -> Result<()> {
        let text = serde_json::to_vec_pretty(value)?;
        let file = self.tool.directory.join(name);
        std::fs::write(&file, text)
            .with_context(|| format!("could not write {}", file.display()))?;
        self.push(&file).await
    }

    /// Stores a text file. pgBackRest also fails if only a second repository is down.
    pub(crate) async fn push(&self, file: &Path) -> Result<()> {
        let Err(failure) = self.tool.push(file, TIMEOUT).await else {
            return Ok(());
        };
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        match (self.read(&name).await, std::fs::read_to_string(file)) {
            (Ok(Some(stored)), Ok(text)) if stored == text => Ok(()),
            _ => Err(failure.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_segments_count() {
        let name = "000000010000000000000005";
        for (suffix, counts) in [
            ("-5ab1", true),
            ("-5ab1.lz4", true),
            (".partial-5ab1.lz4", false),
            ("-5ab1.lz4.pgbackrest.tmp", false),
            (".00000028.backup", false),
        ] {
            assert_eq!(
                segment_in(&format!("{name}{suffix}")),
                counts.then_some(name)
            );
        }
    }
}
