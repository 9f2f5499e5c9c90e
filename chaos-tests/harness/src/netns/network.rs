//! The test network: namespaces joined by a bridge, nft rules that partition it, and name
//! resolution like a container service's DNS.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::Context;
use parking_lot::{Mutex, MutexGuard};

use super::{Namespace, POSTGRES, run, unavailable_reason};
use crate::sweep::{self, NETNS_ETC};

static SEQUENCE: AtomicU32 = AtomicU32::new(0);
/// No server listens there, so a name that is missing from the hosts file fails immediately.
const NO_SERVER: &str = "nameserver 127.0.0.1\noptions attempts:1 timeout:1\n";

/// A bridge with one port for each host, and one more for clients.
#[derive(Debug)]
pub struct Network {
    bridge: Namespace,
    hosts: Vec<Namespace>,
    /// The active cuts, each with its drop counter's initial value.
    pub(super) cuts: Arc<Mutex<Vec<(Cut, u64)>>>,
}

impl Network {
    /// Makes `hosts` namespaces and one for clients, the last.
    pub fn new(hosts: usize) -> anyhow::Result<Self> {
        if let Some(reason) = unavailable_reason() {
            anyhow::bail!(reason);
        }
        sweep::once();
        let number = SEQUENCE.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("{}{number}", sweep::prefix());
        let mut network = Self {
            bridge: Namespace::named(format!("{prefix}sw")),
            hosts: Vec::new(),
            cuts: Arc::default(),
        };
        network.build_bridge()?;
        for index in 0..=hosts {
            let host = Namespace::named(format!("{prefix}h{index}"));
            network.hosts.push(host);
            network.attach_host(index)?;
        }
        Ok(network)
    }

    fn build_bridge(&self) -> anyhow::Result<()> {
        let name = &self.bridge.name;
        run(&format!("ip netns add {name}"))?;
        run(&format!("ip -n {name} link add br0 type bridge"))?;
        run(&format!("ip -n {name} link set br0 up"))?;
        self.nft("add table bridge cut")?;
        self.nft(
            "add chain bridge cut frames { type filter hook forward priority 0 ; policy accept ; }",
        )
        .map(drop)
    }

    fn attach_host(&self, index: usize) -> anyhow::Result<()> {
        let (bridge, host) = (&self.bridge.name, &self.hosts[index].name);
        let address = Self::address(index);
        run(&format!("ip netns add {host}"))?;
        run(&format!("ip -n {host} link set lo up"))?;
        run(&format!(
            "ip -n {bridge} link add p{index} type veth peer name eth0 netns {host}"
        ))?;
        run(&format!("ip -n {bridge} link set p{index} master br0 up"))?;
        run(&format!("ip -n {host} addr add {address}/24 dev eth0"))?;
        run(&format!("ip -n {host} link set eth0 up")).map(drop)
    }

    /// The address of a host; the clients' is the one after the last member's.
    pub fn address(index: usize) -> IpAddr {
        let last = u8::try_from(index + 1).unwrap_or(u8::MAX);
        IpAddr::V4(Ipv4Addr::new(10, 77, 0, last))
    }

    /// The namespace of a member.
    pub fn host(&self, index: usize) -> &Namespace {
        &self.hosts[index]
    }

    /// The number of hosts, without the one for clients.
    pub const fn members(&self) -> usize {
        self.hosts.len() - 1
    }

    pub(super) const fn bridge(&self) -> &Namespace {
        &self.bridge
    }

    /// The namespace of clients.
    pub fn client(&self) -> &Namespace {
        self.hosts.last().unwrap_or(&self.bridge)
    }

    /// Adds a cut: the bridge drops frames while the links stay up, as with a failing switch.
    pub fn cut(&self, cut: Cut) -> anyhow::Result<()> {
        let name = counter(cut);
        self.nft(&format!("add counter bridge cut {name}"))?;
        let before = self.dropped(cut)?;
        self.cuts().push((cut, before));
        self.load_cuts()
    }

    /// Removes a cut, and returns how many frames it dropped.
    pub fn heal_cut(&self, cut: Cut) -> anyhow::Result<u64> {
        let (_, before) = {
            let mut cuts = self.cuts();
            let known = cuts.iter().position(|(known, _)| *known == cut);
            cuts.remove(known.with_context(|| format!("{cut:?} is not cut"))?)
        };
        self.load_cuts()?;
        Ok(self.dropped(cut)?.saturating_sub(before))
    }

    /// How many frames such cuts have dropped since the first of them.
    fn dropped(&self, cut: Cut) -> anyhow::Result<u64> {
        let line = format!("list counter bridge cut {}", counter(cut));
        let text = self.nft(&line)?;
        let mut words = text.split_whitespace();
        words
            .find(|word| *word == "packets")
            .and_then(|_| words.next()?.parse().ok())
            .with_context(|| format!("no number of packets in: {text}"))
    }

    /// Removes all cuts.
    pub fn heal(&self) -> anyhow::Result<()> {
        self.cuts().clear();
        self.load_cuts()
    }

    /// All rules at once: nft takes a line of several commands as one transaction.
    fn load_cuts(&self) -> anyhow::Result<()> {
        let mut commands = vec!["flush chain bridge cut frames".to_owned()];
        for (cut, _) in self.cuts().iter() {
            let name = counter(*cut);
            let dropped =
                |rule| format!("add rule bridge cut frames {rule} counter name {name} drop");
            commands.extend(cut.rules(self.members()).into_iter().map(dropped));
        }
        self.nft(&commands.join(" ; ")).map(drop)
    }

    fn cuts(&self) -> MutexGuard<'_, Vec<(Cut, u64)>> {
        self.cuts.lock()
    }

    fn nft(&self, command: &str) -> anyhow::Result<String> {
        run(&format!("ip netns exec {} nft {command}", self.bridge.name))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.remove_dns_files();
        for namespace in self.hosts.iter().chain([&self.bridge]) {
            let _best_effort = run(&format!("ip netns del {}", namespace.name));
        }
    }
}

/// Returns the name of a cut's nft counter, which outlives its rules.
fn counter(cut: Cut) -> String {
    let text = format!("{cut:?}").to_lowercase();
    text.replace(|letter: char| !letter.is_ascii_alphanumeric(), "")
}

impl Namespace {
    /// The directory of its own `/etc/hosts`, where it has one.
    pub(crate) fn etc_directory(&self) -> Option<PathBuf> {
        let files = Path::new(NETNS_ETC).join(&self.name);
        files.is_dir().then_some(files)
    }

    /// What `ip` calls it.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

impl Network {
    /// Makes `name`, and no other name, resolve to these addresses on this host. Affects processes
    /// started after the first call.
    pub fn set_dns(&self, host: usize, name: &str, to: &[IpAddr]) -> anyhow::Result<()> {
        let files = Path::new(NETNS_ETC).join(self.host(host).name());
        std::fs::create_dir_all(&files)
            .with_context(|| format!("cannot make {}", files.display()))?;
        let lines = to.iter().map(|address| format!("{address} {name}\n"));
        // Both are written in place: running processes have the files themselves mounted.
        std::fs::write(files.join("hosts"), lines.collect::<String>())?;
        std::fs::write(files.join("resolv.conf"), NO_SERVER)?;
        Ok(())
    }

    /// Changes a host's address. The old one is removed first, because that also removes all others
    /// in its subnet.
    pub fn readdress(&self, host: usize, from: IpAddr, to: IpAddr) -> anyhow::Result<()> {
        let name = self.host(host).name();
        run(&format!("ip -n {name} addr del {from}/24 dev eth0"))?;
        run(&format!("ip -n {name} addr add {to}/24 dev eth0")).map(drop)
    }

    /// Removes the per-namespace `/etc` files.
    fn remove_dns_files(&self) {
        for files in self.hosts.iter().filter_map(Namespace::etc_directory) {
            let _best_effort = std::fs::remove_dir_all(files);
        }
    }
}

/// Which frames the bridge drops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// All from and to the host.
    Host(usize),
    /// All that the host sends.
    From(usize),
    /// All that the host is sent.
    To(usize),
    /// Between two hosts, both ways.
    Between(usize, usize),
    /// Connections to PostgreSQL itself between two hosts, both ways; all else passes.
    Replication(usize, usize),
    /// Connections to that port, whether of the host or by the host, both ways; all else passes.
    Port(usize, u16),
    /// Connections from other members to the host, as with a firewall. Its own connections pass.
    Incoming(usize),
    /// Connections from the host to other members. Theirs to the host pass.
    Outgoing(usize),
    /// Connections from other members to this port of the host.
    ClosedPort(usize, u16),
    /// This percentage (1 to 99) of the frames between the host and other members, at random.
    LossyLink(usize, u8),
    /// This percentage (1 to 99) of the frames from and to the host, at random.
    Loss(usize, u8),
    /// Large frames from and to the host, as with an MTU that the network does not carry.
    LargePackets(usize),
    /// The first frame of each connection to the host, as with a full conntrack table.
    NewConnections(usize),
    /// What the host sends beyond this many kilobytes per second.
    Bandwidth(usize, u32),
    /// That percentage of all frames, at random.
    Lossy(u8),
    /// All frames, those of clients too.
    Everything,
    /// All between the host and other members; clients still reach it.
    Isolated(usize),
    /// TCP between the host, or any member, and other members. A [`super::Delay`] delivers these
    /// frames.
    Delayed(Option<usize>),
}

/// The direction of the frames that a rule matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Those that the host sends.
    Sent(usize),
    /// Those that the host receives.
    Received(usize),
}

impl Direction {
    fn matcher(self) -> String {
        match self {
            Self::Sent(host) => format!("iifname p{host}"),
            Self::Received(host) => format!("oifname p{host}"),
        }
    }

    const fn both(host: usize) -> [Self; 2] {
        [Self::Sent(host), Self::Received(host)]
    }
}

impl Cut {
    /// Returns the match part of each rule; the caller appends the action.
    fn rules(self, client: usize) -> Vec<String> {
        let members = format!("iifname != p{client} oifname != p{client}");
        let of_host = |host| {
            Direction::both(host).map(|direction| format!("{members} {}", direction.matcher()))
        };
        // Linux takes the ports of outgoing connections from 32768 upward.
        let to_port = |direction: Direction, ports: &str| {
            vec![format!(
                "{members} {} ip protocol tcp tcp dport {ports}",
                direction.matcher()
            )]
        };
        match self {
            Self::Incoming(host) => to_port(Direction::Received(host), "< 32768"),
            Self::Outgoing(host) => to_port(Direction::Sent(host), "< 32768"),
            Self::ClosedPort(host, port) => to_port(Direction::Received(host), &port.to_string()),
            Self::LossyLink(host, percent) => of_host(host)
                .map(|rule| format!("{rule} numgen random mod 100 < {percent}"))
                .to_vec(),
            Self::LargePackets(host) => Direction::both(host)
                .map(|direction| format!("{} meta length > 1400", direction.matcher()))
                .to_vec(),
            Self::NewConnections(host) => vec![format!(
                "oifname p{host} ip protocol tcp tcp flags & ( syn | ack ) == syn"
            )],
            // A router's queue would delay the small frames, and not lose them.
            Self::Bandwidth(host, rate) => vec![format!(
                "iifname p{host} meta length > 1400 limit rate over {rate} kbytes/second"
            )],
            Self::Everything => vec![String::new()],
            Self::Lossy(percent) => vec![format!("numgen random mod 100 < {percent}")],
            Self::Isolated(host) => of_host(host).to_vec(),
            Self::Delayed(None) => vec![format!("{members} ip protocol tcp")],
            Self::Delayed(Some(host)) => of_host(host)
                .map(|rule| format!("{rule} ip protocol tcp"))
                .to_vec(),
            Self::Host(host) => Direction::both(host).map(Direction::matcher).to_vec(),
            Self::From(host) => vec![Direction::Sent(host).matcher()],
            Self::To(host) => vec![Direction::Received(host).matcher()],
            Self::Between(one, other) => between(one, other).to_vec(),
            Self::Replication(one, other) => between(one, other)
                .into_iter()
                .flat_map(|hosts| on_port(&hosts, POSTGRES))
                .collect(),
            Self::Port(host, port) => Direction::both(host)
                .into_iter()
                .flat_map(|direction| on_port(&direction.matcher(), port))
                .collect(),
            Self::Loss(host, percent) => Direction::both(host)
                .map(|direction| {
                    format!("{} numgen random mod 100 < {percent}", direction.matcher())
                })
                .to_vec(),
        }
    }
}

fn between(one: usize, other: usize) -> [String; 2] {
    [(one, other), (other, one)].map(|(from, to)| format!("iifname p{from} oifname p{to}"))
}

/// The side that listens sends from the port, the other one to it.
fn on_port(hosts: &str, port: u16) -> [String; 2] {
    ["sport", "dport"].map(|side| format!("{hosts} ip protocol tcp tcp {side} {port}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netns::{POSTGRES, skip_if_unavailable};
    use std::net::SocketAddr;
    use std::time::Duration;

    #[test]
    fn a_cut_host_is_silent_until_healed() -> anyhow::Result<()> {
        if skip_if_unavailable("a_cut_host_is_silent_until_healed") {
            return Ok(());
        }
        let network = Network::new(2)?;
        let at = SocketAddr::new(Network::address(0), 7000);
        let _listener = network.host(0).listen(at)?;
        let reach = || network.client().connect(at, Duration::from_millis(1500));
        reach()?;
        network.cut(Cut::Host(0))?;
        let refused = reach().expect_err("the bridge drops the frames");
        assert_eq!(refused.kind(), std::io::ErrorKind::TimedOut);
        // Two simultaneous cuts, healed one after the other.
        network.cut(Cut::Port(0, 7000))?;
        assert!(network.heal_cut(Cut::Host(0))? > 0, "nothing was dropped");
        assert!(reach().is_err(), "the other cut went with the first");
        assert!(network.heal_cut(Cut::Port(0, 7000))? > 0);
        assert!(network.heal_cut(Cut::Port(0, 7000)).is_err());
        reach()?;
        network.cut(Cut::Loss(0, 99))?;
        let _lost_mostly = reach();
        assert!(network.heal_cut(Cut::Loss(0, 99))? > 0);
        reach()?;
        // 7000 is not PostgreSQL's port, and a client is not host 1.
        network.cut(Cut::Replication(0, 1))?;
        reach()?;
        let postgres = SocketAddr::new(Network::address(0), POSTGRES);
        let _postgres = network.host(0).listen(postgres)?;
        network
            .client()
            .connect(postgres, Duration::from_millis(1500))?;
        let peer = |at| network.host(1).connect(at, Duration::from_millis(1500));
        peer(at)?;
        let refused = peer(postgres).expect_err("the bridge drops the frames");
        assert_eq!(refused.kind(), std::io::ErrorKind::TimedOut);
        Ok(())
    }
}
