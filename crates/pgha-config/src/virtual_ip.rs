//! Virtual IP addresses that follow the primary and the replicas.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use crate::address::HostPort;
use crate::error::ConfigError;
use crate::listeners::{Advertised, Listeners};
use crate::peers::PeerList;
use crate::resolver::Resolver;

const PRIMARY: &str = "virtual_ip";
const READ_ONLY: &str = "virtual_ip_read_only";
const INTERFACE: &str = "virtual_ip_interface";
const EXPECTED: &str = "expected an IP address with a prefix length, for example 10.0.0.9/24";
/// Linux's `IFNAMSIZ`, without the terminator.
const INTERFACE_MAX: usize = 15;

/// The virtual addresses of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VirtualIpConfig {
    /// The address held by the primary.
    pub primary: Option<IpNet>,
    /// The address held by a replica.
    pub read_only: Option<IpNet>,
    /// The network interface. `None` selects the one with an address in the same network.
    pub interface: Option<String>,
}

impl VirtualIpConfig {
    /// Whether any virtual address is configured.
    pub const fn is_given(&self) -> bool {
        self.primary.is_some() || self.read_only.is_some()
    }
}

pub(crate) fn parse(
    resolver: &mut Resolver,
    peers: &PeerList,
    join: &[HostPort],
    advertised: &Advertised,
    listeners: &Listeners,
    witness: bool,
) -> Result<VirtualIpConfig, ConfigError> {
    let members = peers.iter().map(|(_, address)| address).chain(join);
    let members = members.chain([
        &advertised.raft,
        &advertised.postgres,
        &advertised.proxy_read_write,
    ]);
    let taken: Vec<IpAddr> = members.filter_map(HostPort::ip).collect();
    let mut address = |key, port_key, port, other: Option<IpNet>| {
        resolver.optional(key, |text| {
            let address = parse_address(text)?;
            if witness {
                return Err("a witness cannot hold a virtual IP; remove this setting".to_owned());
            }
            if taken.contains(&address.addr()) {
                return Err("address belongs to a member; specify an unused address".to_owned());
            }
            if other.is_some_and(|other| other.addr() == address.addr()) {
                return Err(format!(
                    "same address as {PRIMARY}; use different addresses"
                ));
            }
            check_listens_on(address.addr(), port_key, port)?;
            Ok(address)
        })
    };
    let (read_write, reads) = (listeners.proxy_read_write, listeners.proxy_read_only);
    let primary = address(PRIMARY, "proxy.read_write", read_write, None)?;
    let read_only = address(READ_ONLY, "proxy.read_only", reads, primary)?;
    Ok(VirtualIpConfig {
        primary,
        read_only,
        interface: resolver.optional(INTERFACE, parse_interface)?,
    })
}

fn parse_address(text: &str) -> Result<IpNet, String> {
    let address: IpNet = text.parse().map_err(|_| EXPECTED.to_owned())?;
    let ip = address.addr();
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    if ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || is_link_local {
        return Err(
            "address is not reachable from other hosts; specify a different one".to_owned(),
        );
    }
    // In the smallest networks every address is a host's (RFC 3021, RFC 6164).
    let has_ends = address.max_prefix_len() - address.prefix_len() > 1;
    if has_ends && ip == address.network() {
        return Err("this is the network address; specify a host address".to_owned());
    }
    if has_ends && ip.is_ipv4() && ip == address.broadcast() {
        return Err("this is the broadcast address; specify a host address".to_owned());
    }
    Ok(address)
}

/// Refuses an address at which the port for applications does not listen.
fn check_listens_on(ip: IpAddr, key: &str, port: SocketAddr) -> Result<(), String> {
    let every = if ip.is_ipv4() { "0.0.0.0" } else { "[::]" };
    if port.ip().is_unspecified() && (ip.is_ipv4() || port.is_ipv6()) {
        return Ok(());
    }
    Err(format!(
        "{key} = {port} does not listen on this address; set {key} to {every}:{}",
        port.port()
    ))
}

/// Validates an interface name by the kernel's rules (`dev_valid_name`).
fn parse_interface(text: &str) -> Result<String, String> {
    let is_plain = |c: char| c.is_ascii_graphic() && !matches!(c, '/' | ':');
    let is_name = !text.is_empty() && text.len() <= INTERFACE_MAX && text.chars().all(is_plain);
    if is_name && !matches!(text, "." | "..") {
        return Ok(text.to_owned());
    }
    Err("expected an interface name as shown by `ip link`".to_owned())
}
