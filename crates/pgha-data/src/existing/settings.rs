//! Maps the settings of an adopted server to their place under pgha.

use std::collections::BTreeMap;

use pgha_core::settings::waits_for_replicas;

use super::{ConfEntry, StoredSlot};
use crate::config::{
    ParameterTrust, QuoteError, RESTORE_COMMAND, SettingOwnership, UserParameters, quote_setting,
    setting_ownership,
};

/// Settings that pgha enforces, with their values. The operator is warned if the server had
/// different ones.
const REPORTED_OVERRIDES: [(&str, &str); 6] = [
    ("archive_cleanup_command", ""),
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("hot_standby", "on"),
    ("recovery_min_apply_delay", "0"),
    ("synchronous_standby_names", ""),
];
/// A server with one of these already had automatic failover.
const FAILOVER_LIBRARIES: [&str; 2] = ["repmgr", "pgautofailover"];
/// `ALTER SYSTEM` writes to this file, which stays as it is.
const AUTO_CONF: &str = "postgresql.auto.conf";
/// The parameter that limits the WAL retained by a slot, followed by pgha's default.
pub(super) const SLOT_LIMIT: &str = "max_slot_wal_keep_size";
const SLOT_LIMIT_BYTES: u64 = 16 << 30;

/// A setting that changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedSetting {
    /// Its name.
    pub name: String,
    /// Its value before adoption.
    pub was: String,
    /// Its value under pgha.
    pub now: String,
}

/// The settings of an adopted server, grouped by where they will be stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdoptedSettings {
    /// For the `postgresql.conf` of the data directory.
    pub local: BTreeMap<String, String>,
    /// For the cluster settings, because pgha would override them in any file. Keys are PostgreSQL
    /// parameters or pgha settings.
    pub cluster: BTreeMap<String, String>,
    /// The settings that cannot be kept.
    pub changed: Vec<ChangedSetting>,
}

impl AdoptedSettings {
    /// Classifies the settings from the files and the command line. The last occurrence of a name
    /// wins.
    pub fn classify(given: &[ConfEntry]) -> Self {
        let in_force: BTreeMap<&str, &ConfEntry> = given
            .iter()
            .map(|given| (given.name.as_str(), given))
            .collect();
        let mut adopted = Self::default();
        let value = |name: &str| in_force.get(name).map_or("", |it| it.value.as_str());
        let has_failover = |it: &str| value("shared_preload_libraries").contains(it);
        // `synchronous_standby_names` overrides this below.
        if !waits_for_replicas(value("synchronous_commit"))
            || FAILOVER_LIBRARIES.into_iter().any(has_failover)
        {
            adopted.stay_asynchronous();
        }
        for (name, given) in in_force {
            let stays = given
                .file
                .as_ref()
                .is_some_and(|file| file.ends_with(AUTO_CONF));
            match setting_ownership(name) {
                _ if name.starts_with("include") => {}
                // pgha's include overrides it, and pgha reads it from here.
                _ if name == RESTORE_COMMAND => {
                    adopted.local.insert(name.to_owned(), given.value.clone());
                }
                SettingOwnership::Unmanaged if stays => {}
                SettingOwnership::Unmanaged => {
                    drop(adopted.local.insert(name.to_owned(), given.value.clone()));
                }
                SettingOwnership::Tuned(pgha_value) => {
                    adopted.add_tuned(name, &given.value, &pgha_value);
                }
                SettingOwnership::Owned => adopted.add_owned(name, &given.value),
            }
        }
        adopted
    }

    /// Keeps a server without synchronous standbys asynchronous. Others become synchronous.
    pub(super) fn stay_asynchronous(&mut self) {
        let mode = self.cluster.entry("sync.mode".to_owned());
        mode.or_insert_with(|| "async".to_owned());
    }

    fn add_tuned(&mut self, name: &str, value: &str, pgha_value: &str) {
        // Names of version 9.5 and before, which PostgreSQL still takes.
        let is_old_name = name == "wal_level" && ["archive", "hot_standby"].contains(&value);
        if value == pgha_value || is_old_name {
            return;
        }
        let asked = [(name.to_owned(), value.to_owned())].into();
        if UserParameters::parse(&asked, ParameterTrust::DataOnly).is_ok() {
            self.cluster.extend(asked);
        } else {
            self.record_change(name, value, pgha_value);
        }
    }

    fn add_owned(&mut self, name: &str, value: &str) {
        if name == "synchronous_standby_names"
            && let Some(count) = synchronous_standby_count(value)
        {
            self.cluster
                .insert("sync.mode".to_owned(), "sync".to_owned());
            if count != 1 {
                self.cluster
                    .insert("sync.count".to_owned(), count.to_string());
            }
            return;
        }
        let reported = REPORTED_OVERRIDES.iter().find(|(known, _)| *known == name);
        if let Some((_, pgha_value)) = reported.filter(|(_, pgha_value)| *pgha_value != value) {
            self.record_change(name, value, pgha_value);
        }
    }

    fn record_change(&mut self, name: &str, was: &str, now: &str) {
        self.changed.push(ChangedSetting {
            name: name.to_owned(),
            was: was.to_owned(),
            now: now.to_owned(),
        });
    }

    /// Lifts pgha's limit on slot WAL retention if a slot already exceeds it. PostgreSQL would
    /// otherwise invalidate that slot at its first checkpoint.
    pub fn protect_lagging_slots(&mut self, slots: &[StoredSlot], end: pgha_core::Lsn) {
        let held_back = slots.iter().filter_map(|slot| slot.restart_lsn);
        let most = held_back.map(|restart| restart.bytes_behind(end)).max();
        if most.is_some_and(|bytes| bytes >= SLOT_LIMIT_BYTES) {
            let unlimited = || "-1".to_owned();
            self.cluster
                .entry(SLOT_LIMIT.to_owned())
                .or_insert_with(unlimited);
        }
    }

    /// Renders `postgresql.conf` with `comment` as its header.
    pub fn render_conf(&self, comment: &str) -> Result<String, QuoteError> {
        let mut text = format!("# {comment}\n");
        for (name, value) in &self.local {
            text.push_str(&format!("{name} = {}\n", quote_setting(value)?));
        }
        Ok(text)
    }
}

/// How many standbys a commit waits for by `synchronous_standby_names` (manual, 20.6.2 "Primary
/// Server").
pub fn synchronous_standby_count(names: &str) -> Option<u32> {
    let names = names.trim().to_ascii_lowercase();
    if names.is_empty() {
        return None;
    }
    let words = names
        .split(['(', ' ', '\t'])
        .filter(|word| !word.is_empty());
    let mut words = words.skip_while(|word| ["any", "first"].contains(word));
    let count = words.next().and_then(|word| word.parse().ok());
    // Without parentheses, a number is the name of a standby.
    Some(count.filter(|_| names.contains('(')).unwrap_or(1))
}

#[cfg(test)]
mod tests {
    use pgha_core::Lsn;

    use super::*;

    fn given(name: &str, value: &str, file: Option<&str>) -> ConfEntry {
        ConfEntry {
            name: name.to_owned(),
            value: value.to_owned(),
            file: file.map(Into::into),
        }
    }

    #[test]
    fn classifies_settings() {
        let conf = Some("/etc/postgresql.conf");
        let adopted = AdoptedSettings::classify(&[
            given("port", "5433", conf),
            given("work_mem", "4MB", conf),
            given("work_mem", "8MB", conf),
            given("shared_preload_libraries", "pg_stat_statements", conf),
            given("wal_level", "logical", conf),
            given("max_wal_senders", "5", conf),
            given("wal_keep_size", "1GB", None),
            given("fsync", "off", conf),
            given("full_page_writes", "on", conf),
            given("synchronous_standby_names", "*", conf),
            given(
                "statement_timeout",
                "1min",
                Some("/data/postgresql.auto.conf"),
            ),
            given("data_directory", "/data", conf),
        ]);
        let pairs = |map: &BTreeMap<String, String>| {
            let pairs = map.iter().map(|(name, value)| format!("{name}={value}"));
            pairs.collect::<Vec<_>>()
        };
        assert_eq!(
            pairs(&adopted.local),
            [
                "shared_preload_libraries=pg_stat_statements",
                "work_mem=8MB"
            ]
        );
        assert_eq!(
            pairs(&adopted.cluster),
            ["sync.mode=sync", "wal_keep_size=1GB", "wal_level=logical"]
        );
        let changed = adopted
            .changed
            .iter()
            .map(|c| (c.name.as_str(), c.now.as_str()));
        assert_eq!(
            changed.collect::<Vec<_>>(),
            [("fsync", "on"), ("max_wal_senders", "10")]
        );
        let text = adopted.render_conf("why").unwrap();
        assert!(text.starts_with("# why\nshared_preload"), "{text}");
    }

    #[test]
    fn parses_synchronous_standby_count() {
        for (names, count) in [
            ("", None),
            ("*", Some(1)),
            ("s1, s2", Some(1)),
            ("2 (s1, s2, s3)", Some(2)),
            ("FIRST 2 (s1,s2)", Some(2)),
            ("any 3(a, b, c)", Some(3)),
            ("any", Some(1)),
        ] {
            assert_eq!(synchronous_standby_count(names), count, "{names:?}");
        }
    }

    #[test]
    fn lagging_slot_lifts_wal_limit() {
        let slot = |restart: u64| StoredSlot {
            name: "cdc".to_owned(),
            is_logical: true,
            restart_lsn: Some(Lsn(restart)),
        };
        let end = Lsn(40 << 30);
        let mut adopted = AdoptedSettings::default();
        adopted.protect_lagging_slots(&[slot(30 << 30)], end);
        assert!(adopted.cluster.is_empty());
        adopted.protect_lagging_slots(&[slot(30 << 30), slot(1 << 30)], end);
        assert_eq!(
            adopted.cluster.get(SLOT_LIMIT).map(String::as_str),
            Some("-1")
        );
    }
}
