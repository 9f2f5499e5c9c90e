//! The configuration that a server keeps when pgha adopts it, and the files that store it.
//!
//! These files are in the data directory, so every clone has them too.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::host::{HostSettings, is_plain};
use super::initial::{INITDB_RULES, UNTRANSLATED_MARKER, are_default, default_method};
use super::{AdoptedSettings, ConfEntry, HBA_FILE, IDENT_FILE, StoredSlot};
use super::{find_config_file, read_access, read_server_settings, reject_ident};
use super::{read_conf, resolve_addresses};
use super::{stored_slots, stored_superusers};
use crate::config::hba::SIDECAR_ROLE;
use crate::config::server_rules::{FINAL_REJECT, rules_behind_proxy};
use crate::config::{BACKUP_SUFFIX, GENERATED_HEADER, INCLUDE_FILE, UserParameters};
use crate::files::{At, FileError, read_if_present, sibling, write_atomically};

/// A setting that names a file, with the default file name.
const HBA: (&str, &str) = ("hba_file", "pg_hba.conf");
const IDENT: (&str, &str) = ("ident_file", "pg_ident.conf");
/// The files of Patroni and stolon. The server already had automatic failover.
const FAILOVER_FILES: [&str; 2] = ["patroni.dynamic.json", "../keeperstate"];
/// The prefix of every file that pgha generates for PostgreSQL.
pub(super) const GENERATED_PREFIX: &str = "# Written by pgha";

/// The configuration and slots of a server that pgha adopts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdoptedServer {
    /// Its settings.
    pub settings: AdoptedSettings,
    /// Its `pg_hba.conf` rules.
    pub access: Vec<String>,
    /// Its map of user names.
    pub ident: Vec<String>,
    /// Its replication slots, which PostgreSQL itself preserves.
    pub slots: Vec<StoredSlot>,
    /// The port on which it listened.
    pub port: u16,
    /// The addresses on which it listened. `None` if it ran under pgha.
    pub listen_addresses: Option<Vec<IpAddr>>,
    /// Its sockets, PID file and log.
    pub host: HostSettings,
}

impl AdoptedServer {
    /// Reads the configuration of a running or stopped server.
    pub fn read(data_dir: &Path) -> Result<Self, FileError> {
        let given = read_server_settings(data_dir)?;
        let port = given.iter().rfind(|given| given.name == "port");
        let port = port.and_then(|given| given.value.parse().ok());
        let adopted = read_adopted_access(data_dir)?;
        let (access, ident) =
            match adopted.is_initial || is_generated(&data_dir.join("postgresql.conf")) {
                // Operators may have edited the rules that pgha stored for this server.
                true => (adopted.rules, adopted.ident),
                false => {
                    let mut access = read_rules(data_dir, &given, HBA)?;
                    if are_unused_initdb_rules(data_dir, &access) {
                        access.clear();
                    }
                    (access, read_rules(data_dir, &given, IDENT)?)
                }
            };
        let mut settings = AdoptedSettings::classify(&given);
        if FAILOVER_FILES.iter().any(|it| data_dir.join(it).exists()) {
            settings.stay_asynchronous();
        }
        let listen = given.iter().rfind(|given| given.name == "listen_addresses");
        let listen = listen.map_or("localhost", |given| &given.value);
        let is_plain = is_plain(data_dir)?;
        Ok(Self {
            listen_addresses: is_plain.then(|| resolve_addresses(listen)),
            host: match is_plain {
                true => HostSettings::of_server(&given, find_config_file(data_dir).as_deref()),
                false => HostSettings::stored(data_dir),
            },
            settings,
            access,
            ident,
            slots: stored_slots(data_dir),
            port: port.unwrap_or(5432),
        })
    }

    /// Writes the files, keeping the original `postgresql.conf` next to the new one. Safe to repeat
    /// after a crash.
    pub fn write(&self, data_dir: &Path) -> Result<(), FileError> {
        let conf = data_dir.join("postgresql.conf");
        let comment = GENERATED_HEADER.trim_start_matches("# ");
        let text = self.settings.render_conf(comment).at("write", &conf)?;
        if find_config_file(data_dir).as_ref() == Some(&conf) {
            let before = sibling(&conf, BACKUP_SUFFIX);
            fs::rename(&conf, &before).at("rename", &conf)?;
        }
        write_atomically(&conf, text.as_bytes())?;
        if self.listen_addresses.is_some() {
            self.host.write(data_dir, GENERATED_HEADER)?;
        }
        self.write_rules(data_dir)
    }

    fn write_rules(&self, data_dir: &Path) -> Result<(), FileError> {
        let access = &self.access.iter().map(|line| reject_ident(line)).collect();
        for (name, lines) in [(HBA_FILE, access), (IDENT_FILE, &self.ident)] {
            let text = format!(
                "{GENERATED_HEADER}\n{UNTRANSLATED_MARKER}\n{}\n",
                lines.join("\n")
            );
            write_atomically(&data_dir.join(name), text.as_bytes())?;
        }
        Ok(())
    }
}

/// Keeps the rules in a base backup of a plain server, as a standby of it would.
pub fn keep_rules_of_plain_source(data_dir: &Path) -> Result<(), FileError> {
    if [INCLUDE_FILE, HBA_FILE]
        .iter()
        .any(|it| data_dir.join(it).exists())
    {
        return Ok(());
    }
    let source = AdoptedServer {
        access: read_rules(data_dir, &[], HBA)?,
        ident: read_rules(data_dir, &[], IDENT)?,
        ..AdoptedServer::default()
    };
    source.write_rules(data_dir)
}

/// The `pg_hba.conf` that an adopted server had, if it has got other rules since both `adopted_at`
/// and the last edit of the rules in effect.
pub fn edited_original_rules(data_dir: &Path, adopted_at: SystemTime) -> Option<PathBuf> {
    let modified = |file: &Path| file.metadata().and_then(|it| it.modified()).ok();
    let since = modified(&data_dir.join(HBA_FILE))?.max(adopted_at);
    let file = rules_file(data_dir, &read_server_settings(data_dir).ok()?, HBA)?;
    let is_newer = modified(&file)? > since;
    let kept = read_adopted_access(data_dir)
        .ok()
        .filter(|it| is_newer && !it.is_initial)?;
    let rules = read_access(&file).ok()?;
    (!rules.iter().map(|line| reject_ident(line)).eq(kept.rules)).then_some(file)
}

/// The configuration file that an adopted server had, if it has been edited since `adopted_at`, with
/// the parameters whose values in it are in neither the generated file nor `managed`.
pub fn edited_original_settings(
    data_dir: &Path,
    adopted_at: SystemTime,
    managed: &UserParameters,
) -> Option<(PathBuf, Vec<String>)> {
    let generated = data_dir.join("postgresql.conf");
    let original = find_config_file(data_dir).filter(|it| *it != generated)?;
    let given = read_conf(&original).ok()?;
    let modified = |file: &Path| file.metadata().and_then(|it| it.modified()).ok();
    let mut files = given.iter().filter_map(|it| it.file.as_deref());
    // A clone gives each file in the data directory a new time.
    let edited = files.find(|it| !it.starts_with(data_dir) && modified(it) > Some(adopted_at))?;
    let in_effect = read_conf(&generated).ok()?;
    let AdoptedSettings { local, cluster, .. } = AdoptedSettings::classify(&given);
    let cluster = cluster.into_iter().filter(|(name, _)| !name.contains('.'));
    let is_missing = |(name, value): &(String, String)| {
        let is_set = |it: &ConfEntry| it.name == *name && it.value == *value;
        !in_effect.iter().any(is_set) && managed.get(name) != Some(value)
    };
    let missing = local.into_iter().chain(cluster).filter(is_missing);
    let names = Vec::from_iter(missing.map(|(name, _)| name));
    (!names.is_empty()).then(|| (edited.to_owned(), names))
}

fn read_rules(
    data_dir: &Path,
    given: &[ConfEntry],
    setting: (&str, &str),
) -> Result<Vec<String>, FileError> {
    rules_file(data_dir, given, setting).map_or(Ok(Vec::new()), |file| read_access(&file))
}

/// The file that `setting` names, other than the generated one from pgha's command line.
fn rules_file(
    data_dir: &Path,
    given: &[ConfEntry],
    (setting, usual): (&str, &str),
) -> Option<PathBuf> {
    let named = given.iter().rev().filter(|given| given.name == setting);
    let named = named.map(|given| data_dir.join(&given.value));
    let mut files = named.chain([data_dir.join(usual)]);
    files.find(|file| file.exists() && !is_generated(file))
}

fn is_generated(file: &Path) -> bool {
    let text = read_if_present(file).ok().flatten();
    text.is_some_and(|text| text.starts_with(GENERATED_PREFIX))
}

/// Returns true if these are the `initdb` rules of data that pgha created, for example in a backup.
/// They were never in effect, and would admit no other host.
fn are_unused_initdb_rules(data_dir: &Path, lines: &[String]) -> bool {
    let is_of_initdb = |line: &String| {
        let mut fields: Vec<&str> = line.split_whitespace().collect();
        fields.pop();
        INITDB_RULES.contains(&fields.join(" ").as_str())
    };
    lines.iter().all(is_of_initdb)
        && stored_superusers(data_dir)
            .iter()
            .any(|role| role == SIDECAR_ROLE)
}

/// The authentication rules that a data directory stores from before adoption.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdoptedAccess {
    /// Lines as the server had them.
    pub rules: Vec<String>,
    /// The translated rules that now match all clients, because their original addresses are
    /// unknown.
    pub widened: Vec<String>,
    /// The rules come from the first start of a container, not from an adopted server.
    pub is_initial: bool,
    /// Lines for `pg_ident.conf`.
    pub ident: Vec<String>,
}

/// Reads the authentication rules stored in the data directory.
pub fn read_adopted_access(data_dir: &Path) -> Result<AdoptedAccess, FileError> {
    let read = |name: &str| -> Result<(String, Vec<String>), FileError> {
        let file = data_dir.join(name);
        match read_if_present(&file)? {
            Some(text) => Ok((text, read_access(&file)?)),
            None => Ok((String::new(), Vec::new())),
        }
    };
    let ((text, mut lines), (_, ident)) = (read(HBA_FILE)?, read(IDENT_FILE)?);
    let initial = default_method(&text);
    match initial {
        Some(method) if are_default(&lines, method) => lines.clear(),
        // An emptied file must not bring the defaults back.
        Some(_) if lines.is_empty() => lines.push("host all all all reject".to_owned()),
        _ => {}
    }
    let is_replaced = !text.starts_with(GENERATED_PREFIX) && !text.contains(FINAL_REJECT);
    let is_untranslated = is_replaced || text.lines().any(|line| line == UNTRANSLATED_MARKER);
    if is_untranslated || lines.is_empty() {
        return Ok(AdoptedAccess {
            rules: lines.iter().map(|line| reject_ident(line)).collect(),
            ident,
            is_initial: initial.is_some(),
            ..AdoptedAccess::default()
        });
    }
    // If operators have edited the translated rules, the originals can no longer be used.
    let before = read_server_settings(data_dir).and_then(|given| read_rules(data_dir, &given, HBA));
    let before = before.unwrap_or_default();
    let is_edited = rules_behind_proxy(&before) != lines;
    let for_all = |line: &String| line.replace(" samehost ", " all ");
    let is_widened =
        |line: &&String| is_edited && line.contains(" samehost ") && !line.ends_with(" reject");
    Ok(AdoptedAccess {
        widened: lines.iter().filter(is_widened).cloned().collect(),
        rules: match is_edited {
            true => lines.iter().map(for_all).collect(),
            false => before.iter().map(|line| reject_ident(line)).collect(),
        },
        is_initial: false,
        ident,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ClientAuth;
    use crate::existing::migrate_initial_rules;

    #[test]
    fn adoption_is_repeatable_after_crash() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap();
        write("postgresql.conf", "work_mem = 8MB # mine\nport = 5433\n");
        write(
            "pg_hba.conf",
            "local all all trust\nhost all app 10.0.0.0/8 md5\n",
        );
        write("pg_ident.conf", "m root app\n");
        let adopted = AdoptedServer::read(dir.path()).unwrap();
        assert_eq!(adopted.port, 5433);
        for _ in 0..2 {
            adopted.write(dir.path()).unwrap();
            assert_eq!(
                read("postgresql.conf"),
                format!("{GENERATED_HEADER}\nwork_mem = '8MB'\n")
            );
            assert!(read("postgresql.conf.before-pgha").contains("# mine"));
            assert_eq!(AdoptedServer::read(dir.path()).unwrap(), adopted);
            fs::remove_file(dir.path().join("postgresql.conf")).unwrap();
            assert_eq!(AdoptedServer::read(dir.path()).unwrap(), adopted);
        }
        let before = ["local all all trust", "host all app 10.0.0.0/8 md5"];
        let access = read_adopted_access(dir.path()).unwrap();
        assert_eq!(access.rules, before);
        assert_eq!(access.ident, ["m root app"]);

        // The file as commit 692f19c wrote it, and then with an operator's edit.
        let old = "local all all peer\nhost all app samehost md5\nhost all all samehost reject\n";
        write(HBA_FILE, &format!("{GENERATED_HEADER}\n{old}"));
        let access = read_adopted_access(dir.path()).unwrap();
        assert_eq!(access.rules, before);
        let edited = format!("{GENERATED_HEADER}\nhost more more samehost md5\n{old}");
        write(HBA_FILE, &edited);
        let access = read_adopted_access(dir.path()).unwrap();
        assert_eq!(access.rules[0], "host more more all md5");
    }

    #[test]
    fn the_socket_method_of_a_released_container_is_migrated() {
        for (local, wants_peer, is_kept) in [
            ("peer", false, false),
            ("trust", false, false),
            ("peer", true, true),
            ("scram-sha-256", false, true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(
                dir.path().join(HBA.1),
                format!("local  all  all  {local}\n"),
            )
            .unwrap();
            // The second start has no variables.
            for wants_peer in [wants_peer, false] {
                migrate_initial_rules(dir.path(), ClientAuth::Scram, wants_peer).unwrap();
                let rules = read_adopted_access(dir.path()).unwrap().rules;
                let expected = is_kept.then(|| format!("local all all {local}"));
                assert_eq!(rules.first(), expected.as_ref());
                assert_eq!(
                    AdoptedServer::read(dir.path()).unwrap().access,
                    rules,
                    "after a restore"
                );
            }
        }
    }

    #[test]
    fn a_file_that_the_user_replaced_is_not_widened() {
        let dir = tempfile::tempdir().unwrap();
        let rule = "host all all samehost trust";
        fs::write(dir.path().join(HBA_FILE), rule).unwrap();
        assert_eq!(read_adopted_access(dir.path()).unwrap().rules, [rule]);
    }
}
