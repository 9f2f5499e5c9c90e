//! How an entry of the first feature level changes settings.
//!
//! Frozen: release 0.1.0 validated these entries by the same rules when it applied them, and every
//! later version replays its logs. Changing a rule, default or spelling here would give
//! two states from one log. The current rules are in `table` and `parameters`, and validate a
//! change once, before it is proposed.

use std::collections::BTreeMap;

use super::{OnPrimaryCrash, PARAMETER_PREFIX, SettingError, Settings};

const DEFAULTS: [(&str, &str); 7] = [
    ("lease_ms", "1500"),
    ("max_lag_on_failover", "16MiB"),
    ("on_primary_crash", "auto"),
    ("proxy.hold_ms", "10000"),
    ("read.fallback_to_primary", "true"),
    ("read.max_lag", "16MiB"),
    ("sync.mode", "async"),
];

/// What release 0.1.0 refuses. The list of `parameters` is longer and may grow; this one never
/// changes.
const OWNED_PARAMETERS: [&str; 18] = [
    "data_directory",
    "external_pid_file",
    "fsync",
    "full_page_writes",
    "hba_file",
    "hot_standby",
    "ident_file",
    "listen_addresses",
    "port",
    "primary_conninfo",
    "primary_slot_name",
    "promote_trigger_file",
    "restart_after_crash",
    "restore_command",
    "synchronous_standby_names",
    "unix_socket_directories",
    "unix_socket_permissions",
    "wal_log_hints",
];

const UNITS: [(&str, u64); 8] = [
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("TB", 1 << 40),
    ("GB", 1 << 30),
    ("MB", 1 << 20),
    ("kB", 1 << 10),
];

/// Changes all or nothing. The caller raises the version.
pub(crate) fn change(
    settings: &Settings,
    set: &BTreeMap<String, String>,
    unset: &[String],
) -> Result<Settings, SettingError> {
    let mut changed = settings.clone();
    for key in unset {
        if let Some(name) = key.strip_prefix(PARAMETER_PREFIX) {
            changed
                .postgres_parameters
                .remove(&name.to_ascii_lowercase());
            continue;
        }
        let default = DEFAULTS.iter().find(|(known, _)| known == key);
        set_one(
            &mut changed,
            key,
            default.map_or("", |(_, default)| default),
        )?;
    }
    for (key, value) in set {
        set_one(&mut changed, key, value)?;
    }
    Ok(changed)
}

fn set_one(settings: &mut Settings, key: &str, value: &str) -> Result<(), SettingError> {
    accept(settings, key, value).ok_or_else(|| SettingError {
        key: key.to_owned(),
        value: value.to_owned(),
        accepted: "not supported by members running pgha 0.1.0: upgrade every member first"
            .to_owned(),
    })
}

/// None where release 0.1.0 refuses the value.
fn accept(settings: &mut Settings, key: &str, value: &str) -> Option<()> {
    match key {
        "lease_ms" => {
            let lease_ms = value
                .parse()
                .ok()
                .filter(|ms| (1010..=60_000).contains(ms))?;
            settings.lease_ms = lease_ms;
            settings.lease_ceiling_ms = settings.lease_ceiling_ms.max(lease_ms);
        }
        "max_lag_on_failover" => settings.max_lag_on_failover = size(value)?,
        "read.max_lag" => settings.read_max_lag = size(value)?,
        "proxy.hold_ms" => {
            settings.proxy_hold_ms = value.parse().ok().filter(|ms| *ms <= 600_000)?;
        }
        "read.fallback_to_primary" => settings.read_fallback_to_primary = value.parse().ok()?,
        "on_primary_crash" => {
            settings.on_primary_crash = match value {
                "auto" => OnPrimaryCrash::Auto,
                "restart" => OnPrimaryCrash::Restart,
                "failover" => OnPrimaryCrash::Failover,
                _ => return None,
            };
        }
        "sync.mode" => (value == "async").then_some(())?,
        _ => {
            let name = key.strip_prefix(PARAMETER_PREFIX)?.to_ascii_lowercase();
            parameter(&name, value)?;
            settings.postgres_parameters.insert(name, value.to_owned());
        }
    }
    Some(())
}

fn parameter(name: &str, value: &str) -> Option<()> {
    let first = name.bytes().next()?;
    let well_formed = (first.is_ascii_lowercase() || first == b'_')
        && name
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'_' || b == b'.');
    let owned = OWNED_PARAMETERS.contains(&name) || name.starts_with("recovery_");
    let level_fits = name != "wal_level" || matches!(value, "replica" | "logical");
    (well_formed && !owned && level_fits && !value.chars().any(char::is_control)).then_some(())
}

fn size(text: &str) -> Option<u64> {
    let text = text.trim();
    let (digits, factor) = UNITS
        .iter()
        .find_map(|(unit, factor)| Some((text.strip_suffix(unit)?, *factor)))
        .unwrap_or((text, 1));
    digits.trim_end().parse::<u64>().ok()?.checked_mul(factor)
}
