//! Translates `standby_cluster`.

use pgha_input::yaml::Node;

use super::translator::Translator;

const SECTION: &str = "bootstrap.dcs.standby_cluster";
const DEFAULT_PORT: &str = "5432";

pub(super) fn translate(file: &mut Translator) {
    let key = |name: &str| format!("{SECTION}.{name}");
    let (hosts, ports) = (file.text(&key("host")), file.number(&key("port")));
    let slot = file.text(&key("primary_slot_name"));
    let restore_command = file.text(&key("restore_command"));
    if let Some(Node::Map(others)) = file.take(SECTION) {
        for (name, _) in others.into_iter().filter(|(_, value)| *value != Node::Null) {
            let hint = "pgha clones and configures the members of a standby cluster itself";
            file.warn_unsupported(&key(&name), hint);
        }
    }
    if let Some(command) = &restore_command {
        file.put("postgresql.recovery_conf.restore_command", command);
    }
    let Some(hosts) = hosts else {
        if restore_command.is_some() || ports.is_some() {
            let hint = "a standby cluster must stream from its source: add `host` and `port`";
            file.refuse(SECTION, hint);
        }
        return;
    };
    file.set_key_items("standby.source", addresses(&hosts, ports.as_deref()));
    for (name, pgha_key) in [
        ("username", "standby.user"),
        ("password", "standby.password"),
    ] {
        let given = file.text(&format!("postgresql.authentication.replication.{name}"));
        if let Some(value) = given.or_else(|| file.text(&format!("postgresql.replication.{name}")))
        {
            file.set_key(pgha_key, value);
        }
    }
    if let Some(slot) = slot {
        file.set_key("standby.slots", "true");
        let hint = format!(
            "each member creates its own slot on the source: once they stream, drop {slot} there"
        );
        file.warn_unsupported(&key("primary_slot_name"), hint);
    }
}

/// As in libpq, there is one port for all hosts, or one for each.
fn addresses(hosts: &str, ports: Option<&str>) -> Vec<String> {
    let ports = ports.unwrap_or(DEFAULT_PORT).split(',').map(str::trim);
    let address = |(host, port): (&str, &str)| match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    };
    let hosts = hosts.split(',').map(str::trim);
    hosts.zip(ports.cycle()).map(address).collect()
}
