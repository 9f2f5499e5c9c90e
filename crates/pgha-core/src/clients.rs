//! The addresses of clients, as `pg_hba.conf` matches them.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

/// The address of a pooler's sessions. The member that runs the pooler has already checked the real
/// addresses of its clients.
pub const POOLED: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 63, 0, 1));

/// The clients that a rule's address matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Clients {
    /// Every client.
    All,
    /// Clients in one of these networks.
    In(Vec<IpNet>),
    /// Clients with this host name or, if it begins with a dot, this suffix.
    Named(String),
}

impl Clients {
    /// Whether the client at `address` matches. Host names are not resolved here, and never match.
    pub fn contains(&self, address: IpAddr) -> bool {
        match self {
            Self::All => true,
            Self::In(networks) => networks.iter().any(|network| network.contains(&address)),
            Self::Named(_) => false,
        }
    }
}
