//! The environment that a PostDock or docker-pgrepl container was started with.

use std::net::{IpAddr, ToSocketAddrs as _};

use crate::container::variables::Variables;

/// The port by which members find each other.
pub(super) const PORT: u16 = 7400;
/// A container that sets all variables of one row is a PostDock node. Other names may be the user's
/// own.
const POSTDOCK_MARKERS: [&[&str]; 9] = [
    &["CLUSTER_NODE_NETWORK_NAME"],
    &["REPLICATION_PRIMARY_HOST"],
    &["PARTNER_NODES"],
    &["CONFIGS", "NODE_NAME"],
    &["CONFIGS", "NODE_ID"],
    &["BACKENDS", "DB_USERS"],
    &["BACKENDS", "PCP_USER"],
    &["BACKENDS", "CHECK_USER"],
    &["PCP_USER", "DB_USERS"],
];
const PGREPL_PREFIX: &str = "PGREPL_";

pub(super) struct Node<'a> {
    pub(super) variables: &'a Variables,
    /// The name of this host.
    pub(super) host: &'a str,
    pub(super) resolve: &'a dyn Fn(&str) -> Vec<IpAddr>,
}

pub(super) fn is_postdock(is_given: impl Fn(&str) -> bool) -> bool {
    POSTDOCK_MARKERS
        .iter()
        .any(|names| names.iter().all(|name| is_given(name)))
}

pub(super) fn is_pgrepl<'a>(mut names: impl Iterator<Item = &'a String>) -> bool {
    names.any(|name| name.starts_with(PGREPL_PREFIX))
}

impl Node<'_> {
    /// Returns a variable without the whitespace and quotes that `--env-file` preserves.
    pub(super) fn var(&self, name: &str) -> Option<String> {
        let mut value = self.variables.get(name)?.trim();
        for quote in ['"', '\''] {
            let inner = value.strip_prefix(quote);
            let inner = inner.and_then(|rest| rest.strip_suffix(quote));
            value = inner.unwrap_or(value).trim();
        }
        (!value.is_empty()).then(|| value.to_owned())
    }

    pub(super) fn var_or(&self, name: &str, default: &str) -> String {
        self.var(name).unwrap_or_else(|| default.to_owned())
    }

    /// Hosts from a list, without their ports.
    pub(super) fn hosts(&self, name: &str) -> Vec<String> {
        let text = self.var(name).unwrap_or_default();
        let items = text.split([',', ' ', ';']).map(str::trim);
        let items = items.filter(|item| !item.is_empty());
        items.map(|item| host_of(item).to_owned()).collect()
    }

    pub(super) fn network_name(&self) -> Option<String> {
        self.var("CLUSTER_NODE_NETWORK_NAME")
    }

    pub(super) fn is_local_host(&self, other: &str) -> bool {
        let name = self.network_name();
        let name = name.as_deref().unwrap_or(self.host);
        let own = (self.resolve)(self.host);
        let is_own = |found: &IpAddr| found.is_loopback() || own.contains(found);
        other.eq_ignore_ascii_case(name) || (self.resolve)(other).iter().any(is_own)
    }

    /// The address of this host in its network.
    pub(super) fn address(&self) -> Option<String> {
        let found = (self.resolve)(self.host).into_iter();
        let mut found = found.filter(|address| !address.is_loopback());
        found.next().map(|address| address.to_string())
    }
}

/// Strips an optional trailing port.
fn host_of(item: &str) -> &str {
    match item.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') && port.parse::<u16>().is_ok() => host,
        _ => item,
    }
}

pub(super) fn resolve(host: &str) -> Vec<IpAddr> {
    let found = (host, 0).to_socket_addrs().into_iter().flatten();
    found.map(|address| address.ip()).collect()
}

/// Returns the address at which peers reach the member on this host.
pub(super) fn member_address(host: &str) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{PORT}"),
        false => format!("{host}:{PORT}"),
    }
}
