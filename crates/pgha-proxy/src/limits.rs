//! The limits of the ports: every queue and wait has one.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use parking_lot::Mutex;

/// Descriptors of one session: client and server.
const DESCRIPTORS_PER_SESSION: u64 = 2;
/// Left to the Raft group, HTTP and the probes when too many clients connect.
const DESCRIPTORS_RESERVED_MAX: u64 = 256;
const LOGINS_PER_CORE: usize = 4;
const WORKERS_MAX: usize = 64;

/// Limits of the ports. The defaults suit any cluster; tests shorten them.
#[derive(Clone, Debug)]
pub struct Limits {
    /// A client must have sent its first packet within this time.
    pub startup_timeout: Duration,
    /// Connections from one address that are open and silent: no first packet after 250 ms.
    pub startups_per_address_max: usize,
    /// Connections held at a time while no server can serve them.
    pub held_max: usize,
    /// Logins that have been sent to this host's PostgreSQL and await its first response.
    pub concurrent_logins: usize,
    /// Logins that wait for their turn.
    pub queued_max: usize,
    /// Connections of both ports at a time; beyond it the kernel's backlog holds them.
    pub connections_max: usize,
    /// The timeout for connecting to PostgreSQL or to another sidecar.
    pub connect_timeout: Duration,
    /// A login moves on to another server if this one has answered no login for so long.
    pub answer_timeout: Duration,
    /// The timeout for resolving a host name.
    pub resolve_timeout: Duration,
    /// How long sessions may take to end when the ports are shut down.
    pub shutdown_grace: Duration,
    /// Threads that move bytes.
    pub workers: usize,
    /// Load balancers that are trusted to report client addresses in a PROXY header.
    pub trusted_proxies: Vec<IpNet>,
}

impl Default for Limits {
    fn default() -> Self {
        let connections_max = connections_max();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            startup_timeout: Duration::from_secs(10),
            startups_per_address_max: (connections_max / 2).clamp(1, 1024),
            held_max: 10_000,
            concurrent_logins: (cores * LOGINS_PER_CORE).clamp(8, 64),
            queued_max: 10_000,
            connections_max,
            connect_timeout: Duration::from_secs(1),
            answer_timeout: Duration::from_secs(5),
            resolve_timeout: Duration::from_secs(1),
            shutdown_grace: Duration::from_millis(500),
            workers: cores.min(WORKERS_MAX),
            trusted_proxies: Vec::new(),
        }
    }
}

/// Raises the open file limit to the hard limit. The usual 1024 exists for users of select(2),
/// which PostgreSQL and pgha are not (getrlimit(2)); it would allow only 384 clients.
pub fn raise_file_limit() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "could not raise the open file limit");
    }
}

/// As many connections as the limit of open files allows, after a reserve for the rest of the
/// process.
fn connections_max() -> usize {
    let files = getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| soft);
    let reserved = DESCRIPTORS_RESERVED_MAX.min(files / 2);
    let sessions = (files - reserved) / DESCRIPTORS_PER_SESSION;
    usize::try_from(sessions)
        .unwrap_or(usize::MAX)
        .clamp(1, 1_000_000)
}

/// Limits silent connections per address, so that one address cannot cheaply use up the connection
/// limit.
pub(crate) struct StartupLimit {
    max: usize,
    silent: Mutex<HashMap<IpAddr, usize>>,
}

impl StartupLimit {
    pub(crate) fn new(max: usize) -> Self {
        Self {
            max,
            silent: Mutex::default(),
        }
    }
}

/// A connection that has not sent its first packet.
pub(crate) struct StartupSlot {
    limit: Arc<StartupLimit>,
    address: IpAddr,
}

impl StartupSlot {
    /// Takes a slot, or returns `None` if the address is at its limit.
    pub(crate) fn take(limit: &Arc<StartupLimit>, address: IpAddr) -> Option<Self> {
        let mut silent = limit.silent.lock();
        let count = silent.entry(address).or_insert(0);
        if *count >= limit.max {
            return None;
        }
        *count += 1;
        drop(silent);
        Some(Self {
            limit: Arc::clone(limit),
            address,
        })
    }
}

impl Drop for StartupSlot {
    fn drop(&mut self) {
        let mut silent = self.limit.silent.lock();
        if let Some(count) = silent.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                silent.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn startup_limit_is_per_address() {
        let limit = Arc::new(StartupLimit::new(1));
        let one = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let other = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
        let slot = StartupSlot::take(&limit, one);
        assert!(slot.is_some());
        assert!(StartupSlot::take(&limit, one).is_none());
        assert!(StartupSlot::take(&limit, other).is_some());
        drop(slot);
        assert!(StartupSlot::take(&limit, one).is_some());
        assert!(limit.silent.lock().is_empty());
    }
}
