//! Reads and changes this host's addresses and interfaces through netlink.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures_util::TryStreamExt as _;
use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use nix::libc;
use nix::sys::socket::LinkAddr;
use rtnetlink::packet_route::address::{AddressAttribute, AddressFlags, AddressMessage};
use rtnetlink::{AddressMessageBuilder, Handle};

use crate::{Error, LIFETIME};

/// An interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) name: String,
    pub(crate) index: u32,
    pub(crate) mac: [u8; 6],
    /// The link-layer address for binding a socket to the interface.
    pub(crate) address: LinkAddr,
}

pub(crate) struct Kernel(Handle);

/// A snapshot of all addresses of this host.
pub(crate) struct Addresses {
    messages: Vec<AddressMessage>,
    links: Vec<(String, LinkAddr)>,
}

fn kernel_error(what: &'static str) -> impl FnOnce(rtnetlink::Error) -> Error {
    move |error| {
        let error = match error {
            rtnetlink::Error::NetlinkError(message) => message.to_io(),
            other => std::io::Error::other(other),
        };
        Error::Kernel { what, error }
    }
}

const fn host_prefix_len(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

fn lifetime_seconds() -> u32 {
    u32::try_from(LIFETIME.as_secs()).unwrap_or(u32::MAX)
}

impl Kernel {
    pub(crate) fn connect() -> Result<Self, Error> {
        let (connection, handle, _) =
            rtnetlink::new_connection().map_err(|error| Error::Kernel {
                what: "could not open a netlink socket",
                error,
            })?;
        tokio::spawn(connection);
        Ok(Self(handle))
    }

    pub(crate) async fn addresses(&self) -> Result<Addresses, Error> {
        let what = "could not read this host's addresses";
        let listed = self.0.address().dump().execute().try_collect();
        let messages = listed.await.map_err(kernel_error(what))?;
        let interfaces = getifaddrs().map_err(|errno| Error::Kernel {
            what,
            error: errno.into(),
        })?;
        let links = interfaces.filter_map(|found| {
            let link = *found.address?.as_link_addr()?;
            Some((found.interface_name, link))
        });
        Ok(Addresses {
            messages,
            links: links.collect(),
        })
    }

    /// Adds or renews the address.
    ///
    /// The address has a host prefix, so that no other address or route is removed with it. It is
    /// deprecated from the start, because outgoing connections would otherwise use it as their
    /// source and break when it moves.
    pub(crate) async fn set(&self, ip: IpAddr, link: &Link) -> Result<(), Error> {
        let what = "could not add the address to the interface";
        let message = AddressMessageBuilder::<IpAddr>::new()
            .ifindex(link.index)
            .address(ip, host_prefix_len(ip))
            .lifetimes(0, lifetime_seconds())
            .flags(AddressFlags::NoDad | AddressFlags::NoPrefixRoute);
        let request = self.0.address().replace(message.build());
        request.execute().await.map_err(kernel_error(what))
    }

    /// Removes the address wherever pgha put it.
    pub(crate) async fn remove(&self, ip: IpAddr) -> Result<(), Error> {
        let all = self.addresses().await?;
        let own = |message: &AddressMessage| address(message) == Some(ip) && is_own(message);
        for message in all.messages.into_iter().filter(own) {
            match self.0.address().del(message).execute().await {
                // The address has already expired.
                Err(rtnetlink::Error::NetlinkError(error))
                    if error.code.abs() == libc::EADDRNOTAVAIL => {}
                outcome => outcome.map_err(kernel_error("could not remove the address"))?,
            }
        }
        Ok(())
    }
}

/// The local address in a message. If there is a peer, the `Address` attribute is the peer's.
fn address(message: &AddressMessage) -> Option<IpAddr> {
    let found = |is_local: bool| {
        let mut attributes = message.attributes.iter();
        attributes.find_map(|attribute| match attribute {
            AddressAttribute::Local(ip) if is_local => Some(*ip),
            AddressAttribute::Address(ip) if !is_local => Some(*ip),
            _ => None,
        })
    };
    found(true).or_else(|| found(false))
}

/// Whether pgha added the address. Only pgha uses such a short lifetime; a permanent address has
/// the maximum.
fn is_own(message: &AddressMessage) -> bool {
    message.attributes.iter().any(|attribute| {
        matches!(attribute, AddressAttribute::CacheInfo(life) if life.ifa_valid <= lifetime_seconds())
    })
}

impl Addresses {
    /// Refuses to touch an address that does not come from pgha.
    pub(crate) fn refuse_foreign(&self, ip: IpAddr) -> Result<(), Error> {
        let mut same = self.messages.iter().filter(|one| address(one) == Some(ip));
        match same.find(|message| !is_own(message)) {
            Some(message) => Err(Error::Foreign {
                address: ip,
                prefix: message.header.prefix_len,
                interface: self.name(message.header.index),
            }),
            None => Ok(()),
        }
    }

    pub(crate) fn has_own(&self, ip: IpAddr, link: &Link) -> bool {
        let here = |message: &&AddressMessage| message.header.index == link.index;
        let mut here = self.messages.iter().filter(here);
        here.any(|message| address(message) == Some(ip))
    }

    /// The interface with that name, else the one with an address in the network.
    pub(crate) fn link(&self, network: IpNet, name: Option<&str>) -> Result<Link, Error> {
        let index = match name {
            Some(name) => {
                let mut links = self.links.iter();
                let found = links.find(|(known, _)| known == name);
                let unknown = || Error::UnknownInterface(name.to_owned());
                found.ok_or_else(unknown)?.1.ifindex()
            }
            None => self.in_network(network)?,
        };
        let mut links = self.links.iter();
        let found = links.find(|(_, link)| link.ifindex() == index);
        let (name, link) = found.ok_or_else(|| Error::NoInterface(network.trunc()))?;
        let mac = link.addr().filter(|_| link.hatype() == libc::ARPHRD_ETHER);
        Ok(Link {
            name: name.clone(),
            index: u32::try_from(index).unwrap_or_default(),
            mac: mac.ok_or_else(|| Error::NotEthernet(name.clone()))?,
            address: *link,
        })
    }

    fn in_network(&self, network: IpNet) -> Result<usize, Error> {
        let others = self.messages.iter().filter(|message| !is_own(message));
        let inside = others.filter(|one| address(one).is_some_and(|ip| network.contains(&ip)));
        let found: BTreeSet<u32> = inside.map(|message| message.header.index).collect();
        let mut indices = found.iter();
        match (indices.next(), indices.next()) {
            (Some(index), None) => Ok(usize::try_from(*index).unwrap_or_default()),
            (None, _) => Err(Error::NoInterface(network.trunc())),
            (Some(_), Some(_)) => Err(Error::SeveralInterfaces {
                network: network.trunc(),
                found: found.into_iter().map(|index| self.name(index)).collect(),
            }),
        }
    }

    fn name(&self, index: u32) -> String {
        let mut links = self.links.iter();
        let found = links.find(|(_, link)| u32::try_from(link.ifindex()) == Ok(index));
        found.map_or_else(|| format!("interface {index}"), |(name, _)| name.clone())
    }
}
