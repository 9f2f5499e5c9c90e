//! The settings with which a cluster forms. Each of these overrides the one before: the defaults of
//! a new cluster, what adopted or restored data brings, and the configuration.

use std::collections::BTreeMap;

use pgha_config::Config;
use pgha_core::settings::{KEYS, NEW_CLUSTER_DEFAULTS, SLOT_PREFIX, SyncMode};
use pgha_core::{Level, Settings};
use pgha_data::config::memory_tuning::Memory;
use pgha_data::existing::RESTORED_PREFIX;
use pgha_runtime::environment::CONTAINER;

const SYNC_MODE: &str = "sync.mode";

/// `of_data` holds parameters and settings of an adopted server, and those of a restored cluster
/// with [`RESTORED_PREFIX`].
pub(super) fn initial_settings(
    config: &Config,
    level: Level,
    is_adopted: bool,
    of_data: BTreeMap<String, String>,
) -> Settings {
    let mut settings = config.initial.clone();
    let is_wanted = |(key, _): &(&str, &str)| match *key {
        // An adopted server keeps its current sizes.
        "sizes" => !is_adopted && knows_its_memory(),
        "implicit_reject" => level >= Level::V0_7,
        SYNC_MODE => !config.is_patroni,
        _ => true,
    };
    let defaults = NEW_CLUSTER_DEFAULTS.into_iter().filter(is_wanted);
    let (mut adopted, mut restored) = (Vec::new(), Vec::new());
    for (name, value) in &of_data {
        match name.strip_prefix(RESTORED_PREFIX) {
            Some(key) => restored.push((key, value.as_str())),
            None if KEYS.iter().any(|key| key.name == name) => {
                adopted.push((name.as_str(), value.as_str()));
            }
            None => {
                let parameter = settings.postgres_parameters.entry(name.clone());
                parameter.or_insert_with(|| value.clone());
            }
        }
    }
    let slots = restored
        .iter()
        .filter(|(_, value)| level >= Level::V0_7 && value.starts_with("logical:"));
    let slots = slots.filter_map(|(key, _)| key.strip_prefix(SLOT_PREFIX));
    settings.lost_slots = slots.map(str::to_owned).collect();
    let all = defaults.chain(adopted).chain(restored);
    for (key, value) in all.filter(|(key, _)| !config.initial_keys.contains(*key)) {
        // Another pgha version may have sent a value that this one does not know.
        if let Err(error) = settings.set(key, value) {
            tracing::warn!(%error, "could not keep a setting of the existing data");
        }
    }
    if !config.initial_keys.contains(SYNC_MODE) && settings.sync_mode != SyncMode::Async {
        settings.sync_by_default = true;
        // Commits would wait for replicas that are still being cloned.
        if settings.sync_mode == SyncMode::Strict && level >= Level::V0_7 {
            (settings.sync_mode, settings.returns_to_strict) = (SyncMode::Sync, true);
        }
    }
    settings.require_secret = config.authenticates_members();
    settings
}

/// A container without a limit shares its host with others that pgha cannot see.
fn knows_its_memory() -> bool {
    std::env::var_os(CONTAINER).is_none() || Memory::detect().is_some_and(|it| it.is_limit)
}
