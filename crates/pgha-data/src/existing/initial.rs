//! The authentication rules of a database that was created in a container.
//!
//! With the official image, `initdb --auth` and init scripts edit `pg_hba.conf`. pgha generates
//! that file, so it stores their result in the data directory, where replicas, backups and later
//! starts find it.

use std::fs;
use std::path::Path;

use super::{HBA_FILE, IDENT_FILE, access_lines, read_access, reject_ident};
use crate::config::{ClientAuth, lint_hba};
use crate::files::{At as _, FileError, read_if_present, write_atomically};

/// Releases up to 0.2.0 translated the rules for clients with unknown addresses, and did not write
/// this line.
pub(super) const UNTRANSLATED_MARKER: &str = "# The lines are those that the server had.";
/// Marks the stored rules, and is followed by the method that unchanged `host` lines have.
const HEADER: &str = "# Rules of the first start. Default method: ";
/// The lines that `initdb` writes, each without its method.
pub(super) const INITDB_RULES: [&str; 6] = [
    "local all all",
    "host all all 127.0.0.1/32",
    "host all all ::1/128",
    "local replication all",
    "host replication all 127.0.0.1/32",
    "host replication all ::1/128",
];
const ALL_HOSTS: &str = "host all all all";
const PG_HBA: &str = "pg_hba.conf";

fn default_rules(local: &str, host: ClientAuth) -> Vec<String> {
    let rule = |line: &str| match line.starts_with("local") {
        true => format!("{line} {local}"),
        false => format!("{line} {host}"),
    };
    INITDB_RULES
        .into_iter()
        .chain([ALL_HOSTS])
        .map(rule)
        .collect()
}

fn normalized(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the default method if `text` is a file that this module wrote.
pub(super) fn default_method(text: &str) -> Option<ClientAuth> {
    let method = text.lines().find_map(|line| line.strip_prefix(HEADER));
    method?.trim().to_ascii_lowercase().parse().ok()
}

/// Returns true if nothing has changed the rules. The member's configuration then decides.
pub(super) fn are_default(rules: &[String], method: ClientAuth) -> bool {
    let defaults = default_rules("trust", method);
    // With `md5`, the loopback lines of `initdb` have `scram-sha-256`.
    let is_default = |(line, default): (&String, &String)| {
        let line = normalized(line);
        line == *default
            || !line.starts_with(ALL_HOSTS) && line.replace("scram-sha-256", "md5") == *default
    };
    rules.len() == defaults.len() && rules.iter().zip(&defaults).all(is_default)
}

/// Appends the rule for remote clients to the `pg_hba.conf` of `initdb`, where init scripts expect
/// it.
pub fn append_host_rule(data_dir: &Path, method: ClientAuth) -> Result<(), FileError> {
    let file = data_dir.join(PG_HBA);
    let text = fs::read_to_string(&file).at("read", &file)?;
    write_atomically(
        &file,
        format!("{text}{ALL_HOSTS} {}\n", host_method(&text, method)).as_bytes(),
    )
}

/// After `--auth=md5` the superuser may have an MD5 password, which `scram-sha-256` would reject.
fn host_method(pg_hba: &str, method: ClientAuth) -> ClientAuth {
    match access_lines(pg_hba)
        .iter()
        .any(|line| line.ends_with("md5"))
    {
        true => method.max(ClientAuth::Md5),
        false => method,
    }
}

/// Stores `pg_hba.conf` and `pg_ident.conf` as the init scripts left them. Fails on a rule that
/// pgha cannot apply.
pub fn store_initial_rules(data_dir: &Path, method: ClientAuth) -> Result<(), FileError> {
    let file = data_dir.join(PG_HBA);
    let rules = read_access(&file)?;
    let applied: Vec<String> = rules.iter().map(|line| reject_ident(line)).collect();
    lint_hba(&applied).at("use", &file)?;
    let maps = read_access(&data_dir.join("pg_ident.conf"))?.join("\n") + "\n";
    write_atomically(&data_dir.join(IDENT_FILE), maps.as_bytes())?;
    store(data_dir, &rules, method)
}

/// Stores the rules for data of a release up to 0.3.0, which ignored `--auth-local`. Those releases
/// passed `peer` to `initdb` by default, so that method only counts with `wants_peer`.
pub fn migrate_initial_rules(
    data_dir: &Path,
    method: ClientAuth,
    wants_peer: bool,
) -> Result<(), FileError> {
    let read = |name| read_if_present(&data_dir.join(name)).map(Option::unwrap_or_default);
    let stored = read(HBA_FILE)?;
    if default_method(&stored).is_some() || !access_lines(&stored).is_empty() {
        return Ok(());
    }
    let pg_hba = read(PG_HBA)?;
    let local = access_lines(&pg_hba).iter().find_map(|line| {
        let line = normalized(line);
        line.strip_prefix("local all all ").map(str::to_owned)
    });
    let rules = match local.filter(|local| local != "trust" && (local != "peer" || wants_peer)) {
        None => default_rules("trust", method),
        Some(local) => {
            let host = host_method(&pg_hba, method);
            let mut rules = default_rules(&local, host);
            // Those releases accepted replication clients.
            rules.push(format!(
                "host replication all all {}",
                host.require_password()
            ));
            rules
        }
    };
    store(data_dir, &rules, method)
}

fn store(data_dir: &Path, rules: &[String], method: ClientAuth) -> Result<(), FileError> {
    // In upper case, a `sed` that replaces the method in the rules leaves the header alone.
    let method = method.to_string().to_ascii_uppercase();
    let text = format!(
        "{HEADER}{method}\n{UNTRANSLATED_MARKER}\n{}\n",
        rules.join("\n")
    );
    write_atomically(&data_dir.join(HBA_FILE), text.as_bytes())
}
