//! The files of backups that failed. pgBackRest keeps them to resume from, and never expires the
//! newest, so they would keep a full repository full.

use std::time::Duration;

use anyhow::Result;
use pgha_pgbackrest::{Pgbackrest, Stanza, is_label};

const TIMEOUT: Duration = Duration::from_secs(600);
/// pgBackRest writes this file last.
const MANIFEST: &str = "backup.manifest";

/// Deletes the backups that the repository does not list and that have no manifest (P23).
pub(crate) async fn remove(tool: &Pgbackrest, stanza: &Stanza) -> Result<()> {
    let directory = format!("backup/{}", tool.stanza);
    for label in tool.list(&directory, TIMEOUT).await?.into_keys() {
        let path = format!("{directory}/{label}");
        if is_label(&label)
            && stanza.backups.iter().all(|it| it.label != label)
            && !tool.list(&path, TIMEOUT).await?.contains_key(MANIFEST)
        {
            tracing::warn!(label, "deleting an unfinished backup to make room");
            tool.remove(&path, TIMEOUT).await?;
        }
    }
    Ok(())
}
