//! Announces a newly acquired address to the neighbours on a link several times, by gratuitous ARP
//! or unsolicited neighbour advertisements.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

use etherparse::icmpv6::NeighborAdvertisementHeader;
use etherparse::{ArpHardwareId, ArpOperation, ArpPacket, EtherType, Icmpv6Type, PacketBuilder};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockType, bind, send as send_frame, socket,
};

use crate::Error;
use crate::kernel::Link;

const BROADCAST_MAC: [u8; 6] = [0xff; 6];
const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// Receivers accept neighbour discovery only with this hop limit, which shows that no router
/// forwarded it.
const HOP_LIMIT: u8 = 255;
/// Type and length, in units of eight bytes, of the option that holds the sender's link address.
const LINK_ADDRESS: [u8; 2] = [2, 1];

pub(crate) fn send(address: IpAddr, link: &Link) -> Result<(), Error> {
    let kernel = |error| Error::Kernel {
        what: "could not announce the address",
        error,
    };
    let frame = match address {
        IpAddr::V4(ip) => arp(ip, link.mac),
        IpAddr::V6(ip) => advertisement(ip, link.mac),
    };
    let frame = frame.map_err(kernel)?;
    let sent = || -> nix::Result<usize> {
        // Without a protocol the socket receives nothing.
        let socket = socket(
            AddressFamily::Packet,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            None,
        )?;
        bind(socket.as_raw_fd(), &link.address)?;
        send_frame(socket.as_raw_fd(), &frame, MsgFlags::empty())
    };
    sent().map(drop).map_err(|errno| kernel(errno.into()))
}

/// An ARP announcement (RFC 5227): the host requests its own address, and every neighbour caches
/// the sender.
fn arp(ip: Ipv4Addr, mac: [u8; 6]) -> io::Result<Vec<u8>> {
    let packet = ArpPacket::new(
        ArpHardwareId::ETHERNET,
        EtherType::IPV4,
        ArpOperation::REQUEST,
        &mac,
        &ip.octets(),
        &[0; 6],
        &ip.octets(),
    );
    let packet = packet.map_err(io::Error::other)?;
    let mut frame = Vec::new();
    let builder = PacketBuilder::ethernet2(mac, BROADCAST_MAC).arp(packet);
    builder.write(&mut frame).map_err(io::Error::other)?;
    Ok(frame)
}

fn advertisement(ip: Ipv6Addr, mac: [u8; 6]) -> io::Result<Vec<u8>> {
    let kind = Icmpv6Type::NeighborAdvertisement(NeighborAdvertisementHeader {
        router: false,
        solicited: false,
        r#override: true,
    });
    let content = [ip.octets().as_slice(), &LINK_ADDRESS, &mac].concat();
    let mut frame = Vec::new();
    PacketBuilder::ethernet2(mac, ALL_NODES_MAC)
        .ipv6(ip.octets(), ALL_NODES.octets(), HOP_LIMIT)
        .icmpv6(kind)
        .write(&mut frame, &content)
        .map_err(io::Error::other)?;
    Ok(frame)
}

/// When to announce an address after acquiring it. A frozen host's kernel answers for the address
/// until it expires, and could override a single announcement.
const ANNOUNCE_DELAYS_MS: [u64; 3] = [0, 500, 1000];
/// The announcements never end: another member may take the address during an outage of this host's
/// network, and neighbours then keep that member's MAC address.
const ANNOUNCE_INTERVAL_MS: u128 = 2000;

/// The announcements of one address since it was taken.
pub(crate) struct Schedule {
    began: Instant,
    done: u128,
}

impl Schedule {
    pub(crate) const fn starting_at(began: Instant) -> Self {
        Self { began, done: 0 }
    }

    /// Whether to announce the address now. Missed announcements are merged into one.
    pub(crate) fn is_due(&mut self, now: Instant) -> bool {
        let passed = now.saturating_duration_since(self.began);
        let is_due = |after: &&u64| Duration::from_millis(**after) <= passed;
        let due = ANNOUNCE_DELAYS_MS.iter().take_while(is_due).count() as u128;
        let due = due + passed.as_millis() / ANNOUNCE_INTERVAL_MS;
        std::mem::replace(&mut self.done, due) < due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcements_begin_quickly_and_go_on() {
        let began = Instant::now();
        let mut schedule = Schedule::starting_at(began);
        let mut due = Vec::new();
        for ms in (0..11_000).step_by(100) {
            if schedule.is_due(began + Duration::from_millis(ms)) {
                due.push(ms);
            }
        }
        assert_eq!(due, [0, 500, 1000, 2000, 4000, 6000, 8000, 10_000]);
        let mut late = Schedule::starting_at(began);
        let after = |seconds| began + Duration::from_secs(seconds);
        assert!(late.is_due(after(3)));
        assert!(!late.is_due(after(3)));
        assert!(late.is_due(after(4)));
    }
}
