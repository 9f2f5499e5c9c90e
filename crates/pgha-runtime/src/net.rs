//! Channels to other members, and ports of this host.

use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpSocket;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// Timeout for TCP and TLS together: two long round trips and a lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Connect timeout for an operator's request, which is not retried: a handshake with a busy host
/// can be slow.
const OPERATION_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The address by which a process of this host reaches a port.
pub fn reachable(port: SocketAddr) -> SocketAddr {
    let ip = match port.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, port.port())
}

/// A channel to `address` that connects on first use and after each failure. Returns `None` for an
/// invalid address. It sends no keepalives: every call and stream has its own shorter deadline, and
/// an idle sidecar wakes less.
pub fn channel(address: &str) -> Option<Channel> {
    Some(pgha_tls::open_lazy(&endpoint(address)?))
}

/// A channel without TLS, for a self-authenticating message that a process without the secret must
/// send immediately.
pub fn plain_channel(address: &str) -> Option<Channel> {
    Some(pgha_tls::Dialer::Open.open_lazy(&endpoint(address)?))
}

/// Connects to `address` with the timeout `within`.
pub async fn connect(address: &str, within: Duration) -> Result<Channel, Status> {
    let endpoint = endpoint(address).ok_or_else(|| Status::unavailable("invalid address"))?;
    let opened = pgha_tls::open(&endpoint.connect_timeout(within)).await;
    opened.map_err(|error| Status::from_error(error.into()))
}

/// Connects to `address` through `dialer`. The error is the root cause.
pub async fn open(dialer: &pgha_tls::Dialer, address: &str) -> Result<Channel, String> {
    let endpoint = endpoint(address).ok_or("invalid address")?;
    let opened = dialer
        .open(&endpoint.connect_timeout(OPERATION_CONNECT_TIMEOUT))
        .await;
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
    Some(endpoint.connect_timeout(CONNECT_TIMEOUT))
}

/// Begins `count` TCP connections to `address` at once, and returns how many failed.
/// `None` if the name does not resolve, which says nothing about the host.
pub async fn failed_connections(address: &str, count: usize, within: Duration) -> Option<usize> {
    let resolved = Vec::from_iter(tokio::net::lookup_host(address).await.ok()?);
    let attempts = std::iter::repeat_n(resolved, count).map(|resolved| async move {
        let any_answers = async {
            for address in resolved {
                if half_open(address).await.is_ok() {
                    return true;
                }
            }
            false
        };
        usize::from(tokio::time::timeout(within, any_answers).await != Ok(true))
    });
    Some(
        tokio::task::JoinSet::from_iter(attempts)
            .join_all()
            .await
            .into_iter()
            .sum(),
    )
}

/// Waits for the peer's SYN-ACK, and answers it with a reset, so that the listener never accepts the
/// connection. PostgreSQL would fork a backend for it.
async fn half_open(address: SocketAddr) -> io::Result<()> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    SockRef::from(&socket).set_tcp_quickack(false)?;
    socket.set_zero_linger()?;
    socket.connect(address).await.map(drop)
}

/// Whether the connection was refused. Unlike a timeout, that proves that the process is gone.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_test_connection_is_not_accepted() {
        const TESTS: usize = 20;
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let test = || failed_connections(&address, 1, Duration::from_secs(10));
        for _ in 0..TESTS {
            assert_eq!(test().await, Some(0));
        }
        // The kernel completes the handshake if this process stalls for 200 ms.
        let accepted = listener.incoming().map_while(Result::ok).count();
        assert!(accepted < TESTS / 2, "{accepted} were accepted");
        let closed = failed_connections("127.0.0.1:0", 2, Duration::from_secs(10));
        assert_eq!(closed.await, Some(2));
    }
}
