//! Channels to other members, and ports of this host.

use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tonic::transport::{Channel, Endpoint};

const CONNECT_MAX: Duration = Duration::from_millis(500);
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
    Some(endpoint(address)?.connect_lazy())
}

/// A channel to `address` that is connected. `None` if no process answers there.
pub async fn connect(address: &str) -> Option<Channel> {
    pgha_tls::open(&endpoint(address)?).await.ok()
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
    let endpoint = endpoint.connect_timeout(CONNECT_MAX).tcp_nodelay(true);
    Some(endpoint)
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
