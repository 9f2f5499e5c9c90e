//! Translates Patroni's bootstrap, replica creation, callbacks and tags.

use std::path::Path;

use pgha_input::yaml::Node;

use super::translator::Theirs;
use crate::ignored::{CLOSED_BY, Weight};
use crate::postgres::parse_args;

const TAKE_OUT: &str = "then take it out of the file";
/// Patroni's boolean tags and their pgha equivalents.
const TAGS: [(&str, &str); 3] = [
    ("tags.nofailover", "priority=0"),
    ("tags.noloadbalance", "no_load_balance=true"),
    ("tags.nosync", "no_sync=true"),
];

pub(super) fn translate(file: &mut Theirs) {
    initdb(file);
    first_data(file);
    copies(file);
    programs(file);
    tags(file);
}

/// Translates the `initdb` options, a list of names with optional values.
fn initdb(file: &mut Theirs) {
    let mut options = Vec::new();
    for key in ["bootstrap.initdb", "postgresql.initdb_parameters"] {
        options.extend(file.take(key).map(arguments).unwrap_or_default());
    }
    let joined = shlex::try_join(options.iter().map(String::as_str)).unwrap_or_default();
    match parse_args(&joined) {
        Ok(arguments) if arguments.is_empty() => {}
        Ok(_) => file.give("initdb.args", joined),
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
fn first_data(file: &mut Theirs) {
    let data_dir = file.given("postgres.data_dir").unwrap_or_default();
    let has_data = Path::new(&data_dir).join("PG_VERSION").exists();
    let method = file.text("bootstrap.method");
    if let Some(method) = method.filter(|method| method != "initdb") {
        file.take(&format!("bootstrap.{method}"));
        if !has_data {
            let way = "bring the data first, by `pgha restore` where it is in a repository";
            file.refuse("bootstrap.method", format!("{way}; {TAKE_OUT}"));
        }
    }
    for key in ["bootstrap.post_bootstrap", "bootstrap.post_init"] {
        if file.take(key).is_some() && !has_data {
            let way = "initdb.scripts is a directory of scripts that fill a new cluster";
            file.refuse(key, format!("{way}; {TAKE_OUT}"));
        }
    }
    if let Some(Node::Map(users)) = file.take("bootstrap.users")
        && !has_data
    {
        let names: Vec<String> = users.into_iter().map(|(name, _)| name).collect();
        let names = names.join(", ");
        let way = format!("make {names} by CREATE ROLE, or by a script in initdb.scripts");
        file.leave_out("bootstrap.users", format!("{way}; {TAKE_OUT}"));
    }
}

fn copies(file: &mut Theirs) {
    const COPY: &str = "postgresql.basebackup";
    for argument in file.take(COPY).map(arguments).unwrap_or_default() {
        match argument.split_once('=') {
            Some(("--max-rate", rate)) => file.set(COPY, "clone.max_rate", &size(rate)),
            _ if argument == "--checkpoint=fast" => {}
            _ => {
                let way = format!("pgha copies in its own way, without {argument}");
                file.leave_out(COPY, way);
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
        let way = "copies come from the primary, large ones from backup.repository";
        file.leave_out("postgresql.create_replica_methods", way);
    }
    for name in others {
        file.take(&format!("postgresql.{name}"));
    }
    if let Some(Node::Map(settings)) = file.take("postgresql.recovery_conf") {
        for (name, _) in settings {
            let way = match name.as_str() {
                "restore_command" => "backup.repository keeps WAL for replicas that need it",
                "recovery_min_apply_delay" => {
                    "it is a tag: `pgha-ctl member set NAME apply_delay=1h`"
                }
                "recovery_target_timeline" | "standby_mode" => continue,
                _ => "pgha decides how replicas recover",
            };
            file.leave_out(&format!("postgresql.recovery_conf.{name}"), way);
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

fn programs(file: &mut Theirs) {
    for ours in [
        "scripts.on_start",
        "scripts.on_stop",
        "scripts.on_role_change",
    ] {
        let theirs = ours.replace("scripts", "postgresql.callbacks");
        let Some(command) = file.text(&theirs) else {
            continue;
        };
        // Patroni also starts if the executable is missing.
        match pgha_runtime::scripts::command(&command) {
            Ok(_) => {
                file.give(ours, command);
                // Patroni has no limit. An hour still reveals a script that hangs.
                file.give("scripts.callback_max_ms", "3600000");
            }
            Err(why) => file.leave_out(&theirs, format!("{command:?} cannot be run: {why}")),
        }
    }
    if let Some(Node::Map(callbacks)) = file.take("postgresql.callbacks") {
        for (name, _) in callbacks {
            let way = "a restart runs on_stop and on_start, and a reload runs no script";
            let key = format!("postgresql.callbacks.{name}");
            file.leave_out(&key, format!("{way}; {TAKE_OUT}"));
        }
    }
    if file.take("postgresql.bin_name").is_some() {
        let way = "give bin_dir a directory in which the programs have their usual names";
        file.refuse("postgresql.bin_name", way);
    }
    // Members encrypt their traffic as soon as they can authenticate each other.
    for role in ["replication", "rewind"] {
        let key = format!("postgresql.authentication.{role}.sslmode");
        let mode = file.text(&key);
        if mode.is_some_and(|mode| mode == "require" || mode.starts_with("verify")) {
            let way = "members encrypt what they send each other once they have a secret: docs/security.md";
            file.not_taken(&key, way, Weight::VitalWithout(CLOSED_BY));
        }
    }
}

/// Reports the command that sets the tags. pgha stores them in the cluster state, as they can
/// change at any time.
fn tags(file: &mut Theirs) {
    let mut orders = Vec::new();
    for (theirs, ours) in TAGS {
        if file.switch(theirs) == Some(true) {
            orders.push(ours.to_owned());
        }
    }
    let upstream = file.text("tags.replicatefrom");
    orders.extend(upstream.map(|name| format!("replicate_from={name}")));
    let priority = file.number("tags.failover_priority");
    match priority.and_then(|number| number.parse().ok()) {
        Some(0) => orders.push("priority=0".to_owned()),
        // Patroni's default priority is 1, and pgha's is 100.
        Some(number @ 2..=900) => orders.push(format!("priority={}", 99_u32 + number)),
        _ => {}
    }
    match file.number("tags.sync_priority").as_deref() {
        Some("0") => orders.push("no_sync=true".to_owned()),
        Some("1") | None => {}
        Some(_) => {
            let way = "with sync.method=priority the tag priority counts";
            file.leave_out("tags.sync_priority", way);
        }
    }
    if file.switch("tags.nostream") == Some(true) {
        file.leave_out("tags.nostream", "every replica streams");
    }
    // Every member can be a clone source.
    file.take("tags.clonefrom");
    if !orders.is_empty() {
        let name = file.given("name").unwrap_or_else(|| "NAME".to_owned());
        let order = format!("`pgha-ctl member set {name} {}`", orders.join(" "));
        let way = format!("run {order} once the member is there; {TAKE_OUT}");
        file.leave_out("tags", way);
    }
}
