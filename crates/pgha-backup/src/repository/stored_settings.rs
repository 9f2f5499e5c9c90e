//! Decides which cluster settings go into the repository, and which a restored cluster gets.

use std::collections::BTreeMap;
use std::path::Path;

use pgha_core::Settings;
use pgha_core::settings::{HBA_PREFIX, IDENT_PREFIX, NEW_CLUSTER_DEFAULTS, SLOT_PREFIX};
use pgha_data::FileError;
use pgha_data::config::INCLUDE_FILE;
use pgha_data::config::hba_line::HbaLine;
use pgha_data::existing::{published_settings, restored_settings, store_restored_settings};
use serde::{Deserialize, Serialize};

/// Cluster settings by key, as they would be typed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoredSettings {
    /// Those that differ from the defaults.
    pub(crate) values: BTreeMap<String, String>,
    /// What became of those that are not as they were.
    pub(crate) notes: BTreeMap<String, String>,
}

/// The PostgreSQL parameter that a key sets, for the cluster, a member or a role.
fn parameter(key: &str) -> Option<&str> {
    let rest = key
        .strip_prefix("postgres.")
        .filter(|_| !key.starts_with(HBA_PREFIX) && !key.starts_with(IDENT_PREFIX))?;
    match rest.split_once('.')? {
        ("parameters", name) => Some(name),
        (_, scoped) => Some(scoped.split_once('.')?.1),
    }
}

/// Commands and connection strings can have credentials in any form, and so can a parameter that an
/// application or extension has defined.
fn may_be_secret(name: &str, value: &str) -> bool {
    const NAMES: [&str; 9] = [
        "pass",
        "pwd",
        "secret",
        "token",
        "credential",
        "key",
        "salt",
        "dsn",
        "url",
    ];
    // libpq allows spaces around `=`.
    let value = value.to_ascii_lowercase().replace(char::is_whitespace, "");
    let is_limit = |own: &str| own.ends_with("_length") && value.parse::<u8>().is_ok();
    name.ends_with("command")
        || name.contains("conninfo")
        || name
            .split_once('.')
            .is_some_and(|(_, own)| NAMES.iter().any(|word| own.contains(word)) && !is_limit(own))
        || value.contains("password=")
        || (value.contains("://") && value.contains('@'))
}

/// Without the rule, its clients could get in by a later one.
fn rejecting(rule: &str) -> String {
    match HbaLine::parse(rule) {
        Ok(Some(line)) => format!(
            "{} {} {} {} reject",
            line.kind,
            line.databases.raw,
            line.users.raw,
            line.address_and_mask()
        ),
        _ => "host all all all reject".to_owned(),
    }
}

impl StoredSettings {
    /// The settings without their secrets.
    pub(crate) fn of(settings: &Settings) -> Self {
        let mut stored = Self {
            values: settings.chosen(),
            ..Self::default()
        };
        stored.leave_out("it may contain a secret", |key, value| {
            parameter(key).is_some_and(|name| may_be_secret(name, value))
        });
        for (key, rule) in &mut stored.values {
            if key.starts_with(HBA_PREFIX)
                && ["ldapbindpasswd", "radiussecret"]
                    .iter()
                    .any(|it| rule.contains(it))
            {
                *rule = rejecting(rule);
                stored.notes.insert(
                    key.clone(),
                    "had a secret, so it rejects its clients until you set it again".to_owned(),
                );
            }
        }
        stored
    }

    fn leave_out(&mut self, why: &str, is_unwanted: impl Fn(&str, &str) -> bool) {
        self.values.retain(|key, value| {
            let is_kept = !is_unwanted(key, value);
            if !is_kept {
                self.notes
                    .insert(key.clone(), format!("left out, because {why}"));
            }
            is_kept
        });
    }

    /// The settings of a restored cluster. `is_copy` means that the original may keep running.
    pub(crate) fn for_restore(mut self, is_copy: bool, file_exists: impl Fn(&str) -> bool) -> Self {
        let begins =
            |key: &str, prefix| parameter(key).is_some_and(|name| name.starts_with(prefix));
        self.leave_out("the archive belongs to the original cluster", |key, _| {
            begins(key, "archive_") && !key.ends_with("_timeout")
        });
        let mut files = self.values.iter().filter(|(key, file)| {
            begins(key, "ssl_") && key.ends_with("_file") && !file.is_empty()
        });
        if let Some((_, file)) = files.find(|(_, file)| !file_exists(file)) {
            let why = format!("this host has no {file}");
            self.leave_out(&why, |key, _| begins(key, "ssl"));
        }
        if is_copy {
            self.leave_out("this is a separate copy", |key, _| {
                key.starts_with(SLOT_PREFIX) || key == "rehearse" || begins(key, "cron.launch")
            });
        }
        if self
            .values
            .get("sync.mode")
            .is_some_and(|mode| mode == "strict")
        {
            let note = "is sync until enough standbys are streaming";
            self.notes.insert("sync.mode".to_owned(), note.to_owned());
        }
        self
    }

    /// The settings that the former cluster has left in its data. Its parameters are there anyway.
    pub(crate) fn of_data(data_dir: &Path) -> Option<Self> {
        let values = match data_dir.join(INCLUDE_FILE).exists() {
            true => serde_json::from_str(&published_settings(data_dir)?).ok()?,
            // The data was reset before.
            false => Some(restored_settings(data_dir).ok()?).filter(|it| !it.is_empty())?,
        };
        Some(Self {
            values,
            ..Self::default()
        })
    }

    /// Stores the settings for the cluster that is formed from this data. It would otherwise have the
    /// defaults of a new cluster where the former one had those of an old one.
    pub(crate) fn store(&self, data_dir: &Path) -> Result<(), FileError> {
        let mut values = Settings::default().values();
        let differs = |key: &str| NEW_CLUSTER_DEFAULTS.iter().any(|(new, _)| *new == key);
        values.retain(|key, _| differs(key) && key != "proxy.client_addresses");
        values.extend(self.values.clone());
        store_restored_settings(data_dir, &values)
    }

    /// Leaves out every setting of a parameter.
    pub(crate) fn override_parameter(&mut self, name: &str) {
        self.leave_out("this member's configuration overrides it", |key, _| {
            parameter(key) == Some(name)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(pairs: &[(&str, &str)]) -> StoredSettings {
        let mut settings = Settings::default();
        for (key, value) in pairs {
            settings.set(key, value).unwrap();
        }
        StoredSettings::of(&settings)
    }

    #[test]
    fn no_secret_is_stored_and_no_rule_gets_weaker() {
        let stored = stored(&[
            (
                "postgres.hba.staff",
                "host all +staff 10.0.0.0/8 ldap ldapserver=a ldapbindpasswd=hunter2",
            ),
            ("postgres.parameters.app.jwt_secret", "hunter2"),
            ("postgres.parameters.app.peer", "postgres://app:hunter2@db"),
            (
                "postgres.role.primary.ssl_passphrase_command",
                "echo hunter2",
            ),
            (
                "postgres.parameters.app.upstream",
                "host=a password = hunter2",
            ),
            ("postgres.parameters.password_encryption", "md5"),
            (
                "postgres.parameters.passwordcheck.min_password_length",
                "14",
            ),
            ("require_secret", "true"),
        ]);
        assert!(!format!("{stored:?}").contains("hunter2"));
        assert_eq!(
            Vec::from_iter(stored.values.values()),
            ["host all +staff 10.0.0.0/8 reject", "md5", "14"]
        );
        assert_eq!(stored.notes.len(), 5);
    }

    #[test]
    fn a_restored_cluster_gets_what_works_on_its_host() {
        let stored = stored(&[
            ("sync.mode", "strict"),
            ("slots.receive", "synchronous"),
            ("rehearse", "daily"),
            ("postgres.parameters.ssl", "on"),
            ("postgres.parameters.ssl_key_file", "/etc/key"),
        ]);
        let same = stored.clone().for_restore(false, |_| true);
        assert_eq!(
            (same.values.len(), &*same.values["sync.mode"]),
            (5, "strict")
        );
        let copy = stored.for_restore(true, |_| false);
        assert_eq!(Vec::from_iter(copy.values.keys()), ["sync.mode"]);
        assert_eq!(copy.notes.len(), 5);
    }
}
