//! Socket options, and the calls that need them.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::os::fd::{AsFd, AsRawFd as _};
use std::time::Duration;

use nix::libc;
use socket2::{Domain, Protocol, SockAddr, SockAddrStorage, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::preamble::PortKind;

/// How many connections may wait to be accepted; the kernel caps it at `net.core.somaxconn`.
pub(crate) const BACKLOG: i32 = 4096;
/// A client that vanished without a sign loses its locks after 35 seconds, as with pgha's defaults for PostgreSQL.
const CLIENT_IDLE: Duration = Duration::from_secs(5);
const CLIENT_INTERVAL: Duration = Duration::from_secs(1);
const CLIENT_PROBES: u32 = 30;
/// Another member that vanished is noticed after about 40 seconds, idle or not. Sessions have to
/// outlast an outage of 20 seconds, after which TCP may need almost as long again for its next
/// retransmission.
const MEMBER_IDLE: Duration = Duration::from_secs(10);
const MEMBER_INTERVAL: Duration = Duration::from_secs(2);
const MEMBER_PROBES: u32 = 15;
const MEMBER_USER_TIMEOUT: Duration = Duration::from_secs(40);

/// A listening socket. On Linux the accepted sockets inherit its options, which saves a handful of
/// system calls for each connection.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&keepalive(CLIENT_IDLE, CLIENT_INTERVAL, CLIENT_PROBES))?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Connects to another member, with keepalives that detect its failure quickly.
pub async fn connect_member(
    address: SocketAddr,
    kind: PortKind,
    limit: Duration,
) -> io::Result<TcpStream> {
    let stream = connect(socket_for(address)?, address, limit).await?;
    let socket = SockRef::from(&stream);
    socket.set_tcp_keepalive(&keepalive(MEMBER_IDLE, MEMBER_INTERVAL, MEMBER_PROBES))?;
    if kind == PortKind::ReadOnly {
        // This timeout also closes a connection to a live member that does not read, and would
        // abort a bulk load waiting for a lock. Read-write sessions therefore end with their
        // primary's epoch, or through `set_user_timeout`.
        socket.set_tcp_user_timeout(Some(MEMBER_USER_TIMEOUT))?;
    }
    Ok(stream)
}

/// If `bounded`, makes `stream` fail when sent data stays unacknowledged. Otherwise restores the
/// kernel's default of about 15 minutes; no keepalive probes are sent while data is in flight
/// (tcp(7)).
pub(crate) fn set_user_timeout(stream: &TcpStream, bounded: bool) {
    let limit = bounded.then_some(MEMBER_USER_TIMEOUT);
    if let Err(error) = SockRef::from(stream).set_tcp_user_timeout(limit) {
        tracing::debug!(%error, "could not set TCP_USER_TIMEOUT");
    }
}

fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

async fn connect(socket: TcpSocket, address: SocketAddr, limit: Duration) -> io::Result<TcpStream> {
    match timeout(limit, socket.connect(address)).await {
        Ok(connected) => connected,
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("timed out after {limit:?}"),
        )),
    }
}

/// Resets the connection, even if another process has it open too. That discards what the kernel has
/// not sent yet: replies that were not delivered when the gate shut must not be delivered afterwards.
#[allow(unsafe_code)]
pub(crate) fn reset(stream: &impl AsFd) {
    let socket = SockRef::from(stream);
    // SAFETY: zeros are a valid address of the family `AF_UNSPEC`.
    let unspecified = unsafe { SockAddr::new(SockAddrStorage::zeroed(), 16) };
    // Some kernels refuse this while a thread waits on the socket.
    if socket.connect(&unspecified).is_err() {
        let _ = socket.set_linger(Some(Duration::ZERO));
        let _ = socket.shutdown(Shutdown::Both);
    }
}

/// The bytes that a connection has received, and those that its peer has acknowledged.
#[allow(unsafe_code)]
pub(crate) fn transferred_bytes(stream: &std::net::TcpStream) -> [u64; 2] {
    // `struct tcp_info` up to `tcpi_bytes_received`.
    let mut info = [0_u64; 17];
    let (fd, mut len) = (stream.as_raw_fd(), size_of_val(&info) as libc::socklen_t);
    // SAFETY: the kernel writes at most `len` bytes.
    unsafe {
        libc::getsockopt(
            fd,
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut len,
        )
    };
    let [.., acknowledged, received] = info;
    [received, acknowledged]
}

fn keepalive(idle: Duration, interval: Duration, probes: u32) -> TcpKeepalive {
    TcpKeepalive::new()
        .with_time(idle)
        .with_interval(interval)
        .with_retries(probes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `COPY` behind a lock sends more than the buffers hold, and PostgreSQL reads nothing until
    /// the lock is free.
    #[tokio::test]
    async fn read_write_connections_have_no_user_timeout() {
        let member = tokio::net::TcpListener::bind("127.0.0.1:0").await;
        let member = member.expect("a free port");
        let address = member.local_addr().expect("bound");
        for (kind, expected) in [
            (PortKind::ReadWrite, None),
            (PortKind::ReadOnly, Some(MEMBER_USER_TIMEOUT)),
        ] {
            let limit = Duration::from_secs(5);
            let stream = connect_member(address, kind, limit).await.expect("there");
            let found = SockRef::from(&stream).tcp_user_timeout().expect("a socket");
            assert_eq!(found.filter(|time| !time.is_zero()), expected, "{kind:?}");
        }
    }
}
