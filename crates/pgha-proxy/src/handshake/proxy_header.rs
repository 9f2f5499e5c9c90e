//! The PROXY protocol, by which load balancers report client addresses (HAProxy's
//! `proxy-protocol.txt`).

use std::net::SocketAddr;

use ppp::{HeaderResult, PartialResult as _, v1, v2};

/// Whether the bytes start a PROXY header. No PostgreSQL packet is long enough to begin this way.
pub(super) fn is_header(bytes: &[u8]) -> bool {
    matches!(bytes.first(), Some(b'P' | b'\r'))
}

/// Parses a header into the client's address (absent for health checks) and the header's length.
/// Returns `None` if it is incomplete.
pub(super) fn read(bytes: &[u8]) -> Result<Option<(Option<SocketAddr>, usize)>, &'static str> {
    let found = HeaderResult::parse(bytes);
    if found.is_incomplete() {
        return Ok(None);
    }
    match found {
        HeaderResult::V1(Ok(header)) => {
            let client = match header.addresses {
                v1::Addresses::Tcp4(ip) => Some((ip.source_address, ip.source_port).into()),
                v1::Addresses::Tcp6(ip) => Some((ip.source_address, ip.source_port).into()),
                v1::Addresses::Unknown => None,
            };
            Ok(Some((client, header.header.len())))
        }
        HeaderResult::V2(Ok(header)) => {
            let client = match header.addresses {
                _ if header.command == v2::Command::Local => None,
                v2::Addresses::IPv4(ip) => Some((ip.source_address, ip.source_port).into()),
                v2::Addresses::IPv6(ip) => Some((ip.source_address, ip.source_port).into()),
                v2::Addresses::Unix(_) | v2::Addresses::Unspecified => None,
            };
            Ok(Some((client, header.len())))
        }
        HeaderResult::V1(Err(_)) | HeaderResult::V2(Err(_)) => Err("invalid PROXY protocol header"),
    }
}

/// The header for a client of this process.
pub fn write(client: SocketAddr, port: SocketAddr) -> Vec<u8> {
    // Both addresses have to be of one family.
    let port = match (client, port) {
        (SocketAddr::V4(_), SocketAddr::V6(_)) => ([0, 0, 0, 0], port.port()).into(),
        (SocketAddr::V6(_), SocketAddr::V4(_)) => ([0_u16; 8], port.port()).into(),
        _ => port,
    };
    let header = v2::Builder::with_addresses(
        v2::Version::Two | v2::Command::Proxy,
        v2::Protocol::Stream,
        (client, port),
    );
    header.build().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn both_versions_carry_the_client_address() {
        let client = address("192.0.2.7:41000");
        let text = b"PROXY TCP4 192.0.2.7 10.0.0.1 41000 5432\r\n";
        assert_eq!(read(text), Ok(Some((Some(client), text.len()))));
        let six = address("[2001:db8::7]:41000");
        for (client, port) in [
            (client, "10.0.0.1:5432"),
            (six, "[2001:db8::1]:5432"),
            (six, "10.0.0.1:5432"),
            (client, "[2001:db8::1]:5432"),
        ] {
            let bytes = write(client, address(port));
            assert_eq!(
                read(&bytes),
                Ok(Some((Some(client), bytes.len()))),
                "{client}"
            );
            for end in 1..bytes.len() {
                assert_eq!(read(&bytes[..end]), Ok(None), "{end}");
            }
        }
        assert_eq!(read(b"PROXY UNKNOWN\r\n"), Ok(Some((None, 15))));
        assert!(read(b"PUT / HTTP/1.1\r\n\r\n").is_err());
    }
}
