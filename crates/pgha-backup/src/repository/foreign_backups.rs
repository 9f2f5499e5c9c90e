//! Backups from before pgha. They expire only under a retention that the user chose.

use std::time::Duration;

use anyhow::Result;
use pgha_pgbackrest::Backup;

use super::archive::Archive;
use super::owner_file::{FILE, OwnerRecord};
use crate::Backups;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The label of the newest one, for an archive that has no owner's record yet.
pub(crate) async fn find_last(backups: &Backups) -> Result<Option<String>> {
    let stanza = backups.query_repository(TIMEOUT).await?;
    let Some(last) = stanza.backups.last() else {
        return Ok(None);
    };
    // Each major version has an archive of its own, whose record knows better.
    let parent = format!("archive/{}", backups.tool.stanza);
    let names = backups.tool.list(&parent, TIMEOUT).await?.into_keys();
    for name in names.filter(|name| name.starts_with(|first: char| first.is_ascii_digit())) {
        let archive = Archive {
            tool: backups.tool.clone(),
            path: format!("{parent}/{name}"),
        };
        if let Some(record) = archive.load::<OwnerRecord>(FILE).await? {
            return Ok(record.last_foreign_backup);
        }
    }
    Ok(Some(last.label.clone()))
}

/// Whether the backups up to the label `last` suspend expiry. Labels sort by age.
pub(crate) fn suspend_expiry(backups: &Backups, last: Option<&str>, stored: &[Backup]) -> bool {
    !backups.config.is_retention_given.get()
        && stored.iter().any(|it| Some(it.label.as_str()) <= last)
}
