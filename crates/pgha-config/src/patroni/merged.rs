//! Computes Patroni's effective configuration: variables override the file, which overrides the
//! dynamic configuration.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use pgha_input::yaml::{self, Node};
use pgha_input::{CONFIG_BYTES_MAX, read_text};

use super::translator::{ROLES, put, take};
use crate::resolver::parse_path;

/// Patroni's copy of its dynamic configuration in the data directory. `bootstrap.dcs` holds only
/// the initial values.
pub(super) const DYNAMIC_CONFIG_FILE: &str = "patroni.dynamic.json";
/// Sections whose variables are named after them.
const SECTIONS: [&str; 4] = ["restapi", "ctl", "postgresql", "log"];
/// PostgreSQL parameters that must be equal on all members. Patroni takes them from the dynamic
/// configuration.
const CLUSTER_WIDE_PARAMETERS: [&str; 8] = [
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_replication_slots",
    "max_wal_senders",
    "max_worker_processes",
    "track_commit_timestamp",
    "wal_level",
];
/// Sections with this prefix are merged key by key. Elsewhere the file's value replaces the
/// cluster's.
const MERGED_SECTION_PREFIX: &str = "parameters";

/// Merges the variables and the dynamic configuration into the file; the dynamic `postgresql`
/// section ends up in the top-level one. Also returns why [`DYNAMIC_CONFIG_FILE`] could not be
/// read.
pub(super) fn merged(
    mut file: Node,
    variables: &BTreeMap<String, String>,
) -> (Node, Option<String>) {
    for (variable, value) in variables {
        if let Some(key) = key_of(variable) {
            put(&mut file, &key, Node::Text(value.clone()));
        }
    }
    let mut bootstrap = take(&mut file, "bootstrap").unwrap_or(Node::Map(Vec::new()));
    let bootstrap_dcs = take(&mut bootstrap, "dcs").unwrap_or(Node::Map(Vec::new()));
    let (mut dynamic, unreadable) = match read_dynamic_config(&mut file) {
        Some(Ok(dynamic)) => (dynamic, None),
        other => (bootstrap_dcs, other.and_then(Result::err)),
    };
    let own = take(&mut file, "postgresql").unwrap_or(Node::Map(Vec::new()));
    let shared = take(&mut dynamic, "postgresql").unwrap_or(Node::Map(Vec::new()));
    put(&mut file, "postgresql", overlay(own, shared));
    put(&mut bootstrap, "dcs", dynamic);
    put(&mut file, "bootstrap", bootstrap);
    (file, unreadable)
}

/// Reads the last dynamic configuration, if Patroni managed this data directory.
fn read_dynamic_config(file: &mut Node) -> Option<Result<Node, String>> {
    let data_dir = take(file, "postgresql.data_dir")?.typed()?;
    put(file, "postgresql.data_dir", Node::Text(data_dir.clone()));
    let dynamic = match read_text(
        &parse_path(&data_dir).ok()?.join(DYNAMIC_CONFIG_FILE),
        CONFIG_BYTES_MAX,
    ) {
        Ok(text) => yaml::parse(&text),
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        Err(error) => Err(error.to_string()),
    };
    Some(dynamic.and_then(|node| match node {
        Node::Map(_) => Ok(node),
        _ => Err("not a JSON object".to_owned()),
    }))
}

/// `PATRONI_POSTGRESQL_DATA_DIR` is `postgresql.data_dir`.
fn key_of(variable: &str) -> Option<String> {
    let name = variable.to_ascii_lowercase();
    if ["name", "scope", "namespace"].contains(&name.as_str()) {
        return Some(name);
    }
    let (section, key) = name.split_once('_')?;
    // Kubernetes sets these for a service named, for example, patroni-replication.
    if key.starts_with("service_") || key.starts_with("port") {
        return None;
    }
    let is_login = ["username", "password"].contains(&key);
    if ROLES.contains(&section) {
        return Some(format!("postgresql.authentication.{section}.{key}"));
    }
    if !SECTIONS.contains(&section) {
        return None;
    }
    Some(match key.strip_prefix("bin_") {
        Some(binary) if section == "postgresql" && binary != "dir" => {
            format!("postgresql.bin_name.{binary}")
        }
        _ if is_login => format!("{section}.authentication.{key}"),
        _ => format!("{section}.{key}"),
    })
}

/// Merges two mappings. `own` wins if both have an entry.
fn overlay(own: Node, shared: Node) -> Node {
    let (own, mut all) = match (own, shared) {
        (Node::Map(own), Node::Map(shared)) => (own, BTreeMap::from_iter(shared)),
        // The malformed one is reported later.
        (Node::Map(_), malformed) | (malformed, _) => return malformed,
    };
    for (name, value) in own {
        let value = match all.remove(&name) {
            Some(shared @ Node::Map(_)) if name.starts_with(MERGED_SECTION_PREFIX) => {
                let own = Node::Map(Vec::new());
                overlay(if value == Node::Null { own } else { value }, shared)
            }
            // Slots are used by all members or by none.
            Some(shared)
                if name == "use_slots"
                    || CLUSTER_WIDE_PARAMETERS.contains(&name.as_str())
                    || value == Node::Null =>
            {
                shared
            }
            _ => value,
        };
        all.insert(name, value);
    }
    Node::Map(all.into_iter().collect())
}
