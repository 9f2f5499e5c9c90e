//! Translates Patroni's cluster-wide settings: `bootstrap.dcs`.

use pgha_core::lease::FAILOVER_DELAY_MS_MAX;
use pgha_core::settings::SLOT_PREFIX;
use pgha_data::existing::synchronous_standby_count;
use pgha_input::yaml::Node;

use super::translator::{Translator, take};
use crate::resolver::parse_bool;

const SLOTS: &str = "bootstrap.dcs.slots";
/// Patroni's default, in seconds.
const TTL: u64 = 30;

pub(super) fn translate(file: &mut Translator) {
    for key in [
        "bootstrap.dcs.maximum_lag_on_failover",
        "postgresql.maximum_lag_on_failover",
    ] {
        if let Some(bytes) = file.number(key) {
            file.set_initial(key, "max_lag_on_failover", &bytes);
        }
    }
    if let Some(false) = file.boolean("postgresql.use_slots") {
        file.set_initial("postgresql.use_slots", "use_slots", "false");
    }
    translate_synchronous(file);
    translate_slots(file);
    translate_timeouts(file);
    if file.take("citus").is_some() {
        file.refuse("citus", "pgha does not register worker nodes with Citus");
    }
}

fn translate_synchronous(file: &mut Translator) {
    const MODE: &str = "bootstrap.dcs.synchronous_mode";
    const COUNT: &str = "bootstrap.dcs.synchronous_node_count";
    let mode = file.number(MODE).unwrap_or_default().to_ascii_lowercase();
    let is_strict = file.boolean("bootstrap.dcs.synchronous_mode_strict") == Some(true);
    let count = file.number(COUNT);
    if !["", "quorum"].contains(&mode.as_str()) && parse_bool(&mode).is_err() {
        file.refuse(MODE, format!("expected on, off or quorum, not {mode:?}"));
    }
    // Without that mode Patroni leaves it to the parameter.
    let names = file.text("postgresql.parameters.synchronous_standby_names");
    if mode == "quorum" || parse_bool(&mode) == Ok(true) {
        file.set_initial(MODE, "sync.mode", if is_strict { "strict" } else { "sync" });
        if let Some(count) = count.filter(|count| count != "1") {
            file.set_initial(COUNT, "sync.count", &count);
        }
    } else if let Some(count) = names.as_deref().and_then(synchronous_standby_count) {
        const NAMES: &str = "postgresql.parameters.synchronous_standby_names";
        file.set_initial(NAMES, "sync.mode", "sync");
        if count != 1 {
            file.set_initial(NAMES, "sync.count", &count.to_string());
        }
    }
}

fn translate_slots(file: &mut Translator) {
    let Some(Node::Map(slots)) = file.take(SLOTS) else {
        return;
    };
    for (name, mut slot) in slots {
        let mut text = |key: &str| take(&mut slot, key).and_then(Node::typed);
        // A standby cluster keeps no declared slots until it is promoted.
        if text("cluster_type").as_deref() == Some("standby") {
            continue;
        }
        let value = match (text("type").as_deref(), text("database"), text("plugin")) {
            (Some("logical"), database, plugin) => {
                let (database, plugin) = (database.unwrap_or_default(), plugin.unwrap_or_default());
                format!("logical:{database}:{plugin}")
            }
            _ => "physical".to_owned(),
        };
        let ours = format!("{SLOT_PREFIX}{name}");
        file.set_initial(&format!("{SLOTS}.{name}"), &ours, &value);
    }
}

fn translate_timeouts(file: &mut Translator) {
    for key in [
        "bootstrap.dcs.primary_start_timeout",
        "bootstrap.dcs.master_start_timeout",
    ] {
        if file.number(key).as_deref() == Some("0") {
            file.set_initial(key, "on_primary_crash", "failover");
        }
    }
    const SLOTS: &str = "bootstrap.dcs.member_slots_ttl";
    if let Some(ttl) = file.text(SLOTS) {
        let ttl = match ttl.trim().parse::<u64>() {
            // 0 means forever in pgha, but immediately in Patroni.
            Ok(seconds) => format!("{}s", seconds.max(60)),
            Err(_) => ttl,
        };
        file.set_initial(SLOTS, "slot_ttl", &ttl);
    }
    translate_ttl(file);
}

/// Patroni waits for a silent primary until its key expires. An asynchronous failover can lose
/// commits, so pgha must not be quicker to make one.
fn translate_ttl(file: &mut Translator) {
    const KEY: &str = "bootstrap.dcs.ttl";
    let seconds = file.take_as(KEY, "a number of seconds", |node| {
        node.read()?
            .trim()
            .trim_end_matches('s')
            .parse::<u64>()
            .ok()
    });
    let delay_ms = seconds.unwrap_or(TTL).saturating_mul(1000);
    if file.setting("sync.mode").is_none_or(|mode| mode == "async") {
        let delay_ms = delay_ms.min(FAILOVER_DELAY_MS_MAX).to_string();
        file.set_initial(KEY, "failover_delay_ms", &delay_ms);
    } else if seconds > Some(TTL) && file.setting("failover_delay_ms").is_none() {
        file.warn_unsupported(
            KEY,
            format!(
                "a synchronous cluster fails over without delay; to wait as long as Patroni, set \
                 failover_delay_ms={delay_ms}"
            ),
        );
    } else if seconds.is_some() {
        file.mark_irrelevant(KEY);
    }
}
