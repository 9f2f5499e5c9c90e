//! The sidecar's own ports, and the addresses at which other members reach them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::IpNet;
use pgha_core::{Addresses, MemberName};

use crate::address::{HostPort, collide, parse_listen};
use crate::error::ConfigError;
use crate::peers::PeerList;
use crate::resolver::Resolver;

/// The default port of `listen`.
const GRPC_PORT: u16 = 7400;

/// Where the sidecar itself listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listeners {
    /// gRPC: peers and `pgha-ctl`.
    pub grpc: SocketAddr,
    /// Health checks and metrics.
    pub http: SocketAddr,
    /// The port that always routes to the primary.
    pub proxy_read_write: SocketAddr,
    /// The port that spreads reads.
    pub proxy_read_only: SocketAddr,
    /// The port that is closed while another member is primary.
    pub proxy_primary: Option<PrimaryPort>,
    /// Load balancers trusted to send client addresses to the proxy ports.
    pub trusted_proxies: Vec<IpNet>,
}

/// Where the primary port listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrimaryPort {
    pub address: SocketAddr,
    /// Applications do not need this port, so the default gives way to any other use of it.
    pub is_default: bool,
}

impl Listeners {
    /// All listen addresses by key, including PostgreSQL's.
    pub(crate) const fn ports(&self, postgres: SocketAddr) -> [(&'static str, SocketAddr); 5] {
        [
            ("listen", self.grpc),
            ("http.listen", self.http),
            ("proxy.read_write", self.proxy_read_write),
            ("proxy.read_only", self.proxy_read_only),
            ("postgres.listen", postgres),
        ]
    }
}

/// Addresses as others see them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertised {
    pub raft: HostPort,
    pub postgres: HostPort,
    pub http: HostPort,
    pub proxy_read_write: HostPort,
    pub proxy_read_only: HostPort,
}

impl From<&Advertised> for Addresses {
    fn from(advertised: &Advertised) -> Self {
        Self {
            raft: advertised.raft.to_string(),
            postgres: advertised.postgres.to_string(),
            http: advertised.http.to_string(),
            proxy_read_write: advertised.proxy_read_write.to_string(),
            proxy_read_only: advertised.proxy_read_only.to_string(),
        }
    }
}

pub(crate) fn parse(
    resolver: &mut Resolver,
    own: Option<&HostPort>,
) -> Result<Listeners, ConfigError> {
    let grpc = parse_grpc(resolver, own)?;
    let http = resolver.required("http.listen", parse_listen)?;
    let proxy_read_write = resolver.required("proxy.read_write", parse_listen)?;
    let proxy_read_only = parse_read_only(resolver, proxy_read_write)?;
    Ok(Listeners {
        grpc,
        http,
        proxy_read_write,
        proxy_read_only,
        proxy_primary: None,
        trusted_proxies: parse_trusted(resolver)?,
    })
}

fn parse_trusted(resolver: &mut Resolver) -> Result<Vec<IpNet>, ConfigError> {
    const KEY: &str = "proxy.trusted_proxies";
    let read = |text: &String| {
        let address = text.parse::<IpAddr>().map(IpNet::from);
        address.ok().or_else(|| text.parse().ok())
    };
    let networks: Option<Vec<IpNet>> = resolver.items(KEY).iter().map(read).collect();
    let expected = "expected IP addresses or networks, for example 10.0.0.9, 10.1.0.0/24";
    let networks = networks.ok_or_else(|| resolver.refusal(KEY, expected))?;
    resolver.record(KEY, resolver.items(KEY).join(","));
    Ok(networks)
}

/// Parses `listen`. If several members share a host, it defaults to this member's loopback address
/// in `peers`, the only one that others dial.
fn parse_grpc(resolver: &mut Resolver, own: Option<&HostPort>) -> Result<SocketAddr, ConfigError> {
    const KEY: &str = "listen";
    let own = own.filter(|own| own.is_loopback() && own.port() != GRPC_PORT);
    let Some(own) = own.filter(|_| !resolver.is_given(KEY)) else {
        return resolver.required(KEY, parse_listen);
    };
    let ip = own.ip().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let listen = SocketAddr::new(ip, own.port());
    resolver.record(KEY, listen);
    Ok(listen)
}

fn parse_read_only(
    resolver: &mut Resolver,
    read_write: SocketAddr,
) -> Result<SocketAddr, ConfigError> {
    const KEY: &str = "proxy.read_only";
    const OFFSET: u16 = 2000;
    let derived = || {
        let port = read_write.port().checked_add(OFFSET)?;
        Some(SocketAddr::new(read_write.ip(), port))
    };
    let address = resolver.given(KEY, parse_listen)?.or_else(derived);
    let address = address.ok_or_else(|| {
        let what = format!(
            "the default port (proxy.read_write + {OFFSET}) exceeds 65535; specify IP:PORT"
        );
        ConfigError::refused(KEY, what)
    })?;
    resolver.record(KEY, address);
    Ok(address)
}

/// Parses `proxy.primary`, given all other listen addresses.
pub(crate) fn parse_primary(
    resolver: &mut Resolver,
    read_write: SocketAddr,
    mut others: impl Iterator<Item = (&'static str, SocketAddr)>,
) -> Result<Option<PrimaryPort>, ConfigError> {
    const KEY: &str = "proxy.primary";
    let given = resolver.given(KEY, |text| {
        (text != "none").then(|| parse_listen(text)).transpose()
    })?;
    let default = (read_write.port() == 5432).then(|| SocketAddr::new(read_write.ip(), 8432));
    let (mut address, is_default) = (given.unwrap_or(default), given.is_none());
    if let Some((key, taken)) =
        others.find(|(_, taken)| address.is_some_and(|it| collide(it, *taken)))
    {
        if !is_default {
            let what = format!("conflicts with {key} = {taken}; use different ports");
            return Err(resolver.refusal(KEY, what));
        }
        address = None;
    }
    resolver.record(
        KEY,
        address.map_or_else(|| "none".to_owned(), |it| it.to_string()),
    );
    Ok(address.map(|address| PrimaryPort {
        address,
        is_default,
    }))
}

/// The addresses for other members: each port's own host if it has one, else the host of
/// `advertise`.
pub(crate) fn parse_advertised(
    resolver: &mut Resolver,
    name: &MemberName,
    peers: &PeerList,
    listeners: &Listeners,
    postgres: SocketAddr,
    seed: Option<&HostPort>,
    routed: impl FnOnce(&HostPort) -> Option<IpAddr>,
) -> Result<Advertised, ConfigError> {
    let raft = parse_raft(resolver, name, peers, listeners.grpc, seed, routed)?;
    let given = resolver.given("postgres.advertise", str::parse)?;
    let postgres = given.unwrap_or_else(|| advertised_address(&raft, postgres));
    resolver.record("postgres.advertise", &postgres);
    Ok(Advertised {
        postgres,
        http: advertised_address(&raft, listeners.http),
        proxy_read_write: advertised_address(&raft, listeners.proxy_read_write),
        proxy_read_only: advertised_address(&raft, listeners.proxy_read_only),
        raft,
    })
}

fn parse_raft(
    resolver: &mut Resolver,
    name: &MemberName,
    peers: &PeerList,
    grpc: SocketAddr,
    seed: Option<&HostPort>,
    routed: impl FnOnce(&HostPort) -> Option<IpAddr>,
) -> Result<HostPort, ConfigError> {
    const KEY: &str = "advertise";
    let given: Option<HostPort> = resolver.given(KEY, str::parse)?;
    let listed = peers.address(name).cloned();
    if let (Some(given), Some(listed)) = (&given, &listed)
        && given != listed
    {
        let what = format!(
            "does not match {name}={listed} in peers; use the same address in both, or remove advertise"
        );
        return Err(resolver.refusal(KEY, what));
    }
    let bound = || (!grpc.ip().is_unspecified()).then(|| HostPort::from(grpc));
    let routed = || Some(HostPort::from(SocketAddr::new(routed(seed?)?, grpc.port())));
    let raft = given.or(listed).or_else(bound).or_else(routed).ok_or_else(|| {
        let what = match seed {
            Some(seed) => format!(
                "could not determine this host's address because {seed} cannot be resolved or has \
                 no route; correct that address, or set advertise (--advertise HOST:PORT)"
            ),
            None => format!(
                "other members cannot connect to the listen address {grpc}; set advertise \
                 (--advertise HOST:PORT), or list this member in peers"
            ),
        };
        ConfigError::refused(KEY, what)
    })?;
    resolver.record(KEY, &raft);
    Ok(raft)
}

fn advertised_address(raft: &HostPort, bound: SocketAddr) -> HostPort {
    if bound.ip().is_unspecified() {
        raft.with_port(bound.port())
    } else {
        bound.into()
    }
}

/// Rejects two listeners on one address, before the second bind can fail halfway through startup.
pub(crate) fn refuse_collisions(
    listeners: &Listeners,
    postgres: SocketAddr,
) -> Result<(), ConfigError> {
    let ports = listeners.ports(postgres);
    for (index, (earlier, left)) in ports.iter().enumerate() {
        let mut later = ports[index + 1..].iter();
        if let Some((key, right)) = later.find(|(_, right)| collide(*left, *right)) {
            let what = format!("{right} conflicts with {earlier} = {left}; use different ports");
            return Err(ConfigError::refused(key, what));
        }
    }
    Ok(())
}
