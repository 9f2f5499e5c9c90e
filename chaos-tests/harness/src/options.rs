//! Options for a test cluster, and port reservations that no other test or outgoing connection can
//! take.

use std::fs::{File, OpenOptions};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener};
use std::path::Path;

use anyhow::Context;

use crate::netns::{Network, POSTGRES, RAFT, READ_ONLY, READ_WRITE};

/// The superuser's password of every cluster under test.
pub(crate) const PASSWORD: &str = "chaos-superuser";
/// Below Linux's range for outgoing connections (32768 and up): a port that `bind(0)` hands out can
/// be taken by any connection between the probe and the daemon's own bind.
const FIRST_PORT: u16 = 12_000;
/// Ports of one reservation.
const PORTS_PER_BLOCK: u16 = 40;
const BLOCKS: u16 = 500;
/// The smallest reserve that pgha accepts. On tmpfs the kernel zeroes every page of the reserve
/// file.
const RESERVE: &str = "128MiB";
const REGISTRY: &str = "/tmp/pgha-test-ports";

/// Options for starting a cluster. The defaults are pgha's own, except for smaller memory and
/// reserve sizes: many clusters share this machine.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// How many members.
    pub members: usize,
    /// `--cluster`.
    pub cluster: String,
    /// `--initial KEY=VALUE`, the same on every member.
    pub initial: Vec<(String, String)>,
    /// Each member in a network namespace of its own (needs root).
    pub namespaces: bool,
    /// PostgreSQL offers TLS with a certificate made for this cluster.
    pub tls: bool,
    /// The members share a secret, and so talk by TLS.
    pub secret: bool,
    /// Each member has its own disk, which can hang (needs root).
    pub loop_disks: bool,
    /// More flags for every member.
    pub flags: Vec<String>,
}

impl ClusterOptions {
    /// `members` members on loopback.
    pub fn new(members: usize) -> Self {
        let usual = Self::with_default_sizes(members);
        // Binaries of another version may support neither option.
        if std::env::var_os(crate::binaries::BIN_DIR_VARIABLE).is_some() {
            return usual;
        }
        usual.with_small_sizes()
    }

    /// With PostgreSQL's own memory settings and the smallest reserve.
    pub fn with_small_sizes(self) -> Self {
        self.initial("sizes", "postgres")
            .flag("--disk-reserve", RESERVE)
    }

    /// With a secret.
    pub fn with_secret(mut self) -> Self {
        self.secret = true;
        self
    }

    /// `members` members on loopback, with pgha's default sizes.
    pub fn with_default_sizes(members: usize) -> Self {
        Self {
            members,
            cluster: "chaos".to_owned(),
            initial: Vec::new(),
            namespaces: false,
            tls: false,
            secret: false,
            loop_disks: false,
            flags: Vec::new(),
        }
    }

    /// Members in network namespaces.
    pub fn in_namespaces(mut self) -> Self {
        self.namespaces = true;
        self
    }

    /// With TLS.
    pub fn with_tls(mut self) -> Self {
        self.tls = true;
        self
    }

    /// With a setting of the new cluster.
    pub fn initial(mut self, key: &str, value: impl ToString) -> Self {
        self.initial.push((key.to_owned(), value.to_string()));
        self
    }

    /// With `sync.mode=async`, for tests in which a primary acknowledges commits that no replica
    /// has.
    pub fn asynchronous(self) -> Self {
        self.initial("sync.mode", "async")
    }

    /// With one more flag for every member.
    pub fn flag(mut self, flag: &str, value: &str) -> Self {
        self.flags.extend([flag.to_owned(), value.to_owned()]);
        self
    }
}

/// Where one member listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// gRPC.
    pub raft: SocketAddr,
    /// Health checks.
    pub http: SocketAddr,
    /// The port that always is the primary.
    pub read_write: SocketAddr,
    /// The port of the replicas.
    pub read_only: SocketAddr,
    /// PostgreSQL itself.
    pub postgres: SocketAddr,
}

impl Addresses {
    /// On loopback, with ports of the reservation.
    pub fn on_loopback(ports: &mut Ports) -> anyhow::Result<Self> {
        let mut next = || -> anyhow::Result<SocketAddr> {
            Ok(SocketAddr::new(
                IpAddr::V4(Ipv4Addr::LOCALHOST),
                ports.take()?,
            ))
        };
        Ok(Self {
            raft: next()?,
            http: next()?,
            read_write: next()?,
            read_only: next()?,
            postgres: next()?,
        })
    }

    /// In the namespace of that index, where every default port is free.
    pub fn in_namespace(index: usize) -> Self {
        let at = |port| SocketAddr::new(Network::address(index), port);
        Self {
            raft: at(RAFT),
            http: at(8008),
            read_write: at(READ_WRITE),
            read_only: at(READ_ONLY),
            postgres: at(POSTGRES),
        }
    }
}

/// Blocks of ports, held by file locks as long as this lives, across processes.
#[derive(Debug)]
pub struct Ports {
    next: u16,
    end: u16,
    locks: Vec<nix::fcntl::Flock<File>>,
}

impl Ports {
    /// Takes the first free block.
    pub fn reserve() -> anyhow::Result<Self> {
        let mut ports = Self {
            next: 0,
            end: 0,
            locks: Vec::new(),
        };
        ports.reserve_more()?;
        Ok(ports)
    }

    /// Reserves one more block. The search starts at a per-process offset to avoid contention.
    fn reserve_more(&mut self) -> anyhow::Result<()> {
        let registry = Path::new(REGISTRY);
        std::fs::create_dir_all(registry)?;
        // Another account's tests share the registry; whose directory it is does not matter.
        let _ = make_world_writable(registry);
        let start = u16::try_from(std::process::id() % u32::from(BLOCKS)).unwrap_or(0);
        for step in 0..BLOCKS {
            let block = (start + step) % BLOCKS;
            if let Some(lock) = lock(&registry.join(block.to_string()))? {
                self.next = FIRST_PORT + block * PORTS_PER_BLOCK;
                self.end = self.next + PORTS_PER_BLOCK;
                self.locks.push(lock);
                return Ok(());
            }
        }
        anyhow::bail!("all {BLOCKS} blocks of test ports are taken: see {REGISTRY}")
    }

    /// The next port on which no process listens.
    pub fn take(&mut self) -> anyhow::Result<u16> {
        loop {
            if self.next == self.end {
                self.reserve_more()?;
            }
            let port = self.next;
            self.next += 1;
            if TcpListener::bind(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port)).is_ok() {
                return Ok(port);
            }
        }
    }
}

fn lock(path: &Path) -> anyhow::Result<Option<nix::fcntl::Flock<File>>> {
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    let _ = make_world_writable(path);
    Ok(nix::fcntl::Flock::lock(file, nix::fcntl::FlockArg::LockExclusiveNonblock).ok())
}

fn make_world_writable(path: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o777))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn reservations_do_not_overlap() -> anyhow::Result<()> {
        let (mut one, mut other) = (Ports::reserve()?, Ports::reserve()?);
        let mut seen = BTreeSet::new();
        for _ in 0..20 {
            assert!(seen.insert(one.take()?));
            assert!(seen.insert(other.take()?));
        }
        Ok(())
    }
}
