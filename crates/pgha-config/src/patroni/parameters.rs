//! Translates PostgreSQL parameters.

use std::collections::BTreeMap;

use pgha_core::settings::{PARAMETER_PREFIX, ROLE_PREFIX};
use pgha_data::config::{
    ParameterError, ParameterRefusal, ParameterTrust, RESTORE_COMMAND, UserParameters,
};
use pgha_data::existing::read_conf;
use pgha_input::yaml::Node;

use super::translator::Translator;
use crate::ignored::Severity;

const KEY: &str = "postgresql.parameters";

/// Parameters that PostgreSQL 13 to 19 removed, and would not start with. Patroni drops them
/// automatically.
const REMOVED_PARAMETERS: [&str; 10] = [
    "checkpoint_segments",
    "default_with_oids",
    "escape_string_warning",
    "force_parallel_mode",
    "old_snapshot_threshold",
    "operator_precedence_warning",
    "replacement_sort_tuples",
    "sql_inheritance",
    "stats_temp_directory",
    "vacuum_cleanup_index_scale_factor",
];
/// Parameters that can be ignored: pgha's own value serves the same purpose, or Patroni overrides
/// them too.
const MANAGED_PARAMETERS: [&str; 10] = [
    "archive_cleanup_command",
    "fsync",
    "full_page_writes",
    "hot_standby",
    "listen_addresses",
    "max_replication_slots",
    "max_wal_senders",
    "port",
    "wal_level",
    "wal_log_hints",
];
const SEGMENT_MIB: u64 = 16;

pub(super) fn translate(file: &mut Translator) {
    let mut parameters = read_custom_conf(file);
    parameters.extend(of_section(file, KEY));
    let segments = parameters.remove("wal_keep_segments");
    if let Some(segments) = segments.and_then(|number| number.trim().parse::<u64>().ok()) {
        let kept = format!("{}MB", segments.saturating_mul(SEGMENT_MIB));
        parameters.entry("wal_keep_size".to_owned()).or_insert(kept);
    }
    for name in REMOVED_PARAMETERS {
        if parameters.remove(name).is_some() {
            file.mark_irrelevant(format!("{KEY}.{name}"));
        }
    }
    let is_set = |name| {
        parameters
            .get(name)
            .is_some_and(|value: &String| !value.trim().is_empty())
    };
    let archives = is_set("archive_command") || is_set("archive_library");
    let configured = parameters.remove(RESTORE_COMMAND);
    let restore_command = file
        .text("postgresql.recovery_conf.restore_command")
        .or(configured);
    let mut own =
        Vec::from_iter(restore_command.map(|it| pgha_input::pair::format(RESTORE_COMMAND, &it)));
    for error in remove_rejected(&mut parameters) {
        let key = format!("{KEY}.{}", error.name);
        // Parameters that run commands or load code stay local to each member, as does
        // `archive_mode` with its command.
        if error.why == ParameterRefusal::RunsCode || (archives && error.name == "archive_mode") {
            own.push(pgha_input::pair::format(&error.name, &error.value));
        } else if MANAGED_PARAMETERS.contains(&error.name.as_str()) {
            file.mark_irrelevant(key);
        } else {
            file.report_unsupported(&key, error.why.to_string(), severity(&error));
        }
    }
    if !own.is_empty() {
        file.set_key_items("postgres.parameters", own);
    }
    for (name, value) in &parameters {
        let pgha_key = format!("{PARAMETER_PREFIX}{name}");
        file.set_initial(&format!("{KEY}.{name}"), &pgha_key, value);
    }
    for role in ["primary", "replica"] {
        let patroni_key = format!("{KEY}_{role}");
        for (name, value) in of_section(file, &patroni_key) {
            match UserParameters::from_override(&name, &value) {
                Ok(_) => {
                    file.set_initial(&patroni_key, &format!("{ROLE_PREFIX}{role}.{name}"), &value);
                }
                Err(error) => file.report_unsupported(
                    &format!("{patroni_key}.{name}"),
                    error.why.to_string(),
                    severity(&error),
                ),
            }
        }
    }
}

/// A parameter that restricts access must not be dropped.
fn severity(error: &ParameterError) -> Severity {
    match error.name.as_str() {
        "unix_socket_permissions" if error.value.ends_with("777") => Severity::Minor,
        "superuser_reserved_connections" => Severity::Minor,
        name => Severity::of_name(name),
    }
}

/// Reads `custom_conf`, which replaces `postgresql.base.conf` and has the lowest precedence.
fn read_custom_conf(file: &mut Translator) -> BTreeMap<String, String> {
    const FILE: &str = "postgresql.custom_conf";
    let Some(path) = file.text(FILE) else {
        return BTreeMap::new();
    };
    match read_conf(path.as_ref()) {
        Ok(given) => {
            let given = given.into_iter();
            given.map(|given| (given.name, given.value)).collect()
        }
        Err(error) => {
            file.refuse(FILE, format!("could not read file: {error}"));
            BTreeMap::new()
        }
    }
}

fn of_section(file: &mut Translator, key: &str) -> BTreeMap<String, String> {
    let mapping = |node| match node {
        Node::Map(entries) => Some(Node::flatten(entries)),
        _ => None,
    };
    let Some(entries) = file.take_as(key, "lines such as `work_mem: 8MB`", mapping) else {
        return BTreeMap::new();
    };
    let named = |(name, value): (String, Node)| {
        let value = value.parameter(&name)?;
        Some((name.to_ascii_lowercase(), value))
    };
    entries.into_iter().filter_map(named).collect()
}

/// Removes the parameters that a new cluster rejects, and returns their errors.
fn remove_rejected(parameters: &mut BTreeMap<String, String>) -> Vec<ParameterError> {
    let mut refused = Vec::new();
    while let Err(error) = UserParameters::parse(parameters, ParameterTrust::DataOnly) {
        if parameters.remove(&error.name).is_none() {
            // The error names an unset parameter: the reserved connections exceed its default.
            parameters.retain(|name, _| !name.ends_with("reserved_connections"));
        }
        refused.push(error);
    }
    refused
}
