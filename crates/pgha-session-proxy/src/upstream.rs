//! Opens connections to a member's port.

use std::io;
use std::net::SocketAddr;

use pgha_postgres::TlsStream;
use pgha_proxy::{PortKind, connect_member, proxy_header};
use pgha_session::Encryption;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_util::either::Either;

use crate::config::{Config, MemberAddress};
use crate::registry::CancelTarget;

const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
const CANCEL_REQUEST_CODE: [u8; 4] = [4, 210, 22, 46];

pub(crate) type Stream = Either<TcpStream, TlsStream<TcpStream>>;

/// Connects on behalf of `client`, and negotiates TLS.
pub(crate) async fn connect(
    config: &Config,
    member: &MemberAddress,
    port: PortKind,
    client: SocketAddr,
    allows_tls: bool,
) -> io::Result<(Stream, Option<Encryption>)> {
    let mut stream = connect_member(member.port(port), port, config.limits.connect_timeout).await?;
    if config.sends_proxy_header {
        // The client's loopback address would pass for one on the member's host.
        let origin = SocketAddr::new(stream.local_addr()?.ip(), client.port());
        stream
            .write_all(&proxy_header(origin, member.port(port)))
            .await?;
    }
    let Some(tls) = config.tls.as_ref().filter(|_| allows_tls) else {
        return Ok((Either::Left(stream), None));
    };
    stream.write_all(&SSL_REQUEST).await?;
    let response = stream
        .read_u8()
        .await
        .map_err(|error| match config.sends_proxy_header {
            true => with_hint(
                &error,
                "--send-proxy requires this host in proxy.trusted_proxies",
            ),
            false => error,
        });
    match response? {
        b'S' => {
            let host = tls.host.as_ref().unwrap_or(&member.host);
            let stream = tls.connector.connect(host, stream).await;
            let stream = stream.map_err(|error| match tls.is_verified {
                true => with_hint(&error, "see --sslhost and --sslrootcert of pgha proxy"),
                false => error,
            })?;
            let encryption = Encryption {
                is_verified: tls.is_verified,
                certificate_hash: stream.certificate_hash().map(Vec::from),
            };
            Ok((Either::Right(stream), Some(encryption)))
        }
        b'N' if config.session.falls_back_to_plaintext => Ok((Either::Left(stream), None)),
        _ => Err(io::Error::other(
            "the member has no server that offers TLS, which --sslmode requires",
        )),
    }
}

fn with_hint(error: &io::Error, hint: &str) -> io::Error {
    io::Error::other(format!("{error} ({hint})"))
}

/// Forwards a cancel request, and waits until the server has acted on it. The request is not
/// encrypted, so that the member can recognize it and pass it to every replica.
pub(crate) async fn cancel(config: &Config, (member, port, key): CancelTarget) -> io::Result<()> {
    let mut stream = connect_member(member.port(port), port, config.limits.connect_timeout).await?;
    let length = (key.len() as u32 + 8).to_be_bytes();
    stream
        .write_all(&[&length[..], &CANCEL_REQUEST_CODE, &key].concat())
        .await?;
    stream.read(&mut [0]).await.map(drop)
}
