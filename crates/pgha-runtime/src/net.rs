//! Channels to other members, and ports of this host.

use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// Timeout for TCP and TLS together: two long round trips and a lost packet.
const CONNECT_MAX: Duration = Duration::from_millis(1500);
/// For an order of an operator, which is not repeated: a handshake with a busy host takes its time.
const ORDER_MAX: Duration = Duration::from_secs(3);

/// The address by which a process of this host reaches a port.
pub fn reachable(port: SocketAddr) -> SocketAddr {
    let ip = match port.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, port.port())
}

/// A channel to `address`, connected at its first use and again after each failure. `None` if the text is no
/// address. The channel sends no keepalives: each call and each stream has a deadline of its own that is
/// shorter, and an idle sidecar wakes less.
pub fn channel(address: &str) -> Option<Channel> {
    Some(pgha_tls::open_lazy(&endpoint(address)?))
}

/// A channel without TLS, for a message that proves itself: it leaves at once, by a process without the secret.
pub fn plain_channel(address: &str) -> Option<Channel> {
    Some(pgha_tls::Dialer::Open.open_lazy(&endpoint(address)?))
}

/// A channel to `address` that is connected `within` this time, or why there is none.
pub async fn connect(address: &str, within: Duration) -> Result<Channel, Status> {
    let endpoint = endpoint(address).ok_or_else(|| Status::unavailable("it is no address"))?;
    let opened = pgha_tls::open(&endpoint.connect_timeout(within)).await;
    opened.map_err(|error| Status::from_error(error.into()))
}

/// A channel to `address` that is connected by `dialer`, or why there is none.
pub async fn open(dialer: &pgha_tls::Dialer, address: &str) -> Result<Channel, String> {
    let endpoint = endpoint(address).ok_or("it is no address")?;
    let opened = dialer.open(&endpoint.connect_timeout(ORDER_MAX)).await;
    opened.map_err(|error| {
        let mut cause: &dyn Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        cause.to_string()
    })
}

fn endpoint(address: &str) -> Option<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
    Some(endpoint.connect_timeout(CONNECT_MAX))
}

/// Whether the other host's kernel answered that no process listens. That proves that the process is gone, as
/// silence never does.
pub fn is_refused(error: &(dyn Error + 'static)) -> bool {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<io::Error>()
            && error.kind() == io::ErrorKind::ConnectionRefused
        {
            return true;
        }
        cause = error.source();
    }
    false
}
