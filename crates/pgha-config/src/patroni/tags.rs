//! Translates Patroni's tags, and the other keys that are tags in pgha.

use pgha_core::tags::{TAGS, Tag, check_tags};
use pgha_input::pair;

use super::translator::Translator;

/// Keys whose values mean the same in pgha.
const EQUIVALENT: [(&str, &str); 6] = [
    ("site", "site"),
    ("tags.noloadbalance", "no_load_balance"),
    ("tags.nosync", "no_sync"),
    ("tags.replicatefrom", "replicate_from"),
    (
        "postgresql.recovery_conf.recovery_min_apply_delay",
        "apply_delay",
    ),
    (
        "postgresql.parameters.recovery_min_apply_delay",
        "apply_delay",
    ),
];

pub(super) fn translate(file: &mut Translator) {
    let mut tags = Vec::new();
    for (key, tag) in EQUIVALENT {
        // Example files list every tag with its default.
        let value = file
            .text(key)
            .filter(|it| pgha_input::parse_bool(it) != Ok(false));
        tags.extend(value.and_then(|value| checked(file, key, tag, value)));
    }
    tags.extend(priority(file).map(|priority| format!("priority={priority}")));
    match integer(file, "tags.sync_priority") {
        Some(..=0) => tags.push("no_sync=true".to_owned()),
        Some(1) | None => {}
        Some(_) => {
            let hint = "use the priority tag with sync.method=priority instead";
            file.warn_unsupported("tags.sync_priority", hint);
        }
    }
    if file.boolean("tags.nostream") == Some(true) {
        // In Patroni such a member only replays the archive, so it is too far behind for both.
        tags.extend(["priority=0", "no_sync=true"].map(str::to_owned));
        let hint = "all replicas stream; this one gets priority=0 and no_sync=true instead";
        file.warn_unsupported("tags.nostream", hint);
    }
    // pgha's own names come last, and so take precedence.
    for Tag { name, .. } in TAGS {
        let key = format!("tags.{name}");
        tags.extend(
            file.text(&key)
                .and_then(|value| checked(file, &key, name, value)),
        );
    }
    // Every member can be a clone source.
    file.take("tags.clonefrom");
    if !tags.is_empty() {
        file.set_key_items("tags", tags);
    }
}

fn checked(file: &mut Translator, key: &str, tag: &str, value: String) -> Option<String> {
    let item = pair::format(tag, &value);
    let checked = check_tags(&[(tag.to_owned(), value)].into());
    checked
        .map(|()| item)
        .map_err(|why| file.refuse(key, why))
        .ok()
}

/// Patroni's default priority is 1, and pgha's is 100. `nofailover` takes precedence there.
fn priority(file: &mut Translator) -> Option<i64> {
    match (
        file.boolean("tags.nofailover"),
        integer(file, "tags.failover_priority"),
    ) {
        (Some(true), _) | (None, Some(..=0)) => Some(0),
        (_, Some(priority @ 2..)) => Some(priority.min(901) + 99),
        _ => None,
    }
}

fn integer(file: &mut Translator, key: &str) -> Option<i64> {
    file.take_as(key, "a whole number", |node| {
        node.read()?.trim().parse().ok()
    })
}
