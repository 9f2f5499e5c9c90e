//! What is known of this member's pages, beyond the end of the sidecar, and how people hear of it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use pgha_core::flaws::Damage;
use pgha_core::report::Trouble;
use pgha_postgres::write_atomically;
use serde::{Deserialize, Serialize};

use crate::checks::some_of;

const FILE: &str = "pages.json";
/// A disk with more is lost anyway.
const FILES_MAX: usize = 100;
const TOLD_MAX: usize = 3;

/// Without the file the member only reads its pages sooner.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Known {
    /// When all pages were last read, in seconds since 1970.
    pub(super) verified_at: u64,
    /// The last file that the slow pass has finished.
    pub(super) passed: Option<String>,
    /// PostgreSQL's count of wrong checksums when the last pass began for it.
    pub(super) checksum_failures: u64,
    /// The backup with damaged pages for which the last pass began.
    pub(super) damaged_backup: Option<String>,
    pub(super) damage: Option<Damage>,
    /// By path.
    pub(super) files: BTreeMap<String, DamagedFile>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DamagedFile {
    /// Its table or index, in words.
    pub(super) relation: String,
    /// The first damaged page.
    pub(super) first: u32,
    pub(super) count: u64,
}

impl Known {
    pub(super) fn read(directory: &Path) -> Self {
        let text = fs::read(directory.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    pub(super) fn write(&self, directory: &Path) {
        let text = serde_json::to_vec(self).unwrap_or_default();
        if let Err(error) = write_atomically(&directory.join(FILE), &text) {
            tracing::warn!(%error, "what is known of the pages is forgotten with this sidecar");
        }
    }

    /// The file has this damage, or none. Returns whether that is news.
    pub(super) fn finds(&mut self, path: &str, found: Option<DamagedFile>) -> bool {
        let before = self.files.remove(path);
        let found = found.filter(|_| self.files.len() < FILES_MAX);
        let is_news = before != found;
        self.files
            .extend(found.map(|found| (path.to_owned(), found)));
        let new = || Damage(jiff::Timestamp::now().as_nanosecond() as u64);
        self.damage = (!self.files.is_empty()).then(|| self.damage.unwrap_or_else(new));
        is_news
    }

    pub(super) fn text(&self) -> Option<String> {
        let each = self.files.iter().map(
            |(
                path,
                DamagedFile {
                    relation,
                    first,
                    count,
                },
            )| { format!("{count} in {relation} (page {first} of {path})") },
        );
        let text = format!("damaged pages: {}", some_of(each, TOLD_MAX, ", "));
        self.damage.map(|_| text)
    }

    pub(super) fn trouble(
        &self,
        name: &str,
        lacks_room: bool,
        all_are_damaged: bool,
        backup: Option<&String>,
    ) -> Option<Trouble> {
        let way_out = if all_are_damaged {
            let backup = backup.map_or_else(
                || "No backup is known to be sound".to_owned(),
                |label| format!("The backup {label} is sound"),
            );
            format!(
                "no clean member answers, so pgha replaces nothing. REINDEX mends an index. {backup}: see \"Damaged pages\" in docs/troubleshooting.md"
            )
        } else if lacks_room {
            format!(
                "its disk has no room for a copy beside the data: make room, or delete the data of {name} while it is a replica"
            )
        } else {
            String::from(
                "look at the disk and the memory of this host. pgha copies the data anew once the others have read all their pages; \
                 if this stays, see \"Damaged pages\" in docs/troubleshooting.md",
            )
        };
        Some(Trouble {
            text: self.text()?,
            way_out,
        })
    }
}
