//! Translates `pg_hba` and `pg_ident`. Only clients that the file's rules admit can log in.

use std::path::Path;

use pgha_core::settings::IDENT_PREFIX;
use pgha_data::config::check_shared_ident;
use pgha_data::existing::{access_lines, read_access, rules_by_address};

use super::merged::DYNAMIC_CONFIG_FILE;
use super::translator::Translator;

const HBA: &str = "postgresql.pg_hba";
const IDENT: &str = "postgresql.pg_ident";
/// Patroni adds these to what `initdb` writes, where nothing else gives rules.
const BOOTSTRAP_HBA: &str = "bootstrap.pg_hba";

pub(super) fn translate(file: &mut Translator) {
    let first = file.texts(BOOTSTRAP_HBA).filter(|_| !is_bootstrapped(file));
    let hba = lines(file, HBA, "postgresql.parameters.hba_file", first);
    refuse_per_role_rules(file, HBA, &hba);
    let ident = lines(file, IDENT, "postgresql.parameters.ident_file", None);
    refuse_per_role_rules(file, IDENT, &ident);

    for (line, why) in rules_by_address(&hba).dropped() {
        let hint = "replace it with equivalent lines or firewall rules";
        file.refuse(HBA, format!("`{line}` is not supported: {why}; {hint}"));
    }
    if !hba.is_empty() {
        file.set_key_items("postgres.server_hba", hba);
    }
    for (index, line) in ident.iter().enumerate() {
        match check_shared_ident(line) {
            Ok(()) => file.set_initial(IDENT, &format!("{IDENT_PREFIX}{:03}", index + 1), line),
            Err(why) => file.refuse(IDENT, format!("invalid line `{line}`: {why}")),
        }
    }
}

/// Returns true if Patroni has run this data. Its `pg_hba.conf` is adopted then, and may have been
/// tightened since the bootstrap.
fn is_bootstrapped(file: &mut Translator) -> bool {
    file.key_value("postgres.data_dir").is_some_and(|data_dir| {
        let config_dir = file.text("postgresql.config_dir");
        let rules = Path::new(config_dir.as_ref().unwrap_or(&data_dir)).join("pg_hba.conf");
        Path::new(&data_dir).join(DYNAMIC_CONFIG_FILE).exists() && rules.exists()
    })
}

/// Returns the lines of a custom HBA or ident file if one is set, since Patroni then ignores the
/// inline ones; otherwise the inline lines.
fn lines(file: &mut Translator, key: &str, named: &str, first: Option<Vec<String>>) -> Vec<String> {
    let given = file
        .texts(key)
        .filter(|lines| !lines.is_empty())
        .or(first)
        .unwrap_or_default();
    let Some(path) = file.text(named) else {
        return access_lines(&given.join("\n"));
    };
    let data_dir = file.key_value("postgres.data_dir").unwrap_or_default();
    let path = Path::new(&data_dir).join(path);
    let usual = key.rsplit('.').next().unwrap_or_default();
    if path == Path::new(&data_dir).join(format!("{usual}.conf")) {
        return access_lines(&given.join("\n"));
    }
    let why = match read_access(&path) {
        // PostgreSQL does not start with such a file, whereas pgha without rules would admit anyone
        // with a password.
        Ok(lines) if lines.is_empty() && key == HBA => format!("{path:?} has no rules"),
        Ok(lines) => return lines,
        Err(error) => format!("could not read file: {error}"),
    };
    file.refuse(named, why);
    Vec::new()
}

/// Rejects rules that differ between primary and replicas, which Patroni allows.
fn refuse_per_role_rules(file: &mut Translator, key: &str, lines: &[String]) {
    for role in ["primary", "replica", "standby_leader"] {
        let key = format!("{key}_{role}");
        let of_role = file.texts(&key);
        if of_role.is_some_and(|of_role| access_lines(&of_role.join("\n")) != lines) {
            let hint = "all members use the same rules: merge them into one list";
            file.refuse(&key, hint);
        }
    }
}
