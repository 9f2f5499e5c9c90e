//! The file in the repository that lists what pgBackRest has found to be corrupt or missing there.

use std::collections::BTreeSet;

use pgha_pgbackrest::Failure;
use serde::{Deserialize, Serialize};

use crate::repository::archive::Archive;

pub(super) const FILE: &str = "pgha-damage.json";

/// Any member may write it. An entry that a concurrent write loses is found again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Damage {
    pub(crate) wal_files: BTreeSet<String>,
    /// The labels of backups that could not be restored.
    pub(crate) backups: BTreeSet<String>,
}

impl Damage {
    pub(crate) async fn load(archive: &Archive) -> Result<Self, Failure> {
        Ok(archive.load_or_default(FILE).await?.0)
    }

    /// A failure is only logged: the caller reports the damage too.
    pub(crate) async fn update(archive: &Archive, change: impl FnOnce(&mut Self)) {
        static WRITING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let _alone = WRITING.lock().await;
        let updated = async {
            let before = Self::load(archive).await?;
            let mut damage = before.clone();
            change(&mut damage);
            match damage == before {
                true => Ok(()),
                false => archive.store(FILE, &damage).await,
            }
        };
        if let Err(why) = updated.await {
            tracing::warn!(
                why = crate::message(why),
                "could not record damage in the backup repository"
            );
        }
    }

    /// Whether this backup is damaged, or may share a file with one that is. A label begins with
    /// that of its full backup.
    pub(crate) fn affects(&self, label: &str) -> bool {
        let is_in_chain = |it: &String| it.split('_').next() == label.split('_').next();
        self.backups
            .iter()
            .any(|it| is_in_chain(it) && it.as_str() <= label)
    }

    pub(crate) fn describe(&self) -> impl Iterator<Item = String> {
        let wal = self
            .wal_files
            .iter()
            .map(|it| format!("WAL file {it} is corrupt"));
        let backups = self
            .backups
            .iter()
            .map(|it| format!("backup {it} is damaged"));
        wal.chain(backups)
            .map(|it| format!("{it}, and is left out of the recovery windows"))
    }
}
