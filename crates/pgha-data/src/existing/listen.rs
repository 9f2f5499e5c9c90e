//! Translates an adopted server's `listen_addresses`, which are those of one host, into a setting for
//! all members.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs as _};

use ipnet::IpNet;

use super::host::list_items;
use crate::config::LocalNetworks;

/// The addresses that a value of `listen_addresses` names. PostgreSQL skips an unknown name too.
pub fn resolve_addresses(list: &str) -> Vec<IpAddr> {
    let hosts = list_items(list).flat_map(|item| match item {
        "*" => vec!["0.0.0.0", "::"],
        host => vec![host],
    });
    let resolved = hosts.flat_map(|host| (host, 0).to_socket_addrs().into_iter().flatten());
    resolved.map(|address| address.ip()).collect()
}

/// The value of `proxy.listen_addresses`, or `None` for all addresses. Each address stands for its
/// network, in which the other members have theirs. `own` and `others` are the addresses by which
/// the members know each other: if clients use this member's, they will use those of the others.
pub fn listen_setting(
    listed: &[IpAddr],
    local: &LocalNetworks,
    (own, others): (&[IpAddr], &[IpAddr]),
) -> Option<String> {
    if listed.iter().any(IpAddr::is_unspecified) {
        return None;
    }
    let network_of = |address: &IpAddr| {
        let around = local.networks.iter().filter(|it| it.contains(address));
        let narrowest = around.max_by_key(|it| it.prefix_len());
        narrowest.copied().unwrap_or_else(|| (*address).into())
    };
    let mut networks: BTreeSet<IpNet> = listed.iter().map(network_of).collect();
    if own.iter().any(|it| listed.contains(it)) {
        for other in others {
            if !networks.iter().any(|it| it.contains(other)) {
                networks.insert((*other).into());
            }
        }
    }
    let networks = Vec::from_iter(networks.iter().map(IpNet::to_string));
    Some(match networks.is_empty() {
        true => "none".to_owned(),
        false => networks.join(","),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_stands_for_its_network_and_for_those_of_the_other_members() {
        let local = LocalNetworks {
            networks: Vec::from(
                ["10.0.0.0/24", "10.9.0.0/16", "127.0.0.0/8"].map(|it| it.parse().unwrap()),
            ),
            ..LocalNetworks::default()
        };
        let own = resolve_addresses("10.0.0.1");
        let others = resolve_addresses("10.0.0.2, 10.0.1.3");
        for (list, expected) in [
            ("*", None),
            ("127.0.0.1, 0.0.0.0", None),
            ("", Some("none")),
            ("127.0.0.1", Some("127.0.0.0/8")),
            ("10.9.0.1", Some("10.9.0.0/16")),
            ("10.0.0.1", Some("10.0.0.0/24,10.0.1.3/32")),
        ] {
            let setting = listen_setting(&resolve_addresses(list), &local, (&own, &others));
            assert_eq!(setting.as_deref(), expected, "{list}");
        }
    }
}
