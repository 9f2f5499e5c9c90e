//! The users' `pg_hba.conf` rules for PostgreSQL's own port, if `postgres.direct` is off.

use pgha_core::clients::Clients;

use super::clients::LocalNetworks;
use super::hba_line::{HbaLine, elements};

/// Returns the part of a valid rule that applies to clients on this host, or with `replicates` to
/// replication from any host.
pub(super) fn without_other_hosts(
    line: &str,
    own: &LocalNetworks,
    replicates: bool,
) -> Vec<String> {
    let rule = HbaLine::parse(line).ok().flatten();
    let Some(rule) = rule.filter(|rule| rule.address.is_some()) else {
        return Vec::new();
    };
    let render = |databases, address: &str| rule.render_with(databases, address, rule.method.raw);
    let (replication, others): (Vec<_>, Vec<_>) = elements(rule.databases.raw)
        .into_iter()
        .partition(|name| replicates && *name == "replication");
    let mut lines = Vec::new();
    if !replication.is_empty() {
        lines.push(render("replication", &rule.address_and_mask()));
    }
    let clients = rule.clients(own);
    let is_matched = |host: &&ipnet::IpNet| match &clients {
        // A name may refer to this host.
        Ok(Clients::Named(_)) | Err(_) => rule.method.is("reject"),
        Ok(clients) => clients.contains(host.addr()),
    };
    let hosts: Vec<_> = own.hosts.iter().filter(is_matched).collect();
    let addresses = match hosts.len() == own.hosts.len() {
        _ if others.is_empty() => Vec::new(),
        true => vec!["samehost".to_owned()],
        false => hosts.into_iter().map(ToString::to_string).collect(),
    };
    let others = others.join(",");
    lines.extend(addresses.iter().map(|address| render(&others, address)));
    lines
}
