//! Latency between members, on kernels without `netem`.
//!
//! The bridge drops the TCP frames concerned ([`Cut::Delayed`]). A packet socket has seen them
//! before that, and sends them to the destination's port later. Handshakes, acknowledgements and
//! keepalives are therefore delayed too. Of the other cuts, only those of whole hosts or links
//! apply to these frames.

use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use anyhow::Context;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, recvfrom, sendto,
    setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;
use parking_lot::Mutex;

use super::{Cut, Network, run};

/// `PACKET_OUTGOING` in packet(7).
const OUTGOING: u8 = 4;
const ETHERNET_HEADER: usize = 14;
const TCP: u8 = 6;

/// Forwards frames late until it is dropped.
#[derive(Debug)]
pub struct Delay {
    stop: Arc<AtomicBool>,
}

struct Frame {
    due: Instant,
    port: LinkAddr,
    bytes: Vec<u8>,
}

impl Delay {
    /// Delays frames between all members, or only those of `host`, by 90 to 100 % of `one_way`.
    pub fn start(
        network: &Network,
        host: Option<usize>,
        one_way: Duration,
    ) -> anyhow::Result<Self> {
        let members = network.members();
        for member in 0..members {
            // A packet socket cannot send a frame that is larger than the MTU.
            let name = network.host(member).name();
            run(&format!("ip -n {name} link set eth0 gso_max_segs 1"))?;
        }
        let (socket, ports) = network
            .bridge()
            .run_inside(move || open(members))
            .context("cannot open a packet socket on the bridge")?;
        let (socket, stop) = (Arc::new(socket), Arc::<AtomicBool>::default());
        let (queue, queued) = mpsc::channel();
        let capture = Capture {
            socket: Arc::clone(&socket),
            ports,
            host,
            cuts: Arc::clone(&network.cuts),
            one_way,
            stop: Arc::clone(&stop),
        };
        std::thread::spawn(move || capture.run(&queue));
        std::thread::spawn(move || deliver(&socket, &queued));
        Ok(Self { stop })
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Returns a socket that sees all frames of this namespace, and the bridge port of each member.
fn open(members: usize) -> std::io::Result<(OwnedFd, Vec<LinkAddr>)> {
    let (family, flags) = (AddressFamily::Packet, SockFlag::SOCK_CLOEXEC);
    let socket = socket(family, SockType::Raw, flags, SockProtocol::EthAll)?;
    setsockopt(&socket, sockopt::RcvBufForce, &(8 << 20))?;
    setsockopt(&socket, sockopt::ReceiveTimeout, &TimeVal::new(0, 100_000))?;
    let port = |member| {
        nix::ifaddrs::getifaddrs()?
            .filter(|interface| interface.interface_name == format!("p{member}"))
            .find_map(|interface| interface.address?.as_link_addr().copied())
            .ok_or_else(|| std::io::Error::other(format!("the bridge has no port p{member}")))
    };
    let ports = (0..members).map(port).collect::<Result<_, _>>()?;
    Ok((socket, ports))
}

struct Capture {
    socket: Arc<OwnedFd>,
    ports: Vec<LinkAddr>,
    cuts: Arc<Mutex<Vec<(Cut, u64)>>>,
    host: Option<usize>,
    one_way: Duration,
    stop: Arc<AtomicBool>,
}

impl Capture {
    fn run(self, queue: &Sender<Frame>) {
        let mut buffer = vec![0; 1 << 16];
        while !self.stop.load(Ordering::Relaxed) {
            let received = recvfrom::<LinkAddr>(self.socket.as_raw_fd(), &mut buffer);
            if let Ok((length, Some(from))) = received
                && from.pkttype() != OUTGOING
                && let Some(port) = self.destination(&buffer[..length])
            {
                let due = Instant::now() + self.one_way.mul_f64(rand::random_range(0.9..=1.0));
                let bytes = buffer[..length].to_vec();
                let _ended = queue.send(Frame { due, port, bytes });
            }
        }
    }

    /// Returns the destination's port if this is a TCP frame to delay.
    fn destination(&self, frame: &[u8]) -> Option<LinkAddr> {
        let ip = frame.get(ETHERNET_HEADER..ETHERNET_HEADER + 20)?;
        if frame[12..14] != [0x08, 0x00] || ip[9] != TCP {
            return None;
        }
        let member = |at: usize| {
            let address = IpAddr::from([ip[at], ip[at + 1], ip[at + 2], ip[at + 3]]);
            (0..self.ports.len()).find(|member| Network::address(*member) == address)
        };
        let (from, to) = (member(12)?, member(16)?);
        let is_delayed = self.host.is_none_or(|host| host == from || host == to);
        let drops = [
            Cut::Host(from),
            Cut::Host(to),
            Cut::Between(from, to),
            Cut::Between(to, from),
        ];
        let is_cut = self.cuts.lock().iter().any(|(cut, _)| drops.contains(cut));
        (is_delayed && !is_cut).then(|| self.ports[to])
    }
}

fn deliver(socket: &OwnedFd, queued: &Receiver<Frame>) {
    for mut frame in queued {
        std::thread::sleep(frame.due.saturating_duration_since(Instant::now()));
        set_tcp_checksum(&mut frame.bytes[ETHERNET_HEADER..]);
        let flags = MsgFlags::empty();
        let _lost = sendto(socket.as_raw_fd(), &frame.bytes, &frame.port, flags);
    }
}

/// Computes the checksum (RFC 1071), which a veth device leaves out.
fn set_tcp_checksum(packet: &mut [u8]) {
    let (ip, tcp) = packet.split_at_mut(usize::from(packet[0] & 0xf) * 4);
    let sum_of = |bytes: &[u8]| -> usize {
        let word = |pair: &[u8]| u16::from_be_bytes([pair[0], *pair.get(1).unwrap_or(&0)]);
        bytes.chunks(2).map(word).map(usize::from).sum()
    };
    tcp[16..18].fill(0);
    let mut sum = sum_of(&ip[12..20]) + usize::from(TCP) + tcp.len() + sum_of(tcp);
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    tcp[16..18].copy_from_slice(&(!(sum as u16)).to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netns::{Cut, RAFT, skip_if_unavailable};
    use std::io::{Read, Write};
    use std::net::SocketAddr;

    #[test]
    fn handshakes_and_large_writes_arrive_late_and_intact() -> anyhow::Result<()> {
        const ONE_WAY: Duration = Duration::from_millis(100);
        const TIMEOUT: Duration = Duration::from_secs(30);
        if skip_if_unavailable("handshakes_and_large_writes_arrive_late_and_intact") {
            return Ok(());
        }
        let network = Network::new(2)?;
        let at = SocketAddr::new(Network::address(0), RAFT);
        let listener = network.host(0).listen(at)?;
        let _delay = Delay::start(&network, Some(0), ONE_WAY)?;
        network.cut(Cut::Delayed(Some(0)))?;
        let began = Instant::now();
        let mut client = network.host(1).connect(at, TIMEOUT)?;
        assert!(began.elapsed() >= ONE_WAY.mul_f64(1.8));
        let (mut server, _) = listener.accept()?;
        server.set_read_timeout(Some(TIMEOUT))?;
        let sent: Vec<u8> = (0..=250).cycle().take(20_001).collect();
        client.write_all(&sent)?;
        let mut received = vec![0; sent.len()];
        server.read_exact(&mut received)?;
        assert_eq!(received, sent);
        Ok(())
    }
}
