//! How the port hands a client over.
//!
//! It sends the postmaster one datagram: an [`Offer`] with two descriptors, the client's socket and
//! the *ticket*, which is one end of a socket pair. The backend reads the client's first packet from
//! the ticket, and writes reports of one byte to it. The ticket closes when the backend exits.
//!
//! A backend leaves the client's socket alone until it has written [`ANSWERED`]. So the port can
//! withdraw an offer by shutting its end down for reading: either it finds that byte, or the backend
//! fails to write it.

use core::net::{IpAddr, SocketAddr};

use crate::gate::Client;

/// PostgreSQL does not offer the requested encryption. The port tells the client, and writes its
/// next packet to the ticket.
pub const DECLINED: u8 = b'N';
/// PostgreSQL accepts no sessions now. The client has received nothing.
pub const NOT_READY: u8 = b'!';
/// The backend has taken over the client's socket.
pub const ANSWERED: u8 = b'A';
/// The client has received its first ReadyForQuery.
pub const LOGGED_IN: u8 = b'L';
/// The client has sent the cancel request that follows, encrypted. The backend waits until the port
/// has forwarded it and closes the ticket.
pub const CANCEL: u8 = b'C';

/// `pg_hba.conf` applies to offered clients and to the Unix socket. A connection to PostgreSQL's own
/// TCP port gets the rules of the first valid file that has one of these further extensions instead.
pub const DIRECT_RULES: [&str; 2] = ["direct", "members"];

const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;
const ADDRESS_BYTES_MAX: usize = 28;

/// A client for the postmaster.
#[derive(Clone, Copy, Debug)]
pub struct Offer(pub [u8; Self::BYTES]);

impl Offer {
    /// The kind of client, its term, and its address as a `struct sockaddr`.
    pub const BYTES: usize = 9 + ADDRESS_BYTES_MAX;

    /// PostgreSQL will see the client at `address`.
    pub fn new(client: Client, address: SocketAddr) -> Self {
        let (kind, term) = match client {
            Client::Direct => (b'd', 0),
            Client::Sidecar => (b's', 0),
            Client::Writer { term } => (b'w', term),
            Client::Reader { term } => (b'r', term),
        };
        let mut bytes = [0; Self::BYTES];
        bytes[0] = kind;
        bytes[1..9].copy_from_slice(&term.to_ne_bytes());
        let to = &mut bytes[9..];
        to[2..4].copy_from_slice(&address.port().to_be_bytes());
        // An IPv4 rule in `pg_hba.conf` would not match `::ffff:10.0.0.1`.
        match address.ip().to_canonical() {
            IpAddr::V4(ip) => {
                to[..2].copy_from_slice(&AF_INET.to_ne_bytes());
                to[4..8].copy_from_slice(&ip.octets());
            }
            IpAddr::V6(ip) => {
                to[..2].copy_from_slice(&AF_INET6.to_ne_bytes());
                to[8..24].copy_from_slice(&ip.octets());
            }
        }
        Self(bytes)
    }

    /// Which rule of the gate applies to the client.
    pub fn client(&self) -> Client {
        let [kind, a, b, c, d, e, f, g, h, ..] = self.0;
        let term = u64::from_ne_bytes([a, b, c, d, e, f, g, h]);
        match kind {
            b's' => Client::Sidecar,
            b'w' => Client::Writer { term },
            b'r' => Client::Reader { term },
            _ => Client::Direct,
        }
    }

    /// The client's address as `accept` returns it.
    pub fn address(&self) -> &[u8] {
        let address = &self.0[9..];
        match address.starts_with(&AF_INET.to_ne_bytes()) {
            true => &address[..16],
            false => address,
        }
    }
}
