//! Adoption of an existing PostgreSQL server: reads its settings, authentication rules and roles
//! from its files, whether it is stopped or running.

mod access;
mod adopted;
mod host;
mod initial;
mod listen;
mod restored;
mod settings;
mod stored;
mod untouched;

use std::path::{Path, PathBuf};

use crate::config::{BACKUP_SUFFIX, GENERATED_HEADER};
use crate::files::{FileError, read_if_present, sibling};

pub use crate::config::conf::{ConfEntry, read_conf};
pub use crate::config::include::IDENT_FILE;
pub use crate::config::server_rules::{
    TranslatedRules, implicit_rejects, reject_ident, rules_by_address,
};
pub use access::{access_lines, expand_name_files, read_access};
pub use adopted::{
    AdoptedAccess, AdoptedServer, edited_original_rules, edited_original_settings,
    keep_rules_of_plain_source, read_adopted_access,
};
pub use host::{HOST_FILE, HostSettings, list_items};
pub use initial::{append_host_rule, migrate_initial_rules, store_initial_rules};
pub use listen::{listen_setting, resolve_addresses};
pub use restored::{
    RESTORED_PREFIX, UNFINISHED_RESTORE, detach_from_cluster, published_settings,
    restored_settings, store_restored_settings,
};
pub use settings::{AdoptedSettings, ChangedSetting, synchronous_standby_count};
pub use stored::{StoredSlot, stored_slots, stored_superusers};
pub use untouched::is_untouched;

/// The file in the data directory with lines for `pg_hba.conf`, which follow those of
/// `postgres.hba`.
pub const HBA_FILE: &str = "pgha.hba";
/// Where Debian keeps the configuration of its clusters: `15/main/postgresql.conf`.
const DEBIAN_CONFIG_DIR: &str = "/etc/postgresql";

/// Reads a server's settings from its files and its last command line. The last occurrence of a
/// name wins.
pub fn read_server_settings(data_dir: &Path) -> Result<Vec<ConfEntry>, FileError> {
    let mut settings = Vec::new();
    let conf = find_config_file(data_dir);
    let auto_conf = Some(data_dir.join("postgresql.auto.conf"));
    for file in [conf, auto_conf].into_iter().flatten() {
        if file.exists() {
            settings.extend(read_conf(&file)?);
        }
    }
    settings.extend(read_opts(data_dir)?);
    Ok(settings)
}

/// Finds a server's configuration file. Tries the original saved by pgha, the file named on the
/// last command line, the data directory, and Debian's location.
pub fn find_config_file(data_dir: &Path) -> Option<PathBuf> {
    let own = data_dir.join("postgresql.conf");
    let given = read_opts(data_dir).unwrap_or_default();
    let named = given.iter().rfind(|given| given.name == "config_file");
    let named = named.map(|given| PathBuf::from(&given.value));
    let is_user_file = |file: &PathBuf| {
        let text = read_if_present(file).ok().flatten();
        text.is_some_and(|text| !text.starts_with(GENERATED_HEADER))
    };
    let before = sibling(&own, BACKUP_SUFFIX);
    if before.exists() && !is_user_file(&own) {
        return Some(before);
    }
    let files = named.into_iter().chain([own]);
    let mut files = files.chain(debian_conf(data_dir, Path::new(DEBIAN_CONFIG_DIR)));
    files.find(is_user_file)
}

/// The file of the Debian cluster that has this data directory.
fn debian_conf(data_dir: &Path, directory: &Path) -> Option<PathBuf> {
    let list = |directory: &Path| {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect::<Vec<_>>()
    };
    let clusters = list(directory)
        .into_iter()
        .flat_map(|version| list(&version));
    let mut files = clusters.map(|cluster| cluster.join("postgresql.conf"));
    let real = |path: &Path| path.canonicalize().ok();
    files.find(|file| {
        let settings = read_conf(file).unwrap_or_default();
        let named = settings
            .iter()
            .rfind(|given| given.name == "data_directory");
        named.is_some_and(|given| real(Path::new(&given.value)) == real(data_dir))
    })
}

/// Short options and their equivalent settings (manual, "postgres").
const SHORT_OPTIONS: [(&str, &str); 6] = [
    ("B", "shared_buffers"),
    ("D", "data_directory"),
    ("N", "max_connections"),
    ("h", "listen_addresses"),
    ("k", "unix_socket_directories"),
    ("p", "port"),
];

/// Reads the settings of the command line. They override every file.
pub fn read_opts(data_dir: &Path) -> Result<Vec<ConfEntry>, FileError> {
    let text = read_if_present(&data_dir.join("postmaster.opts"))?;
    Ok(settings(&split_arguments(&text.unwrap_or_default())))
}

/// PostgreSQL puts each argument into quotes, and escapes nothing in it.
fn split_arguments(text: &str) -> Vec<&str> {
    let (_, rest) = text.trim_end().split_once(" \"").unwrap_or_default();
    let rest = rest.strip_suffix('"').unwrap_or(rest);
    rest.split("\" \"")
        .filter(|word| !word.is_empty())
        .collect()
}

fn settings(words: &[&str]) -> Vec<ConfEntry> {
    let mut settings = Vec::new();
    let mut add = |name: &str, value: &str| {
        settings.push(ConfEntry {
            name: name.replace('-', "_").to_ascii_lowercase(),
            value: value.to_owned(),
            file: None,
        });
    };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if let Some((name, value)) = word.strip_prefix("--").and_then(|w| w.split_once('=')) {
            add(name, value);
            continue;
        }
        let Some((letter, attached)) = word.strip_prefix('-').and_then(|w| w.split_at_checked(1))
        else {
            continue;
        };
        let known = SHORT_OPTIONS.iter().find(|(known, _)| *known == letter);
        if known.is_none() && letter != "c" {
            continue;
        }
        let value = match attached {
            "" => words.next().copied().unwrap_or_default(),
            attached => attached,
        };
        match known {
            Some((_, name)) => add(name, value),
            None => {
                let (name, value) = value.split_once('=').unwrap_or((value, "on"));
                add(name, value);
            }
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_file_of_the_server_is_found_also_after_it_was_replaced() {
        let root = tempfile::tempdir().unwrap();
        let (data, etc) = (root.path().join("data"), root.path().join("etc"));
        fs::create_dir_all(etc.join("15/main")).unwrap();
        fs::create_dir(&data).unwrap();
        let theirs = etc.join("15/main/postgresql.conf");
        fs::write(&theirs, format!("data_directory = '{}'", data.display())).unwrap();
        assert_eq!(debian_conf(&data, &etc), Some(theirs.clone()));
        assert_eq!(debian_conf(&etc, &etc), None);
        assert_eq!(find_config_file(&data), None);

        let own = data.join("postgresql.conf");
        fs::write(&own, "port = 1").unwrap();
        assert_eq!(find_config_file(&data), Some(own.clone()));
        fs::write(&own, format!("{GENERATED_HEADER}\n")).unwrap();
        assert_eq!(find_config_file(&data), None);
        let opts = format!("postgres \"-c\" \"config_file={}\"\n", theirs.display());
        fs::write(data.join("postmaster.opts"), opts).unwrap();
        assert_eq!(find_config_file(&data), Some(theirs));
        let before = data.join("postgresql.conf.before-pgha");
        fs::write(&before, "port = 1").unwrap();
        assert_eq!(find_config_file(&data), Some(before));
        // After a rollback to plain PostgreSQL, the owner wrote a new file.
        fs::remove_file(data.join("postmaster.opts")).unwrap();
        fs::write(&own, "port = 2").unwrap();
        assert_eq!(find_config_file(&data), Some(own));
    }

    fn read(text: &str) -> Vec<(String, String)> {
        let settings = settings(&split_arguments(text)).into_iter();
        settings.map(|given| (given.name, given.value)).collect()
    }

    #[test]
    fn parses_debian_patroni_and_manual_command_lines() {
        let has = |text: &str, wanted: &[(&str, &str)]| {
            let found = read(text);
            for (name, value) in wanted {
                let pair = ((*name).to_owned(), (*value).to_owned());
                assert!(found.contains(&pair), "{name} in {found:?}");
            }
            assert_eq!(found.len(), wanted.len(), "{found:?}");
        };
        has(
            "/usr/lib/postgresql/15/bin/postgres \"-D\" \"/var/lib/postgresql/15/main\" \"-c\" \
             \"config_file=/etc/postgresql/15/main/postgresql.conf\"\n",
            &[
                ("data_directory", "/var/lib/postgresql/15/main"),
                ("config_file", "/etc/postgresql/15/main/postgresql.conf"),
            ],
        );
        has(
            "postgres \"-D\" \"/data\" \"--config_file=/data/postgresql.conf\" \"--port=5432\" \
             \"--cluster-name=a b\"\n",
            &[
                ("data_directory", "/data"),
                ("config_file", "/data/postgresql.conf"),
                ("port", "5432"),
                ("cluster_name", "a b"),
            ],
        );
        has(
            "/bin/postgres \"-p\" \"23010\" \"-k/tmp\" \"-F\" \"-cfsync=off\"",
            &[
                ("port", "23010"),
                ("unix_socket_directories", "/tmp"),
                ("fsync", "off"),
            ],
        );
        has("/bin/postgres\n", &[]);
        has("", &[]);
    }
}
