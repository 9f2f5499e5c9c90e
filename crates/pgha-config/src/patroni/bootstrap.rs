//! Translates Patroni's bootstrap, replica creation and callbacks.

use std::path::Path;

use pgha_input::yaml::Node;

use super::translator::Translator;
use crate::ignored::{CLUSTER_AUTH_KEYS, Severity};
use crate::postgres::parse_args;

const REMOVE_HINT: &str = "then remove this key from the file";

pub(super) fn translate(file: &mut Translator) {
    initdb(file);
    bootstrap_method(file);
    replica_methods(file);
    translate_callbacks_and_binaries(file);
}

/// Translates the `initdb` options, a list of names with optional values.
fn initdb(file: &mut Translator) {
    let mut options = Vec::new();
    for key in ["bootstrap.initdb", "postgresql.initdb_parameters"] {
        options.extend(file.take(key).map(arguments).unwrap_or_default());
    }
    let joined = shlex::try_join(options.iter().map(String::as_str)).unwrap_or_default();
    match parse_args(&joined) {
        Ok(arguments) if arguments.is_empty() => {}
        Ok(_) => file.set_key("initdb.args", joined),
        Err(why) => file.refuse("bootstrap.initdb", why),
    }
}

fn arguments(node: Node) -> Vec<String> {
    match node {
        Node::List(nodes) => nodes.into_iter().flat_map(arguments).collect(),
        Node::Map(entries) => {
            let argument = |(name, value): (String, Node)| match value.typed() {
                Some(value) => format!("--{name}={value}"),
                None => format!("--{name}"),
            };
            entries.into_iter().map(argument).collect()
        }
        node => {
            let name = node.typed().unwrap_or_default();
            let dashes = if name.starts_with('-') { "" } else { "--" };
            vec![format!("{dashes}{name}")]
        }
    }
}

/// Handles the bootstrap method, scripts and users. They are irrelevant if data already exists.
fn bootstrap_method(file: &mut Translator) {
    let data_dir = file.key_value("postgres.data_dir").unwrap_or_default();
    let has_data = Path::new(&data_dir).join("PG_VERSION").exists();
    let method = file.text("bootstrap.method");
    if let Some(method) = method.filter(|method| method != "initdb") {
        file.take(&format!("bootstrap.{method}"));
        if !has_data {
            let hint =
                "restore the data first (with `pgha restore` if it is in a backup repository)";
            file.refuse("bootstrap.method", format!("{hint}; {REMOVE_HINT}"));
        }
    }
    for key in ["bootstrap.post_bootstrap", "bootstrap.post_init"] {
        if file.take(key).is_some() && !has_data {
            let hint = "to initialize a new cluster, set initdb.scripts to a directory of scripts";
            file.refuse(key, format!("{hint}; {REMOVE_HINT}"));
        }
    }
    if let Some(Node::Map(users)) = file.take("bootstrap.users")
        && !has_data
    {
        let names: Vec<String> = users.into_iter().map(|(name, _)| name).collect();
        let names = names.join(", ");
        let hint = format!("create {names} with CREATE ROLE, or with a script in initdb.scripts");
        file.warn_unsupported("bootstrap.users", format!("{hint}; {REMOVE_HINT}"));
    }
}

fn replica_methods(file: &mut Translator) {
    const COPY: &str = "postgresql.basebackup";
    for argument in file.take(COPY).map(arguments).unwrap_or_default() {
        match argument.split_once('=') {
            Some(("--max-rate", rate)) => file.set_initial(COPY, "clone.max_rate", &size(rate)),
            _ if argument == "--checkpoint=fast" => {}
            _ => {
                let hint = format!("pgha does not use {argument} when cloning");
                file.warn_unsupported(COPY, hint);
            }
        }
    }
    let methods = file.texts("postgresql.create_replica_methods");
    let methods = methods.or_else(|| file.texts("postgresql.create_replica_method"));
    let methods = methods.unwrap_or_default();
    let mut others = methods
        .iter()
        .filter(|name| *name != "basebackup")
        .peekable();
    if others.peek().is_some() {
        let hint = "replicas are cloned from the primary, or from backup.repository if the database is large";
        file.warn_unsupported("postgresql.create_replica_methods", hint);
    }
    for name in others {
        file.take(&format!("postgresql.{name}"));
    }
    if let Some(Node::Map(settings)) = file.take("postgresql.recovery_conf") {
        for (name, _) in settings {
            let hint = match name.as_str() {
                "recovery_target_timeline" | "standby_mode" => continue,
                _ => "pgha manages the recovery settings of replicas",
            };
            file.warn_unsupported(&format!("postgresql.recovery_conf.{name}"), hint);
        }
    }
}

/// pg_basebackup counts in kilobytes.
fn size(rate: &str) -> String {
    match rate.trim_end_matches(['k', 'M']) {
        number if rate.ends_with('M') => format!("{number}MiB"),
        number => format!("{number}KiB"),
    }
}

fn translate_callbacks_and_binaries(file: &mut Translator) {
    for pgha_key in [
        "scripts.on_start",
        "scripts.on_stop",
        "scripts.on_role_change",
    ] {
        let patroni_key = pgha_key.replace("scripts", "postgresql.callbacks");
        let Some(command) = file.text(&patroni_key) else {
            continue;
        };
        // Patroni also starts if the executable is missing.
        match pgha_runtime::scripts::parse_command(&command) {
            Ok(_) => {
                file.set_key(pgha_key, command);
                // Patroni has no limit. An hour still reveals a script that hangs.
                file.set_key("scripts.callback_max_ms", "3600000");
            }
            Err(why) => {
                file.warn_unsupported(&patroni_key, format!("cannot run {command:?}: {why}"));
            }
        }
    }
    if let Some(Node::Map(callbacks)) = file.take("postgresql.callbacks") {
        for (name, _) in callbacks {
            let hint = "a restart runs on_stop and on_start, and a reload runs no script";
            let key = format!("postgresql.callbacks.{name}");
            file.warn_unsupported(&key, format!("{hint}; {REMOVE_HINT}"));
        }
    }
    if file.take("postgresql.bin_name").is_some() {
        let hint = "set bin_dir to a directory in which the binaries have their standard names";
        file.refuse("postgresql.bin_name", hint);
    }
    // Members encrypt their traffic as soon as they can authenticate each other.
    for role in ["replication", "rewind"] {
        let key = format!("postgresql.authentication.{role}.sslmode");
        let mode = file.text(&key);
        if mode.is_some_and(|mode| mode == "require" || mode.starts_with("verify")) {
            if file.key_value("standby.source").is_some() {
                file.set_key("standby.require_tls", "true");
            }
            let hint = "configure a cluster secret to encrypt traffic between members; see docs/security.md";
            file.report_unsupported(&key, hint, Severity::CriticalUnless(CLUSTER_AUTH_KEYS));
        }
    }
}
