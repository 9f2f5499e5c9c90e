//! The proxy's configuration.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use pgha_postgres::LibpqTls;
use pgha_proxy::{Limits, PortKind};

pub struct Config {
    pub session: pgha_session::Options,
    /// For connections to PostgreSQL. `None` disables TLS.
    pub tls: Option<Tls>,
    /// Verifies the members' HTTP ports, which then have to use TLS.
    pub health_tls: Option<LibpqTls>,
    pub sends_proxy_header: bool,
    /// How long a new connection waits for a server.
    pub hold_timeout: Duration,
    /// How long an established session waits for a new server.
    pub restore_timeout: Duration,
    pub limits: Limits,
}

pub struct Tls {
    pub connector: LibpqTls,
    pub is_verified: bool,
    /// The name in the servers' certificates, if it is not each member's own.
    pub host: Option<String>,
}

/// A member at one of its addresses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberAddress {
    /// The host as given on the command line.
    pub host: String,
    pub read_write: SocketAddr,
    pub read_only: SocketAddr,
    pub health: SocketAddr,
}

impl MemberAddress {
    pub(crate) const fn port(&self, kind: PortKind) -> SocketAddr {
        match kind {
            PortKind::ReadWrite => self.read_write,
            PortKind::ReadOnly => self.read_only,
        }
    }
}

impl fmt::Display for MemberAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host == self.read_write.ip().to_string() {
            return write!(f, "{}", self.read_write);
        }
        write!(f, "{} ({})", self.host, self.read_write)
    }
}
