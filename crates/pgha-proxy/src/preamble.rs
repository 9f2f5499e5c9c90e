//! The first packet of a sidecar that forwards a connection.
//!
//! It has the form of a startup packet (PostgreSQL manual, 55.7 "StartupMessage") with a request
//! code of pgha's own. So the receiver reads it like any first packet, and a PostgreSQL that gets
//! it by mistake refuses it.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use pgha_core::alias_address::AliasMap;
use pgha_core::{ClusterId, Epoch, Secret};
use ring::hmac;
use sha2::{Digest, Sha256};

/// The request code: "PGHA" in ASCII.
pub(crate) const REQUEST_CODE: u32 = u32::from_be_bytes(*b"PGHA");
/// int32 length, int32 code, u64 epoch, u8 kind, u8 version, u16 zero, 16 bytes cluster tag.
pub(crate) const PREAMBLE_BYTES: usize = 36;
/// Version 2 adds the client's address (16 bytes, as IPv6), u16 port, u16 zero, and a MAC of the
/// whole packet.
const WITH_CLIENT_BYTES: usize = PREAMBLE_BYTES + 20 + MAC_BYTES;
const MAC_BYTES: usize = 32;

/// Identifies a cluster on the wire: the first half of SHA-256 of the cluster id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterTag(pub [u8; 16]);

impl ClusterTag {
    /// The tag of a cluster.
    pub fn of(cluster: &ClusterId) -> Self {
        let digest = Sha256::digest(cluster.as_str().as_bytes());
        let mut tag = [0; 16];
        tag.copy_from_slice(&digest[..16]);
        Self(tag)
    }
}

/// Which of the two ports a connection came to, or is meant for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortKind {
    /// Routes to the primary, through its gate.
    ReadWrite,
    /// Routes to a replica; for a forwarded connection, to the receiving member's own.
    ReadOnly,
}

impl fmt::Display for PortKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ReadWrite => "read-write",
            Self::ReadOnly => "read-only",
        })
    }
}

/// The header of a forwarded connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Preamble {
    /// The epoch whose primary the sender believes the receiver to be.
    pub epoch: Epoch,
    /// Which service is meant.
    pub kind: PortKind,
    /// The sender's cluster.
    pub cluster: ClusterTag,
}

impl Preamble {
    /// Encodes the preamble with the client's address, signed with `key`.
    pub(crate) fn encode_with_client(&self, client: SocketAddr, key: &OriginKey) -> Vec<u8> {
        let mut bytes = self.encode().to_vec();
        bytes[0..4].copy_from_slice(&(WITH_CLIENT_BYTES as u32).to_be_bytes());
        bytes[17] = 2;
        let ip = match client.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        bytes.extend_from_slice(&ip.octets());
        bytes.extend_from_slice(&client.port().to_be_bytes());
        bytes.extend_from_slice(&[0; 2]);
        let mac = key.sign(&bytes);
        bytes.extend_from_slice(mac.as_ref());
        bytes
    }

    /// The bytes on the wire.
    pub fn encode(&self) -> [u8; PREAMBLE_BYTES] {
        let mut bytes = [0; PREAMBLE_BYTES];
        bytes[0..4].copy_from_slice(&(PREAMBLE_BYTES as u32).to_be_bytes());
        bytes[4..8].copy_from_slice(&REQUEST_CODE.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.epoch.0.to_be_bytes());
        bytes[16] = match self.kind {
            PortKind::ReadWrite => b'w',
            PortKind::ReadOnly => b'r',
        };
        bytes[17] = 1;
        bytes[20..36].copy_from_slice(&self.cluster.0);
        bytes
    }

    /// Reads a packet whose length and request code have been seen. The error names what is not
    /// understood.
    pub(crate) fn decode(packet: &[u8]) -> Result<Self, &'static str> {
        match (packet.len(), packet.get(17)) {
            (PREAMBLE_BYTES, Some(1)) | (WITH_CLIENT_BYTES, Some(2)) => {}
            (PREAMBLE_BYTES | WITH_CLIENT_BYTES, _) => return Err("unsupported version"),
            _ => return Err("wrong length"),
        }
        let kind = match packet[16] {
            b'w' => PortKind::ReadWrite,
            b'r' => PortKind::ReadOnly,
            _ => return Err("unknown port type"),
        };
        let mut epoch = [0; 8];
        epoch.copy_from_slice(&packet[8..16]);
        let mut cluster = [0; 16];
        cluster.copy_from_slice(&packet[20..36]);
        Ok(Self {
            epoch: Epoch(u64::from_be_bytes(epoch)),
            kind,
            cluster: ClusterTag(cluster),
        })
    }

    /// Extracts the client's address from a decoded packet; `None` if it has none. Fails if the MAC
    /// is invalid.
    pub(crate) fn decode_client(
        packet: &[u8],
        key: &OriginKey,
    ) -> Result<Option<SocketAddr>, InvalidMac> {
        let Some((message, mac)) = packet.split_at_checked(WITH_CLIENT_BYTES - MAC_BYTES) else {
            return Ok(None);
        };
        if !key.verify(message, mac) {
            return Err(InvalidMac);
        }
        let mut ip = [0; 16];
        ip.copy_from_slice(&message[PREAMBLE_BYTES..PREAMBLE_BYTES + 16]);
        let port = u16::from_be_bytes([message[PREAMBLE_BYTES + 16], message[PREAMBLE_BYTES + 17]]);
        Ok(Some((IpAddr::from(ip).to_canonical(), port).into()))
    }
}

/// The preamble was not signed with the members' key.
pub(crate) struct InvalidMac;

/// How client addresses are preserved behind the proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origins {
    /// The alias addresses from which to connect to the local PostgreSQL. With `None`, the source
    /// address does not identify the client.
    pub aliases: Option<Arc<AliasMap>>,
    /// The key with which members sign the client addresses that they forward.
    pub key: Option<OriginKey>,
    /// Whether a standalone proxy sends client addresses in a PROXY header.
    pub sends_proxy_header: bool,
}

/// The key that authenticates client addresses forwarded between members.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct OriginKey([u8; 32]);

impl OriginKey {
    /// Derives the key from a secret that only members have.
    pub fn of(secret: &Secret) -> Self {
        let digest = Sha256::new()
            .chain_update(b"pgha origin of clients\0")
            .chain_update(secret.expose());
        Self(digest.finalize().into())
    }

    /// Computes the MAC of a message.
    pub(crate) fn sign(&self, message: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), message)
    }

    pub(crate) fn verify(&self, message: &[u8], mac: &[u8]) -> bool {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        hmac::verify(&key, message, mac).is_ok()
    }
}

impl fmt::Debug for OriginKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OriginKey")
    }
}
