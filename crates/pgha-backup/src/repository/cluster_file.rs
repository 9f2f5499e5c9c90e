//! The file in the repository from which `pgha restore` rebuilds the cluster around the data.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use pgha_data::tablespaces::locations;
use pgha_node::context::Node;
use pgha_node::postgres::LocalPostgres;
use serde::{Deserialize, Serialize};

use crate::repository::archive::Archive;
use crate::repository::stored_settings::StoredSettings;
use crate::{Backups, now, primary_state};

pub(crate) const FILE: &str = "pgha-cluster.json";
pub(crate) const LIBRARIES: &str = "shared_preload_libraries";
const CONTROL_FILE: &str = "global/pg_control";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ClusterFile {
    pub(crate) settings: StoredSettings,
    /// The tags of the members that have any.
    pub(crate) tags: BTreeMap<String, BTreeMap<String, String>>,
    /// The primary's `shared_preload_libraries`, wherever they were set.
    pub(crate) libraries: Option<String>,
    /// The OIDs of the tablespaces.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    tablespaces: BTreeSet<u32>,
    /// When a primary last noticed a new one, in Unix seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tablespace_created_at: Option<i64>,
    /// Any control file of the cluster, in Base64.
    control: String,
}

impl ClusterFile {
    /// The settings for a new cluster from `data_dir`: those of the repository, which are the latest,
    /// or else those in the data. `is_copy` means that the original may keep running.
    pub(crate) fn settings_for(&self, data_dir: &Path, is_copy: bool) -> Option<StoredSettings> {
        let stored = (*self != Self::default()).then(|| self.settings.clone());
        let settings = stored.or_else(|| StoredSettings::of_data(data_dir))?;
        Some(settings.for_restore(is_copy, |file| {
            !file.starts_with('/') || Path::new(file).exists()
        }))
    }
}

/// Writes the file, unless the repository has it as it should be.
pub(crate) async fn store(node: &Node, backups: &Backups) -> Result<()> {
    let Some((server, view)) = node.server.as_ref().zip(primary_state(node)) else {
        return Ok(());
    };
    let archive = backups.archive().await?;
    // A corrupt file is replaced.
    let (stored, _): (ClusterFile, _) = archive.load_or_default(FILE).await?;
    let tags = view.state.members.iter().map(|(name, member)| {
        let tags = member
            .shown_tags()
            .into_iter()
            .map(|(key, value)| (key.to_string(), value));
        (
            name.to_string(),
            tags.filter(|(key, _)| key != "stopped" && key != "drained")
                .collect::<BTreeMap<_, _>>(),
        )
    });
    let tablespaces: BTreeSet<_> = locations(&server.layout.data_dir).into_keys().collect();
    let is_new = !tablespaces.is_subset(&stored.tablespaces);
    let mut file = ClusterFile {
        tablespace_created_at: is_new.then(now).or(stored.tablespace_created_at),
        tablespaces,
        settings: StoredSettings::of(&view.state.settings),
        tags: tags.filter(|(_, tags)| !tags.is_empty()).collect(),
        libraries: configured_libraries(server),
        control: stored.control.clone(),
    };
    if file == stored && !stored.control.is_empty() {
        return Ok(());
    }
    let control = fs::read(server.layout.data_dir.join(CONTROL_FILE));
    file.control =
        BASE64_STANDARD.encode(control.with_context(|| format!("could not read {CONTROL_FILE}"))?);
    archive.store(FILE, &file).await
}

/// The `shared_preload_libraries` with which this member's PostgreSQL would start, if it has data.
pub(crate) fn configured_libraries(server: &LocalPostgres) -> Option<String> {
    let mut postgres = std::process::Command::new(server.installation().binary("postgres"));
    postgres
        .args(["-C", LIBRARIES, "-D"])
        .arg(&server.layout.data_dir)
        .current_dir("/");
    let output = postgres.output().ok().filter(|it| it.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Creates a directory that has only the cluster's control file.
pub(crate) async fn control_dir(archive: &Archive) -> Result<Option<PathBuf>> {
    let (file, _): (ClusterFile, _) = archive.load_or_default(FILE).await?;
    let control = BASE64_STANDARD.decode(file.control).ok();
    let Some(control) = control.filter(|it| !it.is_empty()) else {
        return Ok(None);
    };
    let directory = archive.tool.directory.join("control");
    let written = fs::create_dir_all(directory.join("global"))
        .and_then(|()| fs::write(directory.join(CONTROL_FILE), control));
    written.with_context(|| format!("could not write in {}", directory.display()))?;
    Ok(Some(directory))
}
