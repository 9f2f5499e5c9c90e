//! pgha's own keys in a file of Patroni.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::error::ConfigError;
use crate::keys::{DATA_DIR, FileValues};
use crate::resolver::parse_path;
use crate::{Config, NAME_FILE};

/// Returns the lower-case name of a `NAME=VALUE` item.
pub(super) fn name_of(item: &str) -> String {
    let name = item.split('=').next().unwrap_or_default();
    name.trim().to_ascii_lowercase()
}

/// Joins two lists of `NAME=VALUE` items. `first` wins where both have a name.
pub(super) fn merge_pairs(first: &[String], second: &[String]) -> Vec<String> {
    let names: BTreeSet<_> = first.iter().map(|item| name_of(item)).collect();
    let others = second.iter().filter(|item| !names.contains(&name_of(item)));
    first.iter().chain(others).cloned().collect()
}

/// Up to 0.3.0 these keys were ignored. Refuses to start empty while the member's data is where
/// those releases put it.
pub(crate) fn refuse_moved_data(
    config: &Config,
    overridden: &FileValues,
) -> Result<(), ConfigError> {
    let former = |key, default: PathBuf| {
        let translated = overridden.get(key)?.first();
        translated.map_or(Some(default), |text| parse_path(text).ok())
    };
    let is_this_member = |directory: &PathBuf| {
        std::fs::read_to_string(directory.join(NAME_FILE)).is_ok_and(|name| name == config.name.0)
    };
    let has_data = |directory: &PathBuf| directory.join("PG_VERSION").exists();
    let store = former("data_dir", DATA_DIR.into());
    let store = store.filter(|it| is_this_member(it) && !is_this_member(&config.data_dir));
    let data = former("postgres.data_dir", config.data_dir.join("postgres"));
    let data = data.filter(|it| has_data(it) && !has_data(&config.postgres.data_dir));
    let (key, there) = match (store, data) {
        (Some(there), _) => ("data_dir", there),
        (_, Some(there)) => ("postgres.data_dir", there),
        (None, None) => return Ok(()),
    };
    let what =
        format!("this member's existing data is in {there:?}: specify that path, or move the data");
    Err(ConfigError::refused(key, what))
}
