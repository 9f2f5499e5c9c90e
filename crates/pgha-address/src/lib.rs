//! A virtual IP address that moves between hosts. The kernel keeps it only while its holder renews
//! it, and announcements inform the network of its location.

#![allow(
    missing_docs,
    reason = "only the sidecar uses this crate, and most names explain themselves"
)]

mod announcement;
mod kernel;

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;

use announcement::Schedule;
use kernel::Kernel;

/// The kernel drops an address that was not renewed for this long, because its holder is dead or
/// frozen.
pub const LIFETIME: Duration = Duration::from_secs(3);
/// How often the holder renews an address.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// Why an address cannot be held.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address is already on this host, and pgha did not add it.
    #[error(
        "{address} is already assigned to {interface}, but not by pgha: remove it with `ip \
         address del {address}/{prefix} dev {interface}`, or choose a different address"
    )]
    Foreign {
        address: IpAddr,
        prefix: u8,
        interface: String,
    },
    /// No interface is in the network of the address.
    #[error("no interface on this host has an address in {0}: set virtual_ip_interface")]
    NoInterface(IpNet),
    /// Several interfaces are in the network of the address.
    #[error("several interfaces on this host ({}) have an address in {network}: set virtual_ip_interface", found.join(", "))]
    SeveralInterfaces { network: IpNet, found: Vec<String> },
    #[error("interface {0} does not exist on this host")]
    UnknownInterface(String),
    /// Neighbours on this link are not found by ARP or neighbour discovery.
    #[error("{0} is not an Ethernet interface and cannot hold a virtual IP")]
    NotEthernet(String),
    /// A system call or netlink request failed.
    #[error("{what}: {error}")]
    Kernel {
        what: &'static str,
        error: std::io::Error,
    },
}

/// What a call to [`VirtualAddress::hold`] or [`VirtualAddress::release`] has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressChange {
    None,
    /// The address is on this interface from now on.
    Acquired(String),
    /// The address is not on this host any more.
    Released,
}

/// A virtual address that this process may hold.
pub struct VirtualAddress {
    address: IpNet,
    interface: Option<String>,
    kernel: Kernel,
    held: Option<Held>,
}

struct Held {
    link: kernel::Link,
    renewed_at: Instant,
    announcements: Schedule,
}

impl VirtualAddress {
    /// Creates the handle without changing anything. The default interface is the one with an
    /// address in the same network. Panics outside a tokio runtime.
    pub fn new(address: IpNet, interface: Option<String>) -> Result<Self, Error> {
        Ok(Self {
            address,
            interface,
            kernel: Kernel::connect()?,
            held: None,
        })
    }

    /// Acquires or renews the address, and announces it when due. Call this several times per
    /// second while this host should hold it. After a failure to acquire or announce it, the next
    /// call tries again.
    pub async fn hold(&mut self) -> Result<AddressChange, Error> {
        let due = |held: &Held| held.renewed_at.elapsed() >= RENEW_INTERVAL;
        let change = match &self.held {
            Some(held) if !due(held) => AddressChange::None,
            _ => self.renew().await?,
        };
        if let Some(held) = &mut self.held
            && held.announcements.is_due(Instant::now())
        {
            announcement::send(self.address.addr(), &held.link)?;
        }
        Ok(change)
    }

    async fn renew(&mut self) -> Result<AddressChange, Error> {
        let began = Instant::now();
        let ip = self.address.addr();
        let all = self.kernel.addresses().await?;
        let link = all
            .refuse_foreign(ip)
            .and_then(|()| all.link(self.address, self.interface.as_deref()));
        let link = match link {
            Ok(link) => link,
            Err(error) => {
                self.held = None;
                return Err(error);
            }
        };
        let was_there = all.has_own(ip, &link);
        self.kernel.set(ip, &link).await?;
        match &mut self.held {
            Some(held) if was_there && held.link == link => {
                held.renewed_at = began;
                Ok(AddressChange::None)
            }
            held => {
                // The address is new, or the kernel dropped it while this process was stalled.
                // Neighbours may have cached another host.
                let interface = link.name.clone();
                *held = Some(Held {
                    link,
                    renewed_at: began,
                    announcements: Schedule::starting_at(began),
                });
                Ok(AddressChange::Acquired(interface))
            }
        }
    }

    /// Removes the address from this host, if pgha added it. If that fails, the kernel drops it
    /// after [`LIFETIME`].
    pub async fn release(&mut self) -> Result<AddressChange, Error> {
        if self.held.is_none() {
            return Ok(AddressChange::None);
        }
        self.kernel.remove(self.address.addr()).await?;
        self.held = None;
        Ok(AddressChange::Released)
    }
}

/// The capabilities needed for virtual addresses. A service manager grants them to the sidecar as
/// ambient capabilities, which every child process inherits.
pub mod rights {
    use caps::{CapSet, Capability, CapsHashSet};

    /// To change the addresses of an interface, and to send frames.
    const NEEDED: [Capability; 2] = [Capability::CAP_NET_ADMIN, Capability::CAP_NET_RAW];

    /// Whether this thread has the capabilities.
    pub fn has_capabilities() -> bool {
        let has = |capability| caps::has_cap(None, CapSet::Effective, capability);
        NEEDED.into_iter().all(|one| has(one).unwrap_or(false))
    }

    /// Keeps processes started by this thread, or by threads that it spawns, from inheriting the
    /// capabilities. The threads themselves keep them.
    pub fn disable_inheritance() -> Result<(), caps::errors::CapsError> {
        for capability in NEEDED {
            // The kernel drops it from the ambient set as well.
            caps::drop(None, CapSet::Inheritable, capability)?;
        }
        Ok(())
    }

    /// Lets the binary that this process executes next inherit those of the capabilities that this
    /// thread has.
    pub fn enable_inheritance() -> Result<(), caps::errors::CapsError> {
        let permitted: CapsHashSet = caps::read(None, CapSet::Permitted)?;
        for capability in NEEDED.into_iter().filter(|one| permitted.contains(one)) {
            caps::raise(None, CapSet::Inheritable, capability)?;
            caps::raise(None, CapSet::Ambient, capability)?;
        }
        Ok(())
    }
}
