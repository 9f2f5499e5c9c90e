//! The first packet of a sidecar that forwards a connection.
//!
//! It has the form of a startup packet (PostgreSQL manual, 55.7 "StartupMessage") with a request
//! code of pgha's own. So the receiver reads it like any first packet, and a PostgreSQL that gets
//! it by mistake refuses it.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use pgha_core::{ClusterId, Epoch, Secret};
use ring::aead::{self, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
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
/// Version 3 adds a nonce and an encrypted cancel request instead.
const WITH_CANCEL_BYTES_MIN: usize = PREAMBLE_BYTES + NONCE_LEN;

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
    pub fn encode_with_client(&self, client: SocketAddr, key: &OriginKey) -> Vec<u8> {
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

    /// Encodes the preamble with a cancel request, whose key stays as secret as its client kept it.
    pub(crate) fn encode_with_cancel(&self, request: &[u8], key: &OriginKey) -> Vec<u8> {
        let mut header = self.encode();
        let length = WITH_CANCEL_BYTES_MIN + request.len() + aead::MAX_TAG_LEN;
        header[0..4].copy_from_slice(&(length as u32).to_be_bytes());
        header[17] = 3;
        let (nonce, mut sealed): ([u8; NONCE_LEN], _) = (rand::random(), request.to_vec());
        key.cipher()
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(header),
                &mut sealed,
            )
            .expect("a cancel request is short");
        [&header[..], &nonce, &sealed].concat()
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
            (WITH_CANCEL_BYTES_MIN.., Some(3)) => {}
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

    /// Returns what a decoded packet adds to the preamble, or `None` if that was not made with `key`.
    pub(crate) fn open(packet: &[u8], key: &OriginKey) -> Option<Forwarded> {
        let (header, rest) = packet.split_at_checked(PREAMBLE_BYTES)?;
        match header[17] {
            2 => {
                let (message, mac) = packet.split_last_chunk::<MAC_BYTES>()?;
                let (ip, rest) = rest.split_first_chunk::<16>()?;
                let port = u16::from_be_bytes(*rest.first_chunk()?);
                let client = (IpAddr::from(*ip).to_canonical(), port).into();
                key.verify(message, mac)
                    .then_some(Forwarded::Client(client))
            }
            3 => {
                let (nonce, sealed) = rest.split_first_chunk()?;
                let (nonce, mut sealed) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
                let request = key
                    .cipher()
                    .open_in_place(nonce, Aad::from(header), &mut sealed);
                Some(Forwarded::Cancel(request.ok()?.to_vec()))
            }
            _ => Some(Forwarded::Anonymous),
        }
    }
}

/// What a member forwards.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Forwarded {
    /// The connection of the client at this address.
    Client(SocketAddr),
    /// A cancel request that the client had encrypted.
    Cancel(Vec<u8>),
    /// Only an unencrypted cancel request may follow.
    Anonymous,
}

/// How client addresses are preserved behind the proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origins {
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

    fn cipher(&self) -> LessSafeKey {
        let key = UnboundKey::new(
            &aead::CHACHA20_POLY1305,
            self.sign(b"cancel requests").as_ref(),
        );
        LessSafeKey::new(key.expect("both have 32 bytes"))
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
