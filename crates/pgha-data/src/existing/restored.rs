//! Turns data restored from a backup into a plain server, which a new cluster then adopts like any
//! other.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::adopted::GENERATED_PREFIX;
use super::settings::SLOT_LIMIT;
use super::{ConfEntry, HBA_FILE, HOST_FILE, HostSettings, IDENT_FILE, read_conf};
use crate::config::include::is_include;
use crate::config::{
    AUTO_TUNED, CLUSTER_SETTINGS, GENERATED_HEADER, INCLUDE_FILE, SettingOwnership, quote_setting,
    setting_ownership,
};
use crate::files::{At, FileError, read_if_present, write_atomically};

/// In the run directory, while `pgha restore` has not succeeded.
pub const UNFINISHED_RESTORE: &str = "restore.unfinished";
/// Distinguishes restored cluster settings from an adopted server's parameters.
pub const RESTORED_PREFIX: &str = "restored:";
const SETTINGS_FILE: &str = "pgha.settings";

/// Disables archiving and TLS: the archive belongs to the old cluster, and the certificate was on
/// its hosts.
const DISABLED_SETTINGS: &str = "archive_mode = off\narchive_command = ''\nssl = off\n";

/// Moves the old cluster's parameters into `postgresql.conf` and removes its marker files.
/// Authentication rules stay. `overrides` replace the values in the backup.
pub fn detach_from_cluster(data_dir: &Path, overrides: &[(&str, &str)]) -> Result<(), FileError> {
    let conf = data_dir.join("postgresql.conf");
    let own = fs::read(&conf).at("read", &conf)?;
    let mut text = Vec::new();
    for line in own.split_inclusive(|byte| *byte == b'\n') {
        if line.starts_with(GENERATED_HEADER.as_bytes()) {
            // With that header, adoption would use the file from before pgha and lose all later
            // changes.
            text.extend(format!("{GENERATED_PREFIX} when it restored this data\n").bytes());
        } else if !is_include(line) {
            text.extend(line);
        }
    }
    text.push(b'\n');
    let managed = data_dir.join(INCLUDE_FILE);
    let given = managed.exists().then(|| read_conf(&managed)).transpose()?;
    let mut given = given.unwrap_or_default();
    let auto_tuned = given.iter().find(|given| given.name == AUTO_TUNED);
    let auto_tuned = auto_tuned
        .map(|names| names.value.clone())
        .unwrap_or_default();
    // This host may be smaller.
    given.retain(|given| !auto_tuned.split(' ').any(|name| name == given.name));
    for ConfEntry { name, value, .. } in given.into_iter().filter(should_carry_over) {
        let value = quote_setting(&value).at("write", &conf)?;
        text.extend(format!("{name} = {value}\n").bytes());
    }
    text.extend(DISABLED_SETTINGS.bytes());
    let auto_conf = data_dir.join("postgresql.auto.conf");
    let altered = read_if_present(&auto_conf)?.unwrap_or_default();
    let is_kept = |line: &&str| {
        let name = line.split([' ', '=']).next().unwrap_or_default();
        !name.starts_with("archive_") && overrides.iter().all(|(it, _)| *it != name)
    };
    write_atomically(
        &auto_conf,
        altered
            .split_inclusive('\n')
            .filter(is_kept)
            .collect::<String>()
            .as_bytes(),
    )?;
    for (name, value) in overrides {
        text.extend(format!("{name} = {}\n", quote_setting(value).at("write", &conf)?).bytes());
    }
    write_atomically(&conf, &text)?;
    HostSettings::detach(data_dir)?;
    for file in fs::read_dir(data_dir).at("read", data_dir)?.flatten() {
        let name = file.file_name().to_string_lossy().into_owned();
        let is_mark =
            name.starts_with("pgha.") && ![HBA_FILE, HOST_FILE, IDENT_FILE].contains(&&*name);
        // The last command line is that of the replay, without autovacuum and with little memory.
        if is_mark || name == "postmaster.opts" {
            fs::remove_file(file.path()).at("remove", &file.path())?;
        }
    }
    Ok(())
}

/// The settings that the former cluster has left in its data, as JSON.
pub fn published_settings(data_dir: &Path) -> Option<String> {
    let mut given = read_conf(&data_dir.join(INCLUDE_FILE)).ok()?.into_iter();
    Some(given.rfind(|it| it.name == CLUSTER_SETTINGS)?.value)
}

/// Stores the settings with which a cluster starts that is formed from this data.
pub fn store_restored_settings(
    data_dir: &Path,
    settings: &BTreeMap<String, String>,
) -> Result<(), FileError> {
    let lines: String = settings
        .iter()
        .map(|(key, value)| format!("{key}={value}\n"))
        .collect();
    write_atomically(&data_dir.join(SETTINGS_FILE), lines.as_bytes())
}

/// The result of [`store_restored_settings`].
pub fn restored_settings(data_dir: &Path) -> Result<BTreeMap<String, String>, FileError> {
    let text = read_if_present(&data_dir.join(SETTINGS_FILE))?.unwrap_or_default();
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    Ok(pairs
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect())
}

/// Whether users chose this line of `pgha.conf`, and it means the same on another host.
fn should_carry_over(given: &ConfEntry) -> bool {
    let name = given.name.as_str();
    let is_host_specific = name.starts_with("archive_") || name.starts_with("ssl");
    match setting_ownership(name) {
        SettingOwnership::Unmanaged => !is_host_specific,
        // pgha derives the slot limit from one of its own settings.
        SettingOwnership::Tuned(usual) => given.value != usual && name != SLOT_LIMIT,
        SettingOwnership::Owned => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::existing::AdoptedServer;

    #[test]
    fn keeps_cluster_settings_and_drops_replay_settings() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        write("postgresql.conf", "work_mem = 8MB\n");
        write("pg_hba.conf", "host app app 10.0.0.5/32 md5\n");
        let adopted = AdoptedServer::read(dir.path()).unwrap();
        adopted.write(dir.path()).unwrap();
        let conf = format!("{GENERATED_HEADER}\nwork_mem = 9MB\ninclude 'pgha.conf'\n");
        write("postgresql.conf", &conf);
        let managed = "max_slot_wal_keep_size = '16384MB'\nshared_buffers = '2GB'\nwal_level = 'logical'\n\
                       maintenance_work_mem = '1500MB'\npgha.fitted = 'maintenance_work_mem'\n\
                       archive_command = 'pgha archive-wal'\nprimary_slot_name = 'pgha_t1_n1'\n";
        write(INCLUDE_FILE, managed);
        let replay = r#"postgres "-c" "autovacuum=off" "-c" "shared_buffers=32MB""#;
        write("postmaster.opts", replay);

        detach_from_cluster(dir.path(), &[]).unwrap();
        let restored = AdoptedServer::read(dir.path()).unwrap();
        let own = "# \narchive_command = ''\narchive_mode = 'off'\nshared_buffers = '2GB'\nssl = 'off'\nwork_mem = '9MB'\n";
        assert_eq!(restored.settings.render_conf("").unwrap(), own);
        assert_eq!(
            Vec::from_iter(restored.settings.cluster.keys()),
            ["wal_level"]
        );
        assert_eq!(restored.access, adopted.access);
        restored.write(dir.path()).unwrap();
        let plain = fs::read_to_string(dir.path().join("postgresql.conf.before-pgha")).unwrap();
        assert!(!plain.contains(INCLUDE_FILE), "{plain}");
    }
}
