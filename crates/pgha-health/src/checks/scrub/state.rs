//! The scrub state that survives a sidecar restart, and its description for operators.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use pgha_core::integrity::Corruption;
use pgha_core::report::Finding;
use pgha_data::write_atomically;
use serde::{Deserialize, Serialize};

use crate::checks::join_truncated;

const FILE: &str = "pages.json";
/// A disk with more corrupt files is lost anyway.
const FILES_MAX: usize = 100;
const REPORTED_MAX: usize = 3;

/// What each missing file belongs to, by its path.
pub(super) type MissingFiles = BTreeMap<String, String>;

/// The persisted scrub state. Losing it only makes the next scrub start sooner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ScrubState {
    /// When all pages were last read, in seconds since 1970.
    pub(super) verified_at: u64,
    /// The last file that the background scrub has finished.
    pub(super) passed: Option<String>,
    /// PostgreSQL's checksum failure count when it last triggered a scrub.
    pub(super) checksum_failures: u64,
    /// The backup with corrupt pages that last triggered a scrub.
    #[serde(rename = "damaged_backup")]
    pub(super) corrupt_backup: Option<String>,
    #[serde(rename = "damage")]
    pub(super) corruption: Option<Corruption>,
    /// The corrupt files, by path.
    pub(super) files: BTreeMap<String, CorruptFile>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) missing: MissingFiles,
    /// Why the current or last scrub skipped a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) skipped: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CorruptFile {
    /// A description of the file's table or index.
    pub(super) relation: String,
    /// The first corrupt page.
    pub(super) first: u32,
    pub(super) count: u64,
}

impl ScrubState {
    pub(super) fn read(directory: &Path) -> Self {
        let text = fs::read(directory.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    pub(super) fn write(&self, directory: &Path) {
        let text = serde_json::to_vec(self).unwrap_or_default();
        if let Err(error) = write_atomically(&directory.join(FILE), &text) {
            tracing::warn!(%error, "could not save the scrub state; it will be lost when the sidecar restarts");
        }
    }

    /// Records a file as corrupt or clean. Returns true if that is a change.
    pub(super) fn record_file(&mut self, path: &str, found: Option<CorruptFile>) -> bool {
        let before = self.files.remove(path);
        let found = found.filter(|_| self.files.len() < FILES_MAX);
        let has_changed = before != found;
        self.files
            .extend(found.map(|found| (path.to_owned(), found)));
        self.update_corruption();
        has_changed
    }

    /// Replaces the list of missing files. Returns true if it has changed.
    pub(super) fn set_missing(&mut self, missing: MissingFiles) -> bool {
        let mut missing = Vec::from_iter(missing);
        // Directories have the shortest paths, and explain the files below them.
        missing.sort_by_key(|(path, _)| (!is_in_tablespace(path), path.len()));
        let missing = missing.into_iter().take(FILES_MAX).collect();
        let before = std::mem::replace(&mut self.missing, missing);
        self.update_corruption();
        before != self.missing
    }

    fn update_corruption(&mut self) {
        let new = || Corruption(jiff::Timestamp::now().as_nanosecond() as u64);
        let is_corrupt = !self.files.is_empty() || !self.missing.is_empty();
        self.corruption = is_corrupt.then(|| self.corruption.unwrap_or_else(new));
    }

    /// Returns true if a tablespace lacks files. Its directory proves no mount, because replay
    /// creates it again.
    pub(super) fn may_be_unmounted(&self) -> bool {
        self.missing.keys().any(|path| is_in_tablespace(path))
    }

    pub(super) fn describe(&self) -> Option<String> {
        let each = self.files.iter().map(
            |(
                path,
                CorruptFile {
                    relation,
                    first,
                    count,
                },
            )| { format!("{count} in {relation} (page {first} of {path})") },
        );
        let missing = self
            .missing
            .iter()
            .map(|(path, owner)| format!("{path} ({owner})"));
        let lists = [
            ("corrupt pages", join_truncated(each, REPORTED_MAX, ", ")),
            ("missing files", join_truncated(missing, REPORTED_MAX, ", ")),
        ];
        let lists = lists.iter().filter(|(_, list)| !list.is_empty());
        let texts: Vec<_> = lists
            .map(|(kind, list)| format!("{kind}: {list}"))
            .collect();
        self.corruption.map(|_| texts.join("; "))
    }

    pub(super) fn finding(
        &self,
        name: &str,
        lacks_space: bool,
        all_are_corrupt: bool,
        backup: Option<&String>,
    ) -> Option<Finding> {
        let hint = if self.may_be_unmounted() {
            format!(
                "check that the tablespace's disk is mounted, then run `pgha-ctl reinit {name}` while it is a replica"
            )
        } else if all_are_corrupt {
            let backup = backup.map_or_else(
                || "No backup is known to be intact".to_owned(),
                |label| format!("Backup {label} is intact"),
            );
            format!(
                "no member with intact data is reachable, so pgha will not re-clone. Use REINDEX \
                 to repair an index. {backup}: see \"Corrupt pages\" in docs/troubleshooting.md"
            )
        } else if lacks_space {
            format!(
                "not enough disk space for a new clone next to the existing data: free up space, \
                 or delete the data on {name} while it is a replica"
            )
        } else {
            String::from(
                "check this host's disk and memory. pgha re-clones this member once the others \
                 have verified all their pages; if the problem persists, see \"Corrupt pages\" in \
                 docs/troubleshooting.md",
            )
        };
        Some(Finding {
            text: self.describe()?,
            hint,
        })
    }
}

fn is_in_tablespace(path: &str) -> bool {
    path.starts_with("pg_tblspc/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corruption_from_an_older_state_file_lasts_until_pages_and_files_are_repaired() {
        let stored = r#"{"verified_at":5,"damage":7,"files":{"base/5/9":{"relation":"table t","first":3,"count":1}}}"#;
        let mut state: ScrubState = serde_json::from_str(stored).unwrap();
        assert!(!state.set_missing(MissingFiles::new()));
        let paths = (0..200)
            .map(|number| format!("base/5/{number}"))
            .chain(["pg_tblspc/1/PG_15_1".to_owned()]);
        assert!(state.set_missing(paths.map(|path| (path, String::new())).collect()));
        assert!(state.may_be_unmounted() && state.record_file("base/5/9", None));
        assert_eq!(state.corruption, Some(Corruption(7)));
        assert!(state.set_missing(MissingFiles::new()));
        assert_eq!(state.corruption, None);
    }
}
